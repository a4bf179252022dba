//! A node's data directory: everything it needs before it can reach the cluster.
//!
//! - `identity/`: the node's ID and key
//! - `member.json`: its cluster and the last known members
//! - `cluster.key`: on voters only
//! - `disk.key`: encrypts the Raft log and snapshots
//! - `feed.json`: the last membership feed
//! - `raft/`: the Raft log and snapshots
//! - `standings`, `standings.latest`: other nodes' durable log positions
//! - `mesh.sock`: the socket for local commands
//!
//! The directory has mode 0700 and its files 0600.

use std::fs::{DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use host_fs::atomic;
use net_cluster::peers::{Peer, Removed};
use serde::{Deserialize, Serialize};
use volume::disk::LOST_AND_FOUND;
use wal::KeyId;

mod attempt;
mod clear;
pub mod former_node;
pub mod learned;
mod log_positions;
pub mod marker;
pub mod state;
pub mod waiting;

/// Maximum size of a file that is read into memory, in bytes. Enough for thousands of members.
const FILE_LIMIT: u64 = 16 << 20;

/// The file that marks a data directory as a member's.
pub const MEMBERSHIP: &str = "member.json";

/// File of the key that encrypts the cluster's secrets. Only voters have it.
pub const CLUSTER_KEY: &str = "cluster.key";

/// File of the key that encrypts this node's Raft log and snapshots.
pub const DISK_KEY: &str = "disk.key";

/// File of the key that encrypts backups. The names of its copies start with this one.
pub const RECOVERY_KEY: &str = "recovery.key";

/// File of the last membership feed.
pub const FEED: &str = "feed.json";

/// Marker of a directory that holds no member: a join or bootstrap has not completed, or a former node has left only
/// its volume data. While it exists, no other node depends on the Raft log and its keys, so they may be deleted.
pub const STARTED_MARKER: &str = "begun";

/// Marker of a machine that was told to join a cluster, and is not a member yet.
const JOINING: &str = "joining";

/// Directory of the node's ID and key.
pub const IDENTITY: &str = "identity";

/// Staging directory of a restore. The node does not start while it exists.
pub const UNFINISHED: &str = "restoring";

/// Staging directory of a recovery. Once it has a `member.json`, the node does not start until the recovery is finished.
pub const RECOVERING: &str = "recovering";

/// Marker of a machine that found another one running with its identity. The node does not start while it exists.
pub const DUPLICATE: &str = "duplicate";

/// Marker of a stopped member that a voter has told of its removal. It does not keep the node from starting.
pub const REMOVED: &str = "removed";

/// Directory of the Raft log and snapshots.
pub const LOG: &str = "raft";

/// The log that a recovery or a restore writes to its staging directory. Release 0.4.0 staged a recovered log in the
/// data directory itself, and may have left the old log under this name there.
pub const NEW_LOG: &str = "raft.new";

/// Temporary name during a move of the log: first the new location, then the old one until it is deleted.
pub const MOVING_LOG: &str = "raft.moving";

/// ID of the key that encrypts the log and snapshots. A future key gets the next ID.
pub const DISK_KEY_ID: KeyId = KeyId(1);

/// Holds one numbered directory for each former node.
pub(crate) const ARCHIVE: &str = "former";

/// Entries that belong to the machine or its pods, and stay in place for the next node.
const INHERITED: [&str; 14] = [
    ARCHIVE,
    LOST_AND_FOUND,
    STARTED_MARKER,
    "audit",
    "backups",
    "claims.json",
    "cni",
    "device-resources",
    "history",
    "logs",
    "places.json",
    "pods",
    "seccomp",
    "volumes",
];

/// Returns whether an entry stays in place for the next node. Recovery keys do, because operators delete the archive
/// and no backup can be read without its key.
pub(crate) fn is_inherited(name: &str) -> bool {
    INHERITED.contains(&name) || name.starts_with(RECOVERY_KEY)
}

/// A 256-bit key.
pub type KeyBytes = [u8; 32];

/// What the node persists about its cluster, so that it can start without reaching it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Membership {
    /// Format version of this file.
    pub version: u32,
    /// The cluster ID.
    pub cluster: String,
    /// The last known incarnation of the cluster.
    pub incarnation: u64,
    /// This node's name.
    pub name: String,
    /// This node's certificate, DER.
    pub certificate: Vec<u8>,
    /// The node CA's certificate, DER.
    pub authority: Vec<u8>,
    /// The last known members.
    pub members: Vec<Peer>,
    /// The last known former members.
    pub removed: Vec<Removed>,
}

/// Current format version of `member.json`.
pub const MEMBERSHIP_VERSION: u32 = 1;

/// The fields common to all versions of `member.json`.
#[derive(Deserialize)]
struct Format {
    version: u32,
}

/// An error while using the data directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A file system operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A file is corrupted.
    #[error(
        "{path} is damaged ({reason}); restore it from a copy, or delete member.json in the data directory and run `mesh join \
         --replace`, which keeps the volumes"
    )]
    Damaged {
        /// The affected file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// A file was written by a newer release.
    #[error(
        "{path} has format {version} and this release supports up to {ours}: install the release of mesh that \
         ran here last, or a later one; nothing was changed"
    )]
    Newer {
        /// The affected file.
        path: PathBuf,
        /// Its format version.
        version: u32,
        /// The highest version that this binary supports.
        ours: u32,
    },
}

