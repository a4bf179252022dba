//! An encrypted checkpoint of this node's pods and the objects that they reference. It lets pods run while no voter is
//! reachable.
//!
//! The file is encrypted with the node's disk key, because it contains Secrets. ServiceAccount tokens are not included.
//! They exist only in memory-backed volumes and are lost on reboot.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::{fs, io};

use api::meta;
use net_cluster::seal::SealKey;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use api_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tracing::warn;

use super::{Uid, checkpoint};

/// The AEAD context, so that no other ciphertext can be opened as this file.
const CONTEXT: &str = "node/pods/1";

/// The format version.
const VERSION: u32 = 1;

/// The file name, in the data directory.
pub const NAME: &str = "pods.sealed";

/// Maximum file size in bytes, enough for a thousand large pods.
const FILE_LIMIT: u64 = 64 << 20;

/// The last known pods and the objects that they reference.
pub struct PodStore {
    path: PathBuf,
    key: SealKey,
    known: RwLock<Option<Checkpoint>>,
}

/// The checkpointed state.
#[derive(Debug, Default, PartialEq)]
struct Checkpoint {
    pods: BTreeMap<Uid, Arc<CachedObject>>,
    /// The cached objects, keyed by kind, namespace and name.
    objects: BTreeMap<(String, String, String), Arc<CachedObject>>,
}

/// An object with its cached JSON encoding.
#[derive(Debug)]
struct CachedObject {
    value: Arc<Value>,
    json: OnceLock<Box<RawValue>>,
}

impl CachedObject {
    fn of(value: Arc<Value>, before: Option<&Arc<Self>>) -> Arc<Self> {
        let same = before.filter(|before| before.value == value).cloned();
        same.unwrap_or_else(|| Arc::new(Self { value, json: OnceLock::new() }))
    }

    fn json(self: &Arc<Self>) -> &RawValue {
        self.json.get_or_init(|| to_raw_value(&self.value).expect("a Value is always JSON"))
    }
}

impl PartialEq for CachedObject {
    fn eq(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

/// The file's plaintext. Fields may only be added.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CheckpointFile<T> {
    version: u32,
    pods: Vec<T>,
    #[serde(default = "Vec::new")]
    objects: Vec<T>,
}

impl Checkpoint {
    /// Builds the next state, sharing the unchanged objects with this one.
    fn updated(&self, pods: Vec<Arc<Value>>, objects: Vec<Arc<Value>>) -> Self {
        let key = |object: &Value| {
            let [kind, namespace, name] = [meta::kind(object), meta::namespace(object), meta::name(object)];
            (kind.to_owned(), namespace.to_owned(), name.to_owned())
        };
        let uid = |pod: &Value| meta::uid(pod).to_owned();
        Self { pods: reuse_unchanged(pods, uid, &self.pods), objects: reuse_unchanged(objects, key, &self.objects) }
    }
}

fn reuse_unchanged<K: Ord>(
    all: Vec<Arc<Value>>,
    key: impl Fn(&Value) -> K,
    before: &BTreeMap<K, Arc<CachedObject>>,
) -> BTreeMap<K, Arc<CachedObject>> {
    let cached = |value: Arc<Value>| {
        let key = key(&value);
        let cached = CachedObject::of(value, before.get(&key));
        (key, cached)
    };
    all.into_iter().map(cached).collect()
}

impl std::fmt::Debug for PodStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PodStore").field("path", &self.path).finish_non_exhaustive()
    }
}

impl PodStore {
    /// Loads the checkpoint. The store is empty if the file is missing or corrupt.
    pub fn open(path: PathBuf, key: SealKey) -> Self {
        let known = read(&path, &key).unwrap_or_else(|error| {
            warn!(path = %path.display(), %error, "cannot read the checkpointed pods; waiting for the API server");
            None
        });
        Self { path, key, known: RwLock::new(known) }
    }

    /// Returns whether a checkpoint was loaded or saved.
    pub fn is_loaded(&self) -> bool {
        self.known.read().is_some()
    }

