//! Reuses the data directory of a node that is no longer a member, without touching its volumes.
//!
//! Telling operators to empty the directory would destroy persistent volumes, and a recursive delete also descends into
//! volumes that are still mounted for pods. So operators only remove `member.json`, and the rest is moved, never
//! deleted.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use tracing::info;

use super::empty_dir::{LOST_AND_FOUND, STARTED_MARKER};
use crate::data_dir::{DISK_KEY, MEMBERSHIP, UNFINISHED};
use crate::pki::recovery_key;

/// Holds one numbered directory for each former node.
const ARCHIVE: &str = "former";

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
    INHERITED.contains(&name) || name.starts_with(recovery_key::FILE)
}

/// Whether the directory holds the remains of a node or of an interrupted restore.
pub(crate) fn is_present(data_dir: &Path) -> bool {
    let has = |name: &str| data_dir.join(name).exists();
    if has(MEMBERSHIP) {
        return false;
    }

    // With the marker, the key is left from a join or bootstrap that never completed.
    let was_member = has(DISK_KEY) && !has(STARTED_MARKER);
    was_member || has(UNFINISHED)
}

/// Moves a former node's identity, keys and Raft log into `former/N`. Does nothing in any other directory.
pub(crate) fn archive(data_dir: &Path) -> io::Result<()> {
    if !is_present(data_dir) {
        return Ok(());
    }

    let archive = data_dir.join(ARCHIVE);
    let mut numbered = (1_u32..).map(|number| archive.join(number.to_string()));
    let target = numbered.find(|path| !path.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
    fs::create_dir_all(&target)?;

    let mut names = fs::read_dir(data_dir)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| !is_inherited(&name.to_string_lossy()));
    // The entries that `is_present` looks for go last, so that an interrupted run is continued.
    names.sort_by_key(|name| name == DISK_KEY || name == UNFINISHED);
    for name in names {
        fs::rename(data_dir.join(&name), target.join(&name))?;
    }

    info!(to = %target.display(), "moved the former node's identity, keys and Raft log; volumes stay in place");
    File::open(data_dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Archives a directory that holds `entries` and returns the entries that remain.
    fn after_archiving(entries: &[&str]) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        entries.iter().for_each(|entry| fs::create_dir(dir.path().join(entry)).unwrap());
        archive(dir.path()).unwrap();
        for entry in entries {
            assert!(dir.path().join(entry).exists() || dir.path().join("former/1").join(entry).exists(), "{entry}");
        }
        let mut left: Vec<String> =
            fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        left.sort();
        left
    }

    #[test]
    fn archives_only_former_node_and_keeps_volumes() {
        assert_eq!(
            after_archiving(&["disk.key", "identity", "pods", "raft", "volumes"]),
            ["former", "pods", "volumes"]
        );
        assert_eq!(
            after_archiving(&["backups", "disk.key", "duplicate", "recovery.key", "recovery.key.1"]),
            ["backups", "former", "recovery.key", "recovery.key.1"]
        );
        assert_eq!(after_archiving(&["identity", "restoring"]), ["former"]);
        let untouched: [&[&str]; 3] = [&["disk.key", "member.json", "raft"], &["begun", "disk.key"], &["photos"]];
        for entries in untouched {
            assert_eq!(after_archiving(entries), entries);
        }
    }
}