/// A data directory.
#[derive(Clone, Debug)]
pub struct DataDir(PathBuf);

impl DataDir {
    /// Opens the directory, creating it if needed.
    ///
    /// # Errors
    /// Fails if it cannot be created.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        create_durably(path).map_err(|source| DataDirError::Io { path: path.into(), source })?;
        Ok(Self(path.into()))
    }

    /// Returns whether a recovery has begun to replace this directory's files, and has not finished.
    pub fn has_unfinished_recovery(&self) -> bool {
        self.path(RECOVERING).join(MEMBERSHIP).exists()
    }

    /// Returns the path of an entry in the directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Reads `member.json`, or returns `None` if this node is not a member.
    ///
    /// # Errors
    /// Fails if the file is unreadable, corrupted or too new.
    pub fn membership(&self) -> Result<Option<Membership>, DataDirError> {
        let path = self.path(MEMBERSHIP);
        let Some(bytes) = self.read(MEMBERSHIP)? else { return Ok(None) };
        let damaged =
            |error: serde_json::Error| DataDirError::Damaged { path: path.clone(), reason: error.to_string() };

        // Check the version first, because a later format may have other fields.
        let Format { version } = serde_json::from_slice(&bytes).map_err(damaged)?;
        if version > MEMBERSHIP_VERSION {
            return Err(DataDirError::Newer { path, version, ours: MEMBERSHIP_VERSION });
        }

        serde_json::from_slice(&bytes).map(Some).map_err(damaged)
    }

    /// Writes `member.json` atomically and durably.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn save_membership(&self, membership: &Membership) -> Result<(), DataDirError> {
        let bytes = serde_json::to_vec_pretty(membership).expect("a membership always serializes");
        self.write(MEMBERSHIP, &bytes)
    }

    /// Reads a key file if it exists.
    ///
    /// # Errors
    /// Fails if the file is unreadable or has the wrong length.
    pub fn key(&self, name: &str) -> Result<Option<KeyBytes>, DataDirError> {
        let Some(bytes) = self.read(name)? else { return Ok(None) };

        let reason = format!("{} bytes instead of 32", bytes.len());
        let damaged = |_| DataDirError::Damaged { path: self.path(name), reason };
        bytes.try_into().map(Some).map_err(damaged)
    }

    /// Writes a key file atomically and durably.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn save_key(&self, name: &str, key: &KeyBytes) -> Result<(), DataDirError> {
        self.write(name, key)
    }

    /// Reads a file if it exists.
    pub fn read(&self, name: &str) -> Result<Option<Vec<u8>>, DataDirError> {
        let path = self.path(name);
        let mut bytes = Vec::new();
        match File::open(&path).and_then(|file| file.take(FILE_LIMIT).read_to_end(&mut bytes)) {
            Ok(_) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(DataDirError::Io { path, source }),
        }
    }

    /// Writes a file atomically and durably.
    pub fn write(&self, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
        let path = self.path(name);
        atomic::write(&path, bytes, 0o600).map_err(|source| DataDirError::Io { path, source })
    }
}

/// Creates a directory and its missing parents, so that a power cut cannot take them away with the files in them.
fn create_durably(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|dir| !dir.exists()).count();

    DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    path.ancestors().skip(1).take(missing).try_for_each(|parent| File::open(parent)?.sync_all())
}

/// Ensures that [`LOG`] is in place after a crash during its replacement.
pub fn repair_log_exchange(data_dir: &Path) -> io::Result<()> {
    for staged in [NEW_LOG, MOVING_LOG] {
        host_fs::repair_exchange(&data_dir.join(staged), &data_dir.join(LOG))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use volume::erase::Disposal;

    use super::*;

    #[test]
    fn round_trips_and_reports_corrupted_files() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(&dir.path().join("data")).unwrap();
        assert!(data_dir.membership().unwrap().is_none() && data_dir.key("disk.key").unwrap().is_none());
        let membership = Membership {
            version: MEMBERSHIP_VERSION,
            cluster: "c".into(),
            incarnation: 0,
            name: "n1".into(),
            certificate: vec![1],
            authority: vec![2],
            members: Vec::new(),
            removed: Vec::new(),
        };
        data_dir.save_membership(&membership).unwrap();
        data_dir.save_key("disk.key", &[7; 32]).unwrap();
        assert_eq!(data_dir.membership().unwrap(), Some(membership));
        assert_eq!(data_dir.key("disk.key").unwrap(), Some([7; 32]));
        std::fs::write(data_dir.path("disk.key"), b"short").unwrap();
        std::fs::write(data_dir.path("member.json"), b"{}").unwrap();
        assert!(matches!(data_dir.key("disk.key"), Err(DataDirError::Damaged { .. })));
        assert!(data_dir.membership().unwrap_err().to_string().contains("member.json is damaged"));
        std::fs::write(data_dir.path("member.json"), br#"{"version": 2, "of": "tomorrow"}"#).unwrap();
        assert!(
            data_dir.membership().unwrap_err().to_string().contains("install the release of mesh that ran here last")
        );
        data_dir.clear(&Disposal::default(), |_| Ok(())).unwrap();
        assert!(data_dir.membership().unwrap().is_none());
    }
}