    /// Returns a pod by UID.
    pub fn get(&self, uid: &str) -> Option<Arc<Value>> {
        self.known.read().as_ref()?.pods.get(uid).map(|pod| pod.value.clone())
    }

    /// Returns a referenced object.
    pub fn object(&self, kind: &str, namespace: &str, name: &str) -> Option<Arc<Value>> {
        let key = (kind.to_owned(), namespace.to_owned(), name.to_owned());
        self.known.read().as_ref()?.objects.get(&key).map(|object| object.value.clone())
    }

    /// Returns all referenced objects of a kind.
    pub fn objects(&self, kind: &str) -> Vec<Arc<Value>> {
        let known = self.known.read();
        let objects = known.iter().flat_map(|known| &known.objects);
        objects.filter(|((of, ..), _)| of == kind).map(|(_, object)| object.value.clone()).collect()
    }

    /// Returns the UIDs of all pods.
    pub fn uids(&self) -> Vec<Uid> {
        self.known.read().as_ref().map(|known| known.pods.keys().cloned().collect()).unwrap_or_default()
    }

    /// Writes the checkpoint if it has changed. Blocking.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn save(&self, pods: Vec<Arc<Value>>, objects: Vec<Arc<Value>>) -> io::Result<()> {
        let known = self.known.read().as_ref().unwrap_or(&Checkpoint::default()).updated(pods, objects);
        if self.known.read().as_ref() == Some(&known) {
            return Ok(());
        }
        let (pods, objects) = (
            known.pods.values().map(CachedObject::json).collect(),
            known.objects.values().map(CachedObject::json).collect(),
        );
        let bytes =
            serde_json::to_vec(&CheckpointFile { version: VERSION, pods, objects }).map_err(io::Error::other)?;
        let sealed = self.key.seal(CONTEXT, &bytes, &mut rand::rng());
        if let Some(dir) = self.path.parent() {
            fs::create_dir_all(dir)?;
        }
        checkpoint::write(&self.path, &sealed)?;
        *self.known.write() = Some(known);
        Ok(())
    }
}

fn read(path: &Path, key: &SealKey) -> io::Result<Option<Checkpoint>> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
        Ok(known) if known.len() > FILE_LIMIT => return Err(io::Error::other("the file is too large")),
        Ok(_) => {}
    }
    let opened = key.open(CONTEXT, &fs::read(path)?).map_err(io::Error::other)?;
    let sealed: CheckpointFile<Arc<Value>> = serde_json::from_slice(&opened).map_err(io::Error::other)?;
    match sealed.version {
        VERSION => Ok(Some(Checkpoint::default().updated(sealed.pods, sealed.objects))),
        other => Err(io::Error::other(format!("format version {other} is not supported by this release"))),
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn checkpoint_opens_only_with_its_key() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(NAME);
        let open = |key: u8| PodStore::open(path.clone(), SealKey::from_bytes([key; 32]));
        let store = open(1);
        assert!(!store.is_loaded());
        let pod = Arc::new(json!({ "metadata": { "uid": "u", "name": "p" } }));
        let secret =
            json!({ "kind": "Secret", "metadata": { "namespace": "d", "name": "s" }, "data": { "a": "psst" } });
        store.save(vec![pod], vec![Arc::new(secret)]).unwrap();
        assert!(!fs::read(&path).unwrap().windows(4).any(|window| window == b"psst"));
        assert_eq!(open(1).get("u").unwrap()["metadata"]["name"], "p");
        assert_eq!(open(1).object("Secret", "d", "s").unwrap()["data"]["a"], "psst");
        assert_eq!((open(1).objects("Secret").len(), open(1).objects("Service").len()), (1, 0));
        assert!(!open(2).is_loaded());
        let renamed = json!({ "metadata": { "uid": "u", "name": "q" } });
        store.save(vec![Arc::new(renamed)], store.objects("Secret")).unwrap();
        assert_eq!((&open(1).get("u").unwrap()["metadata"]["name"], open(1).objects("Secret").len()), (&json!("q"), 1));
    }
}
