//! Checks whether a data directory may be used for a new node. A cluster is bootstrapped only in a directory that is
//! empty and never held a node, so that an unmounted disk or a missing file is not mistaken for a new machine.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use super::StartError;
use super::former_node::is_inherited;
pub(super) use crate::data_dir::STARTED_MARKER;
use crate::data_dir::marker::NodeMarker;
use crate::data_dir::{CLUSTER_KEY, DISK_KEY, DataDir, DataDirError, UNFINISHED};

/// Created by ext4 in an otherwise empty file system.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

/// Entries that do not make a directory non-empty: these include the identity left by a failed join or bootstrap, and
/// seccomp profiles provided by the operator.
const IGNORED: [&str; 4] = [LOST_AND_FOUND, "identity", "member.json.new", "seccomp"];

/// Entries that a node may write before it becomes a member.
const WRITTEN: [&str; 3] = ["raft", CLUSTER_KEY, DISK_KEY];

/// Rejects a data directory that has no membership but holds, or once held, a node's data. Changes nothing. The marker
/// of a former node blocks only a bootstrap, because a join is explicit and must be accepted by the cluster.
pub(super) fn check(data_dir: &Path, is_bootstrap: bool) -> Result<(), StartError> {
    if data_dir.join(UNFINISHED).exists() {
        return Err(StartError::UnfinishedRestore(data_dir.into()));
    }

    // A node that joins may take over the volumes of the one that ran here before.
    let is_allowed = |name: &str| IGNORED.contains(&name) || (!is_bootstrap && is_inherited(name));
    let unexpected =
        first_entry(data_dir, is_allowed).map_err(|source| DataDirError::Io { path: data_dir.into(), source })?;
    if let Some(entry) = unexpected
        && !data_dir.join(STARTED_MARKER).exists()
    {
        return Err(StartError::NoMember { path: data_dir.into(), found: entry });
    }

    // This also applies if `STARTED_MARKER` exists: a failed join says nothing about the previous node.
    if is_bootstrap && let Some((marker_path, marker)) = NodeMarker::find(data_dir) {
        return Err(StartError::DataMissing {
            path: data_dir.into(),
            node: marker.node,
            cluster: marker.cluster,
            note: marker_path,
        });
    }
    Ok(())
}

/// Returns the alphabetically first entry of a directory that is not ignored.
pub(crate) fn first_entry(data_dir: &Path, is_ignored: impl Fn(&str) -> bool) -> io::Result<Option<String>> {
    let entries = match std::fs::read_dir(data_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };

    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let names: Vec<String> = names.collect::<io::Result<_>>()?;
    Ok(names.into_iter().filter(|name| !is_ignored(name)).min())
}

/// Marks the start of a join or bootstrap, and discards the leftovers of an earlier attempt, which no other node has
/// seen.
pub(super) fn begin(data_dir: &DataDir) -> Result<(), DataDirError> {
    let marker = data_dir.path(STARTED_MARKER);
    let marked = File::create(&marker).and_then(|file| file.sync_all()).and_then(|()| sync(data_dir));
    marked.map_err(|source| DataDirError::Io { path: marker, source })?;

    for name in WRITTEN {
        let path = data_dir.path(name);
        // Do not follow a symlink: its target may belong to another node.
        let is_dir = path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir());
        let removed = if is_dir { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
        match removed {
            Err(source) if source.kind() != ErrorKind::NotFound => return Err(DataDirError::Io { path, source }),
            _ => {}
        }
    }
    Ok(())
}

/// Removes the marker once the node is a member. From then on its data must be preserved.
pub(super) fn end(data_dir: &DataDir) -> Result<(), DataDirError> {
    let marker = data_dir.path(STARTED_MARKER);
    let removed = match std::fs::remove_file(&marker) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        removed => removed.and_then(|()| sync(data_dir)),
    };
    removed.map_err(|source| DataDirError::Io { path: marker, source })
}

fn sync(data_dir: &DataDir) -> io::Result<()> {
    File::open(data_dir.path(""))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a bootstrap in a directory that holds `entries` and returns the error, if any.
    fn bootstrap_error(entries: &[&str]) -> Option<String> {
        let dir = tempfile::tempdir().unwrap();
        entries.iter().for_each(|entry| std::fs::create_dir(dir.path().join(entry)).unwrap());
        check(dir.path(), true).err().map(|error| error.to_string())
    }

    #[test]
    fn bootstraps_only_in_empty_directory() {
        for empty in
            [&[][..], &["lost+found"], &["identity", "seccomp"], &[STARTED_MARKER, "identity", "raft", "cluster.key"]]
        {
            assert_eq!(bootstrap_error(empty), None, "{empty:?}");
        }
        let rows: [(&[&str], &str); 5] = [
            (&["identity", "raft"], "holds raft but no member.json"),
            (&["disk.key"], "holds disk.key"),
            (&["volumes"], "holds volumes"),
            (&["photos"], "holds photos"),
            (&["restoring"], "run `mesh restore` again"),
        ];
        for (entries, part) in rows {
            let message = bootstrap_error(entries).unwrap_or_default();
            assert!(message.contains(part), "{entries:?}: {message:?}");
        }
    }

    #[test]
    fn discards_interrupted_attempt_but_not_completed_one() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(dir.path()).unwrap();
        begin(&data_dir).unwrap();
        std::fs::create_dir(data_dir.path("raft")).unwrap();
        check(dir.path(), true).unwrap();
        begin(&data_dir).unwrap();
        assert!(!data_dir.path("raft").exists());
        std::fs::create_dir(data_dir.path("raft")).unwrap();
        end(&data_dir).unwrap();
        end(&data_dir).unwrap();
        assert!(matches!(check(dir.path(), true), Err(StartError::NoMember { .. })));
    }
}
