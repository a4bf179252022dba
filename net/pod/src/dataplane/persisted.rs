//! Persists the data plane's state across restarts: its own node, its peers and the API objects.
//!
//! The state is one file with mode 0600 that is replaced atomically. It is encrypted and authenticated with a
//! node-local key, because anyone who could write it could change the peers' keys. An unreadable file is treated as
//! missing, and the control process sends everything again.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use host_fs::atomic;
use net_cluster::codec;
use net_cluster::key::sha256;
use net_cluster::seal::SealKey;
use serde::{Deserialize, Serialize};

use super::wire::{DataplaneNode, DataplanePeer, ObjectRef};

/// Name of the file in the data directory.
pub const FILE: &str = "dataplane.state";

/// The encryption context, which binds the ciphertext to this file.
const CONTEXT: &str = "dataplane.state";

/// Maximum file size in bytes. Fits 20,000 Services and their EndpointSlices.
const FILE_LIMIT: usize = 256 << 20;

/// The data plane's persisted state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersistedState {
    /// The local node, or `None` until the control process has sent it.
    pub node: Option<DataplaneNode>,
    /// All other members.
    pub peers: Vec<DataplanePeer>,
    /// All objects, as JSON.
    pub objects: BTreeMap<ObjectRef, Vec<u8>>,
}

#[derive(Serialize, Deserialize)]
enum Frame {
    V1(PersistedState),
}

/// The encrypted state file.
#[derive(Clone, Debug)]
pub struct PersistedStateFile {
    path: PathBuf,
    key: SealKey,
}

impl PersistedStateFile {
    /// Refers to the file in `data_dir`, with a key derived from the node's disk key.
    pub fn new(data_dir: &Path, disk_key: &[u8; 32]) -> Self {
        let key = SealKey::from_bytes(sha256(&[b"mesh dataplane state 1", disk_key]));
        Self { path: data_dir.join(FILE), key }
    }

    /// Loads the state. Returns `None` if the file is missing or cannot be decrypted or decoded.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn load(&self) -> io::Result<Option<PersistedState>> {
        let mut sealed = Vec::new();
        match File::open(&self.path).and_then(|file| file.take(FILE_LIMIT as u64).read_to_end(&mut sealed)) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        }

        let opened = self.key.open(CONTEXT, &sealed).ok();
        let frame = opened.and_then(|bytes| codec::decode::<Frame, FILE_LIMIT>(&bytes).ok());
        if frame.is_none() {
            tracing::warn!(path = %self.path.display(), "cannot read the saved data plane state; starting without it");
        }
        Ok(frame.map(|Frame::V1(state)| state))
    }

    /// Replaces the file durably. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails on an I/O error, which leaves the old file in place.
    pub fn save(&self, state: PersistedState) -> io::Result<()> {
        let sealed = self.key.seal(CONTEXT, &codec::encode(&Frame::V1(state)), &mut rand::rng());
        atomic::write(&self.path, &sealed, 0o600)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::dataplane::wire::ObjectKind;

    fn state() -> PersistedState {
        let object = ObjectRef { kind: ObjectKind::Service, namespace: "default".into(), name: "web".into() };
        PersistedState { node: None, peers: Vec::new(), objects: BTreeMap::from([(object, b"{}".to_vec())]) }
    }

    #[test]
    fn saved_state_loads_only_with_the_same_key() {
        let dir = tempfile::tempdir().unwrap();
        let file = PersistedStateFile::new(dir.path(), &[1; 32]);
        assert_eq!(file.load().unwrap(), None);

        file.save(state()).unwrap();
        assert_eq!(file.load().unwrap(), Some(state()));

        let path = dir.path().join(FILE);
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(
            PersistedStateFile::new(dir.path(), &[2; 32]).load().unwrap(),
            None,
            "loaded with another node's key"
        );

        let mut bytes = std::fs::read(&path).unwrap();
        bytes[20] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert_eq!(file.load().unwrap(), None, "loaded a modified file");
    }

    #[test]
    fn decodes_v1_state() {
        let bytes = codec::encode(&Frame::V1(state()));
        assert_eq!(bytes, b"\x00\x00\x00\x01\x00\x07default\x03web\x02{}");
    }
}
