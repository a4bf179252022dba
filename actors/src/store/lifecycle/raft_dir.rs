//! Places the Raft log and snapshots in the data directory or in a separately configured directory.
//!
//! A symlink in the data directory points to the location and is authoritative, so tools that know only the data
//! directory (`mesh recover`, older releases) follow it. If the setting differs from the link, the log is moved before
//! the node starts. After a crash, the log is intact in one of the two locations.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use node_base::data_dir::{DataDir, LOG, MOVING_LOG, repair_log_exchange};
use tracing::info;
use wal::{DiskError, FileDisk};

/// Maximum number of logs in one directory, from nodes that share it and from earlier recoveries.
const MAX_LOGS: u32 = 100;

/// An error while placing the Raft log. The log is intact in its previous location.
#[derive(Debug, thiserror::Error)]
pub enum RaftDirError {
    /// The symlink's target does not exist.
    #[error("this node's Raft log is in {0}, which does not exist: is its disk mounted? Nothing was changed")]
    Missing(PathBuf),
    /// The configured directory does not exist.
    #[error("the Raft directory {0} is not usable: create the directory or mount its disk first")]
    NoDir(PathBuf),
    /// Too many logs.
    #[error("the Raft directory {0} already holds {MAX_LOGS} logs: choose another directory with --raft-dir")]
    TooManyLogs(PathBuf),
    /// The log could not be opened, for example because another process has locked it.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A file system operation failed.
    #[error("failed to move the Raft log; it is intact in its previous location: {path}: {source}")]
    Io {
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

fn with_path<T>(path: &Path, result: io::Result<T>) -> Result<T, RaftDirError> {
    result.map_err(|source| RaftDirError::Io { path: path.into(), source })
}

/// Checks that the configured directory exists. It changes nothing, so a node can call it before joining.
pub(crate) fn check(configured: Option<&Path>) -> Result<(), RaftDirError> {
    match configured {
        Some(dir) if !dir.is_dir() => Err(RaftDirError::NoDir(dir.into())),
        _ => Ok(()),
    }
}

/// Ensures that the log is in a subdirectory of `configured`, or in the data directory if that is `None`.
pub(super) fn ensure(data_dir: &DataDir, configured: Option<&Path>) -> Result<(), RaftDirError> {
    let log = data_dir.path(LOG);
    let staging = data_dir.path(MOVING_LOG);
    let configured = configured.map(|path| with_path(path, std::path::absolute(path))).transpose()?;
    check(configured.as_deref())?;

    with_path(&log, repair_log_exchange(&data_dir.path("")))?;
    let current = fs::read_link(&log).ok();
    if let Some(location) = &current
        && !location.is_dir()
    {
        return Err(RaftDirError::Missing(location.clone()));
    }

    // An interrupted move leaves either an incomplete copy or the old location.
    discard(&staging)?;

    let is_in_place = current.as_deref().and_then(Path::parent) == configured.as_deref();
    if is_in_place {
        return Ok(());
    }

    // A new node has no log to move.
    if let Some(dir) = &configured
        && !log.exists()
    {
        let location = unused_path(dir)?;
        with_path(&location, create(&location))?;
        with_path(&log, symlink(&location, &log))?;
        return with_path(&log, sync(&data_dir.path("")));
    }

    relocate(configured.as_deref(), &log, &staging).inspect_err(|_| drop(discard(&staging)))
}

/// Removes a directory, or a symlink together with its target directory.
pub(crate) fn discard(path: &Path) -> Result<(), RaftDirError> {
    let ignore_missing = |removed: io::Result<()>| match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };

    if let Ok(target) = fs::read_link(path) {
        with_path(&target, ignore_missing(fs::remove_dir_all(&target)))?;
        return with_path(path, ignore_missing(fs::remove_file(path)));
    }
    with_path(path, ignore_missing(fs::remove_dir_all(path)))
}

/// Copies the log to a new directory in `configured`, or to `staging` if that is `None`. Then exchanges the copy with
/// `log`, and deletes the old one.
fn relocate(configured: Option<&Path>, log: &Path, staging: &Path) -> Result<(), RaftDirError> {
    // Opening the disk takes its lock, so no other process writes to the log during the copy.
    let lock = FileDisk::open(log)?;
    let location = match configured {
        Some(dir) => {
            let location = unused_path(dir)?;
            // The link comes before its target, so that `discard` finds the copy after a crash.
            with_path(staging, symlink(&location, staging))?;
            location
        }
        None => staging.to_owned(),
    };

    info!(from = %log.display(), to = %location.display(), "moving the Raft log");
    with_path(&location, create(&location))?;
    for entry in with_path(log, fs::read_dir(log))? {
        let from = with_path(log, entry)?.path();
        let name = from.file_name().unwrap_or_default();
        // The lock file and temporary files are not part of the log.
        if from.is_file() && name != "lock" && from.extension().is_none_or(|end| end != "tmp") {
            let to = location.join(name);
            with_path(&to, fs::copy(&from, &to).and_then(|_| sync(&to)))?;
        }
    }
    with_path(&location, sync(&location))?;

    // The copy is durable by now. After the exchange, `staging` is the old log.
    with_path(log, host_fs::exchange(staging, log))?;

    // NFS cannot remove a directory while one of its files is open.
    drop(lock);
    discard(staging)
}

fn unused_path(dir: &Path) -> Result<PathBuf, RaftDirError> {
    let name = |number| if number == 1 { LOG.to_owned() } else { format!("{LOG}-{number}") };
    let mut locations = (1..=MAX_LOGS).map(|number| dir.join(name(number)));
    locations.find(|location| location.symlink_metadata().is_err()).ok_or_else(|| RaftDirError::TooManyLogs(dir.into()))
}

fn create(location: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(location)?;
    location.parent().map_or(Ok(()), sync)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn log_follows_configured_directory() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(&root.path().join("data")).unwrap();
        let dirs = ["a", "b"].map(|name| root.path().join(name));
        dirs.iter().for_each(|dir| fs::create_dir(dir).unwrap());
        let [a, b] = &dirs;
        let written = || fs::read(data_dir.path("raft/log")).unwrap();

        ensure(&data_dir, Some(a)).unwrap();
        fs::write(data_dir.path("raft/log"), b"kept").unwrap();
        fs::write(data_dir.path("raft/reserve.tmp"), b"room").unwrap();
        for configured in [Some(a), Some(b), None, None, Some(b)] {
            ensure(&data_dir, configured.map(PathBuf::as_path)).unwrap();
            assert_eq!(written(), b"kept", "{configured:?}");
            assert_eq!(names(&data_dir.path("")), ["raft"], "{configured:?}");
        }
        assert_eq!((names(a).len(), names(b)), (0, vec!["raft".to_owned()]), "the old location must be empty");

        // The log of another node, or from before a recovery, must not be touched.
        fs::create_dir(a.join("raft")).unwrap();
        ensure(&data_dir, Some(a)).unwrap();
        assert_eq!((written(), names(a)), (b"kept".to_vec(), vec!["raft".to_owned(), "raft-2".to_owned()]));

        fs::rename(a, root.path().join("unmounted")).unwrap();
        for configured in [None, Some(b)] {
            assert!(
                matches!(ensure(&data_dir, configured.map(PathBuf::as_path)), Err(RaftDirError::Missing(_))),
                "{configured:?}"
            );
        }
        assert!(matches!(ensure(&data_dir, Some(a)), Err(RaftDirError::NoDir(_))));
        fs::rename(root.path().join("unmounted"), a).unwrap();
        ensure(&data_dir, None).unwrap();
        assert_eq!(written(), b"kept");
    }

    #[test]
    fn log_survives_a_crash_between_the_renames_of_an_exchange() {
        for staged in ["raft.new", "raft.moving"] {
            let root = tempfile::tempdir().unwrap();
            let data_dir = DataDir::open(root.path()).unwrap();
            let displaced = data_dir.path(&format!("{staged}-displaced"));
            fs::create_dir(data_dir.path(staged)).unwrap();
            fs::create_dir(&displaced).unwrap();
            fs::write(displaced.join("log"), b"kept").unwrap();

            ensure(&data_dir, None).unwrap();
            assert_eq!(fs::read(data_dir.path("raft/log")).unwrap(), b"kept", "{staged}");
        }
    }
}
