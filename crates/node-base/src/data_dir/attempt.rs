//! Records that a join or a bootstrap is under way, so that its leftovers are recognized after an interruption.

use std::fs::{self, File};
use std::io::{self, ErrorKind};

use super::{CLUSTER_KEY, DISK_KEY, DataDir, DataDirError, JOINING, LOG, STARTED_MARKER, waiting};

/// Entries that a node may write before it becomes a member.
const WRITTEN: [&str; 3] = [LOG, CLUSTER_KEY, DISK_KEY];

impl DataDir {
    /// Records that this machine is meant to join a cluster, after which `mesh up` no longer creates one.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn mark_joining(&self) -> Result<(), DataDirError> {
        self.create_marker(JOINING)
    }

    /// Marks the start of a join or bootstrap, and discards the leftovers of an earlier one, which no other node has seen.
    pub fn begin_attempt(&self) -> Result<(), DataDirError> {
        // The marker comes first. Without it, a log and keys but no `member.json` look like a former member's data.
        self.create_marker(STARTED_MARKER)?;
        WRITTEN.into_iter().try_for_each(|name| self.discard(name))
    }

    /// Removes the markers once the node is a member. From then on its data must be preserved.
    pub fn end_attempt(&self) -> Result<(), DataDirError> {
        [waiting::PLEDGE, waiting::REASON, STARTED_MARKER, JOINING].into_iter().try_for_each(|name| self.discard(name))
    }

    /// Durably removes an entry, if it exists.
    pub fn discard(&self, name: &str) -> Result<(), DataDirError> {
        let path = self.path(name);

        // Do not follow a symlink: its target may belong to another node.
        let is_dir = path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir());
        let removed = if is_dir { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };

        match removed {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| self.sync()).map_err(|source| DataDirError::Io { path, source }),
        }
    }

    fn create_marker(&self, name: &str) -> Result<(), DataDirError> {
        let path = self.path(name);
        let created = File::create(&path).and_then(|file| file.sync_all()).and_then(|()| self.sync());
        created.map_err(|source| DataDirError::Io { path, source })
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.0)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::state::MachineState;

    #[test]
    fn discards_interrupted_attempt_but_not_completed_one() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(dir.path()).unwrap();
        data_dir.mark_joining().unwrap();
        data_dir.begin_attempt().unwrap();
        fs::create_dir(data_dir.path(LOG)).unwrap();
        assert_eq!(MachineState::read(dir.path()).unwrap(), MachineState::Joining);

        data_dir.begin_attempt().unwrap();
        assert!(!data_dir.path(LOG).exists());

        fs::create_dir(data_dir.path(LOG)).unwrap();
        data_dir.end_attempt().unwrap();
        data_dir.end_attempt().unwrap();
        assert_eq!(MachineState::read(dir.path()).unwrap(), MachineState::Foreign(LOG.into()));
        assert!(!data_dir.path(JOINING).exists());
    }
}
