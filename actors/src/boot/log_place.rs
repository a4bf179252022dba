//! Places the Raft log and snapshots in the data directory or in a separately configured directory.
//!
//! A symlink in the data directory points to the location and is authoritative, so tools that know only the data
//! directory (`mesh recover`, older releases) follow it. If the setting differs from the link, the log is moved before
//! the node starts. After a crash, the log is intact in one of the two locations.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use tracing::info;
use wal::{DiskError, FileDisk};

use crate::home::Home;
use crate::home::LOG;

/// Temporary name during a move: first the new location, then the old one until it is deleted.
const BESIDE: &str = "raft.moving";

/// Maximum number of logs in one directory, from nodes that share it and from earlier recoveries.
const PLACES: u32 = 100;

/// An error while placing the Raft log. The log is intact in its previous location.
#[derive(Debug, thiserror::Error)]
pub enum LogPlaceError {
    /// The symlink's target does not exist.
    #[error("this node's Raft log is in {0}, which does not exist: is its disk mounted? Nothing was changed")]
    Missing(PathBuf),
    /// The configured directory does not exist.
    #[error("the Raft directory {0} is not usable: create the directory or mount its disk first")]
    NoFolder(PathBuf),
    /// Too many logs.
    #[error("the Raft directory {0} already holds {PLACES} logs: remove the unused ones")]
    Crowded(PathBuf),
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

fn at<T>(path: &Path, result: io::Result<T>) -> Result<T, LogPlaceError> {
    result.map_err(|source| LogPlaceError::Io { path: path.into(), source })
}

/// Checks that the configured directory exists. It changes nothing, so a node can call it before joining.
pub(super) fn check(wanted: Option<&Path>) -> Result<(), LogPlaceError> {
    match wanted {
        Some(folder) if !folder.is_dir() => Err(LogPlaceError::NoFolder(folder.into())),
        _ => Ok(()),
    }
}

/// Ensures that the log is in a subdirectory of `configured`, or in the data directory if that is `None`.
pub(super) fn settle(home: &Home, wanted: Option<&Path>) -> Result<(), LogPlaceError> {
    let (log, beside) = (home.path(LOG), home.path(BESIDE));
    let wanted = wanted.map(|path| at(path, std::path::absolute(path))).transpose()?;
    check(wanted.as_deref())?;
    let lies = fs::read_link(&log).ok();
    if let Some(lost) = lies.as_ref().filter(|place| !place.is_dir()) {
        return Err(LogPlaceError::Missing(lost.clone()));
    }
    discard(&beside)?; // An interrupted move leaves either an incomplete copy or the old location.
    match &wanted {
        _ if lies.as_deref().and_then(Path::parent) == wanted.as_deref() => Ok(()),
        Some(folder) if !log.exists() => {
            let place = free_place(folder)?;
            at(&place, create(&place))?;
            at(&log, symlink(&place, &log))?;
            at(&log, sync(&home.path("")))
        }
        _ => {
            let moved = relocate(home, wanted.as_deref(), &log, &beside);
            moved.inspect_err(|_| drop(discard(&beside)))
        }
    }
}

/// Removes a directory, or a symlink together with its target directory.
pub(crate) fn discard(path: &Path) -> Result<(), LogPlaceError> {
    let gone = |removed: io::Result<()>| match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    if let Ok(target) = fs::read_link(path) {
        at(&target, gone(fs::remove_dir_all(&target)))?;
        return at(path, gone(fs::remove_file(path)));
    }
    at(path, gone(fs::remove_dir_all(path)))
}

fn relocate(home: &Home, wanted: Option<&Path>, log: &Path, beside: &Path) -> Result<(), LogPlaceError> {
    let _nobody_writes = FileDisk::open(log)?;
    let place = match wanted {
        Some(folder) => {
            let place = free_place(folder)?;
            at(beside, symlink(&place, beside))?;
            place
        }
        None => beside.to_owned(),
    };
    info!(from = %log.display(), to = %place.display(), "moving the Raft log");
    at(&place, create(&place))?;
    for entry in at(log, fs::read_dir(log))? {
        let from = at(log, entry)?.path();
        let name = from.file_name().unwrap_or_default();
        // The lock file and temporary files are not part of the log.
        if from.is_file() && name != "lock" && from.extension().is_none_or(|end| end != "tmp") {
            let to = place.join(name);
            at(&to, fs::copy(&from, &to).and_then(|_| sync(&to)))?;
        }
    }
    at(&place, sync(&place))?;
    at(log, renameat2(AT_FDCWD, beside, AT_FDCWD, log, RenameFlags::RENAME_EXCHANGE).map_err(io::Error::from))?;
    at(log, sync(&home.path("")))?;
    discard(beside)
}

fn free_place(folder: &Path) -> Result<PathBuf, LogPlaceError> {
    let name = |number| if number == 1 { LOG.to_owned() } else { format!("{LOG}-{number}") };
    let mut places = (1..=PLACES).map(|number| folder.join(name(number)));
    places.find(|place| place.symlink_metadata().is_err()).ok_or_else(|| LogPlaceError::Crowded(folder.into()))
}

fn create(place: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(place)?;
    place.parent().map_or(Ok(()), sync)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(folder: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn log_follows_configured_directory() {
        let root = tempfile::tempdir().unwrap();
        let home = Home::open(&root.path().join("data")).unwrap();
        let folders = ["a", "b"].map(|name| root.path().join(name));
        folders.iter().for_each(|folder| fs::create_dir(folder).unwrap());
        let [a, b] = &folders;
        let written = || fs::read(home.path("raft/log")).unwrap();

        settle(&home, Some(a)).unwrap();
        fs::write(home.path("raft/log"), b"kept").unwrap();
        fs::write(home.path("raft/reserve.tmp"), b"room").unwrap();
        for wanted in [Some(a), Some(b), None, None, Some(b)] {
            settle(&home, wanted.map(PathBuf::as_path)).unwrap();
            assert_eq!(written(), b"kept", "{wanted:?}");
            assert_eq!(names(&home.path("")), ["raft"], "{wanted:?}");
        }
        assert_eq!((names(a).len(), names(b)), (0, vec!["raft".to_owned()]), "the old location must be empty");

        // The log of another node, or from before a recovery, must not be touched.
        fs::create_dir(a.join("raft")).unwrap();
        settle(&home, Some(a)).unwrap();
        assert_eq!((written(), names(a)), (b"kept".to_vec(), vec!["raft".to_owned(), "raft-2".to_owned()]));

        fs::rename(a, root.path().join("unmounted")).unwrap();
        for wanted in [None, Some(b)] {
            assert!(
                matches!(settle(&home, wanted.map(PathBuf::as_path)), Err(LogPlaceError::Missing(_))),
                "{wanted:?}"
            );
        }
        assert!(matches!(settle(&home, Some(a)), Err(LogPlaceError::NoFolder(_))));
        fs::rename(root.path().join("unmounted"), a).unwrap();
        settle(&home, None).unwrap();
        assert_eq!(written(), b"kept");
    }
}
