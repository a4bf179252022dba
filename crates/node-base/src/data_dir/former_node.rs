//! Reuses the data directory of a node that is no longer a member, without touching its volumes.
//!
//! Telling operators to empty the directory would destroy persistent volumes, and a recursive delete also descends into
//! volumes that are still mounted for pods. So operators only remove `member.json`, and the rest is moved, never
//! deleted.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use tracing::info;

use crate::data_dir::{ARCHIVE, DISK_KEY, UNFINISHED, is_inherited};

/// Moves a former node's identity, keys and Raft log, if any, into `former/N`. The machine's state must allow that.
pub fn archive(data_dir: &Path) -> io::Result<()> {
    if !data_dir.try_exists()? {
        return Ok(());
    }

    let mut names = fs::read_dir(data_dir)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| !is_inherited(&name.to_string_lossy()));
    if names.is_empty() {
        return Ok(());
    }

    let archive = data_dir.join(ARCHIVE);
    let mut numbered = (1_u32..).map(|number| archive.join(number.to_string()));
    let target = numbered.find(|path| !path.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
    fs::create_dir_all(&target)?;

    // The entries that decide the machine's state go last, so that an interrupted run is continued.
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
        assert_eq!(after_archiving(&["begun", "volumes"]), ["begun", "volumes"]);
    }
}
