//! An encrypted checkpoint of this node's pods and the objects that they reference. It lets pods run while no voter is
//! reachable.
//!
//! The files are encrypted with the node's disk key, because they contain Secrets.

use api::kinds::storage_class::LOCAL_GENERATION;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::meta;
use api_json::Value;
use net_cluster::seal::SealKey;
use parking_lot::{Mutex, RwLock};
use tracing::warn;

use self::files::Files;
use crate::Uid;

mod files;
#[cfg(test)]
mod tests;

/// A volume's generation rises with each refresh of its replica. That alone causes a write at most this often. The
/// generation on disk is a lower bound, so an earlier one still admits the volume.
const GENERATION_PERIOD: Duration = Duration::from_secs(60);

/// The last known pods and the objects that they reference.
pub struct PodStore {
    files: Mutex<Files>,
    written_at: Mutex<Option<Instant>>,
    checkpoint: RwLock<Option<Checkpoint>>,
}

/// The checkpointed state.
#[derive(Clone, Debug, Default, PartialEq)]
struct Checkpoint {
    pods: BTreeMap<Uid, Arc<Value>>,
    /// The referenced objects.
    objects: BTreeMap<ObjectKey, Arc<Value>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ObjectKey {
    kind: String,
    namespace: String,
    name: String,
}

impl ObjectKey {
    fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self { kind: kind.to_owned(), namespace: namespace.to_owned(), name: name.to_owned() }
    }
}

impl Checkpoint {
    fn new(pods: Vec<Arc<Value>>, objects: Vec<Arc<Value>>) -> Self {
        let key = |object: &Value| ObjectKey::new(meta::kind(object), meta::namespace(object), meta::name(object));

        Self {
            pods: pods.into_iter().map(|pod| (meta::uid(&pod).to_owned(), pod)).collect(),
            objects: objects.into_iter().map(|object| (key(&object), object)).collect(),
        }
    }

    fn is_same_but_generations(&self, other: &Self) -> bool {
        let is_same = |(one, other): (&Arc<Value>, &Arc<Value>)| {
            one == other
                || (meta::kind(one) == "PersistentVolume" && without_generation(one) == without_generation(other))
        };

        self.pods == other.pods
            && self.objects.keys().eq(other.objects.keys())
            && self.objects.values().zip(other.objects.values()).all(is_same)
    }
}

/// Returns a PersistentVolume without the fields that a new generation changes.
fn without_generation(volume: &Value) -> Value {
    let mut volume = volume.clone();
    meta::set(&mut volume, "resourceVersion", None);
    meta::set(&mut volume, "managedFields", None);
    volume["metadata"]["annotations"][LOCAL_GENERATION] = Value::Null;
    volume
}

impl std::fmt::Debug for PodStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PodStore").finish_non_exhaustive()
    }
}

impl PodStore {
    /// Loads the checkpoint from the data directory. A pod whose file is corrupt is neither started nor stopped until
    /// the API server responds.
    pub fn open(data_dir: &Path, key: SealKey) -> Self {
        let mut files = Files::new(data_dir, key);
        let checkpoint = files.read().unwrap_or_else(|error| {
            warn!(path = %data_dir.display(), %error, "cannot read the checkpointed pods; waiting for the API server");
            None
        });

        Self { files: Mutex::new(files), written_at: Mutex::default(), checkpoint: RwLock::new(checkpoint) }
    }

    /// Returns whether a checkpoint was loaded or saved.
    pub fn is_loaded(&self) -> bool {
        self.checkpoint.read().is_some()
    }

    /// Returns a pod by UID.
    pub fn get(&self, uid: &str) -> Option<Arc<Value>> {
        self.checkpoint.read().as_ref()?.pods.get(uid).cloned()
    }

    /// Returns a referenced object.
    pub fn object(&self, kind: &str, namespace: &str, name: &str) -> Option<Arc<Value>> {
        let key = ObjectKey::new(kind, namespace, name);
        self.checkpoint.read().as_ref()?.objects.get(&key).cloned()
    }

    /// Returns all referenced objects of a kind.
    pub fn objects(&self, kind: &str) -> Vec<Arc<Value>> {
        let checkpoint = self.checkpoint.read();
        let objects = checkpoint.iter().flat_map(|checkpoint| &checkpoint.objects);
        objects.filter(|(key, _)| key.kind == kind).map(|(_, object)| object.clone()).collect()
    }

    /// Returns all pods.
    pub fn pods(&self) -> Vec<Arc<Value>> {
        self.checkpoint.read().iter().flat_map(|checkpoint| checkpoint.pods.values().cloned()).collect()
    }

    /// Returns the UIDs of all pods.
    pub fn uids(&self) -> Vec<Uid> {
        self.checkpoint.read().as_ref().map(|checkpoint| checkpoint.pods.keys().cloned().collect()).unwrap_or_default()
    }

    /// Writes the pods and objects that have changed. Blocking.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn save(&self, pods: Vec<Arc<Value>>, objects: Vec<Arc<Value>>) -> io::Result<()> {
        let checkpoint = Checkpoint::new(pods, objects);

        let mut files = self.files.lock();
        let mut written_at = self.written_at.lock();
        let is_recent = written_at.is_some_and(|at| at.elapsed() < GENERATION_PERIOD);
        let can_wait =
            is_recent && self.checkpoint.read().as_ref().is_some_and(|old| old.is_same_but_generations(&checkpoint));

        if !can_wait {
            // After a failure, the next call must write even if it changes nothing.
            *written_at = None;
            files.write(&checkpoint)?;
            *written_at = Some(Instant::now());
        }

        *self.checkpoint.write() = Some(checkpoint);
        Ok(())
    }
}
