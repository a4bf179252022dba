//! The files of a machine that waits for its cluster: its pledge, and the reason why it waits.

use std::fs::{File, TryLockError};
use std::io::{self, Read, Write};
use std::path::Path;

use host_fs::atomic::AtomicFile;
use membership_core::KeyFingerprint;

use super::{DataDir, DataDirError};

/// File with the key of the only machine that this one allows to create the cluster ([`membership_core::seeds`]).
pub const PLEDGE: &str = "pledge";

/// File with the reason. The waiting process locks it, so a file that a crash has left behind is ignored.
pub(super) const REASON: &str = "waiting";

/// The most that is read of a reason, in bytes.
const REASON_LIMIT: u64 = 16 << 10;

/// Keeps a reason visible to [`reason`] until it is dropped.
#[derive(Debug)]
pub struct PublishedReason {
    _lock: File,
}

impl DataDir {
    /// Reads this machine's pledge, if it has given one.
    ///
    /// # Errors
    /// Fails if the file is unreadable or corrupted.
    pub fn pledge(&self) -> Result<Option<KeyFingerprint>, DataDirError> {
        Ok(self.key(PLEDGE)?.map(KeyFingerprint))
    }

    /// Durably pledges this machine to `key`, unless it has a pledge already.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn save_pledge(&self, key: KeyFingerprint) -> Result<(), DataDirError> {
        if self.pledge()?.is_some() {
            return Ok(());
        }
        self.save_key(PLEDGE, &key.0)
    }

    /// Publishes why this machine waits, for commands such as `mesh status`.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn publish_reason(&self, reason: &str) -> Result<PublishedReason, DataDirError> {
        let path = self.path(REASON);
        write_locked(&path, reason).map_err(|source| DataDirError::Io { path, source })
    }
}

fn write_locked(path: &Path, reason: &str) -> io::Result<PublishedReason> {
    let mut file = AtomicFile::create(path, 0o600)?;
    file.write_all(reason.as_bytes())?;

    let lock = file.as_file().try_clone()?;
    lock.lock()?;
    file.commit_unsynced()?;
    Ok(PublishedReason { _lock: lock })
}

/// Returns why the process in this data directory waits for its cluster, or `None` if no process does.
pub fn reason(data_dir: &Path) -> Option<String> {
    let file = File::open(data_dir.join(REASON)).ok()?;
    if !matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
        return None;
    }

    let mut reason = String::new();
    file.take(REASON_LIMIT).read_to_string(&mut reason).ok()?;
    Some(reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pledge_survives_new_attempts_and_never_changes() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(dir.path()).unwrap();

        data_dir.save_pledge(KeyFingerprint([1; 32])).unwrap();
        data_dir.begin_attempt().unwrap();
        data_dir.save_pledge(KeyFingerprint([2; 32])).unwrap();
        assert_eq!(data_dir.pledge().unwrap(), Some(KeyFingerprint([1; 32])));
    }

    #[test]
    fn reason_is_ignored_without_its_process() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(REASON), "stale").unwrap();
        assert_eq!(reason(dir.path()), None);

        let _published = DataDir::open(dir.path()).unwrap().publish_reason("a does not respond").unwrap();
        assert_eq!(reason(dir.path()).as_deref(), Some("a does not respond"));
    }
}
