//! Moves the files of a recovery into place.
//!
//! The staged `member.json` is written last and moved last. While it exists, the recovery is decided but unfinished: the
//! node does not start, and each step here can be repeated.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use host_fs::if_exists;
use net_cluster::seal::SealKey;
use node_base::data_dir::{
    CLUSTER_KEY, DISK_KEY, DataDir, FEED, LOG, MEMBERSHIP, Membership, NEW_LOG, RECOVERING, REMOVED,
};
use pki::cluster_key;
use wal::FileDisk;

use super::{RecoverError, Recovered, media, with_path};

/// Name prefix of the old log's directory after recovery. The new incarnation is appended.
const OLD_LOG: &str = "raft.before-recovery-to";

/// Finishes a recovery that was interrupted. Returns `None` if there is none. Blocks.
///
/// # Errors
/// See [`RecoverError`]. The call can be repeated.
pub fn resume(path: &Path) -> Result<Option<Recovered>, RecoverError> {
    if !path.join(RECOVERING).is_dir() {
        return Ok(None);
    }

    let data_dir = DataDir::open(path)?;
    let staging = DataDir::open(&data_dir.path(RECOVERING))?;
    let Some(membership) = staging.membership()? else { return Ok(None) };

    // The run that seems interrupted may still be going on, and then holds this lock.
    let log = data_dir.path(LOG);
    let lock = if log.is_dir() { Some(FileDisk::open(&log)?) } else { None };
    let old = install(&data_dir, &staging, &membership)?;
    drop(lock);

    let disk_key = data_dir.key(DISK_KEY)?.ok_or_else(|| RecoverError::NoNode(path.into()))?;
    let recorded = consensus::RecordedState::read(&media(&data_dir, LOG, &disk_key)?)?;
    Ok(Some(Recovered { name: membership.name, revision: recorded.state.revision().0, old }))
}

/// Replaces the node's files with the staged ones, whose `member.json` is `membership`. Returns where the old log is.
pub(super) fn install(data_dir: &DataDir, staging: &DataDir, membership: &Membership) -> Result<PathBuf, RecoverError> {
    let old_log = data_dir.path(&format!("{OLD_LOG}-{}", membership.incarnation));
    replace_files(data_dir, staging, &old_log).map_err(|error| RecoverError::Unfinished(error.into()))?;

    // Nothing reads the empty directory, and the next recovery removes it.
    let _ = fs::remove_dir(staging.path(""));
    Ok(old_log)
}

fn replace_files(data_dir: &DataDir, staging: &DataDir, old_log: &Path) -> Result<(), RecoverError> {
    if let Some(key) = staging.key(CLUSTER_KEY)? {
        cluster_key::save(data_dir, &SealKey::from_bytes(key))?;
        remove(&staging.path(CLUSTER_KEY))?;
    }

    let log = data_dir.path(LOG);
    if exists(&staging.path(NEW_LOG))? {
        if exists(&log)? {
            rename(&log, old_log)?;
        }
        rename(&staging.path(NEW_LOG), &log)?;
    }

    // The feed is rebuilt from the log.
    remove(&data_dir.path(FEED))?;

    // This node now has a cluster of its own, whose state `mesh leave` must not delete.
    remove(&data_dir.path(REMOVED))?;

    // An interrupted run may not have synced its last step.
    sync(&data_dir.path(""))?;
    rename(&staging.path(MEMBERSHIP), &data_dir.path(MEMBERSHIP))
}

/// Also counts a symlink, which the log is if it has its own disk.
fn exists(path: &Path) -> Result<bool, RecoverError> {
    Ok(with_path(path, if_exists(path.symlink_metadata()))?.is_some())
}

fn remove(path: &Path) -> Result<(), RecoverError> {
    with_path(path, if_exists(fs::remove_file(path))).map(drop)
}

/// Renames durably.
fn rename(from: &Path, to: &Path) -> Result<(), RecoverError> {
    with_path(from, fs::rename(from, to))?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(sync)
}

fn sync(dir: &Path) -> Result<(), RecoverError> {
    with_path(dir, File::open(dir).and_then(|dir| dir.sync_all()))
}
