//! An encrypted checkpoint of this node's pods and the objects that they reference. It lets pods run while no voter is
//! reachable.
//!
//! The files are encrypted with the node's disk key, because they contain Secrets.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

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

/// The last known pods and the objects that they reference.
pub struct PodStore {
    files: Mutex<Files>,
    known: RwLock<Option<Checkpoint>>,
}

/// The checkpointed state.
#[derive(Clone, Debug, Default, PartialEq)]
struct Checkpoint {
    pods: BTreeMap<Uid, Arc<Value>>,
    /// The referenced objects, keyed by kind, namespace and name.
    objects: BTreeMap<(String, String, String), Arc<Value>>,
}

impl Checkpoint {
    fn new(pods: Vec<Arc<Value>>, objects: Vec<Arc<Value>>) -> Self {
        let key = |object: &Value| {
            let [kind, namespace, name] = [meta::kind(object), meta::namespace(object), meta::name(object)];
            (kind.to_owned(), namespace.to_owned(), name.to_owned())
        };
        Self {
            pods: pods.into_iter().map(|pod| (meta::uid(&pod).to_owned(), pod)).collect(),
            objects: objects.into_iter().map(|object| (key(&object), object)).collect(),
        }
    }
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
        let known = files.read().unwrap_or_else(|error| {
            warn!(path = %data_dir.display(), %error, "cannot read the checkpointed pods; waiting for the API server");
            None
        });
        Self { files: Mutex::new(files), known: RwLock::new(known) }
    }

    /// Returns whether a checkpoint was loaded or saved.
    pub fn is_loaded(&self) -> bool {
        self.known.read().is_some()
    }

    /// Returns a pod by UID.
    pub fn get(&self, uid: &str) -> Option<Arc<Value>> {
        self.known.read().as_ref()?.pods.get(uid).cloned()
    }

    /// Returns a referenced object.
    pub fn object(&self, kind: &str, namespace: &str, name: &str) -> Option<Arc<Value>> {
        let key = (kind.to_owned(), namespace.to_owned(), name.to_owned());
        self.known.read().as_ref()?.objects.get(&key).cloned()
    }

    /// Returns all referenced objects of a kind.
    pub fn objects(&self, kind: &str) -> Vec<Arc<Value>> {
        let known = self.known.read();
        let objects = known.iter().flat_map(|known| &known.objects);
        objects.filter(|((of, ..), _)| of == kind).map(|(_, object)| object.clone()).collect()
    }

    /// Returns all pods.
    pub fn pods(&self) -> Vec<Arc<Value>> {
        self.known.read().iter().flat_map(|known| known.pods.values().cloned()).collect()
    }

    /// Returns the UIDs of all pods.
    pub fn uids(&self) -> Vec<Uid> {
        self.known.read().as_ref().map(|known| known.pods.keys().cloned().collect()).unwrap_or_default()
    }

    /// Writes the pods and objects that have changed. Blocking.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn save(&self, pods: Vec<Arc<Value>>, objects: Vec<Arc<Value>>) -> io::Result<()> {
        let known = Checkpoint::new(pods, objects);
        let mut files = self.files.lock();
        files.write(&known)?;
        *self.known.write() = Some(known);
        Ok(())
    }
}
