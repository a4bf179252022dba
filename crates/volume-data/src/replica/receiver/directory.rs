//! The files of one replica, and the record of which capture they hold.
//!
//! ```text
//! data/                the tree
//! state/v1-INODE/
//!   record             the capture, and the progress of a commit
//!   journal            the changes of the current round
//!   files/, names      the pool
//! ```
//!
//! The state is named after the tree's inode. An interrupted promotion leaves a pool whose files are hard links into a
//! live volume, and a new tree must never use that pool.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use super::journal::Changes;
use super::pool::Pool;
use super::record::{Capture, Pending, Record};
use super::{ReplicaError, crash_point, journal};
use crate::context;
use crate::entry::{Entry, Kind, Time};
use crate::job::Job;
use crate::replica::Replica;
use crate::replica::hashing::Digest;
use crate::scan::scan;
use crate::volume_dir::{create_private, remove, sync};

pub(super) struct Directory {
    pub(super) tree: PathBuf,
    pub(super) state: PathBuf,
    pub(super) pool: Pool,
    record: Record,
}

impl Directory {
    pub(super) fn open(replica: &Replica) -> io::Result<Self> {
        let tree = replica.tree();
        let inode = fs::metadata(&tree).map_err(|error| context(error, tree.display()))?.ino();
        let state = replica.0.join(format!("state/v1-{inode}"));

        let record = Record::read(&state.join("record"))?;
        Ok(Self { tree, pool: Pool::new(&state), state, record })
    }

    /// Creates the state if it is missing, and removes that of earlier trees.
    pub(super) fn create(&self) -> io::Result<()> {
        if !self.state.try_exists()?
            && let Some(all_states) = self.state.parent()
        {
            remove(all_states)?;
        }

        create_private(&self.pool.dir)
    }

    pub(super) fn journal(&self) -> PathBuf {
        self.state.join("journal")
    }

    /// Hashes the metadata of the tree. The mtimes are the sender's, so any local write changes one.
    ///
    /// Device numbers and ctimes are left out, because a reboot or an SELinux relabeling can change them.
    pub(super) fn digest(&self) -> io::Result<Digest> {
        let mut digest = Digest::default();

        scan(&File::open(&self.tree)?, Time::NEVER, &Job::default(), &mut |entry, _, _| {
            let file = (entry.kind == Kind::File).then_some((entry.stamp.inode, entry.stamp.size, entry.links));
            let access = (entry.mode, entry.uid, entry.gid, &entry.attributes);
            digest.push(&(&entry.path, &entry.kind, entry.stamp.modified, access, file))
        })?;
        Ok(digest)
    }

    /// Hashes the tree as [`push_shape`] does.
    pub(super) fn shape(&self) -> io::Result<Digest> {
        let mut shape = Digest::default();
        let root = File::open(&self.tree)?;
        scan(&root, Time::NEVER, &Job::default(), &mut |entry, _, _| push_shape(&mut shape, entry, entry.stamp.inode))?;
        Ok(shape)
    }

    /// Returns the capture, if a tree with this digest holds one.
    pub(super) fn capture(&self, digest: Digest) -> Result<Capture, ReplicaError> {
        match self.record.capture {
            Some(capture) if capture.digest == digest => Ok(capture),
            Some(_) => Err(ReplicaError::Modified(self.tree.clone())),
            None => Err(ReplicaError::Incomplete(self.tree.clone())),
        }
    }

    /// Returns the instant of the latest committed capture, even if it is not in the tree yet.
    pub(super) fn committed_instant(&self) -> Option<u128> {
        match self.record.pending {
            Some(pending) if pending.is_committed => Some(pending.id.instant),
            _ => self.record.capture.map(|capture| capture.id.instant),
        }
    }

    pub(super) fn set_pending(&mut self, pending: Option<Pending>) -> io::Result<()> {
        self.store(Record { pending, ..self.record })
    }

    pub(super) fn commit(&mut self) -> io::Result<()> {
        self.set_pending(self.record.pending.map(|pending| Pending { is_committed: true, ..pending }))
    }

    /// Commits a pending capture if it is among the `committed` instants, and discards it otherwise.
    pub(super) fn decide(&mut self, committed: &[u128]) -> io::Result<()> {
        match self.record.pending {
            Some(pending) if committed.contains(&pending.id.instant) => self.commit(),
            Some(_) => self.set_pending(None),
            None => Ok(()),
        }
    }

    /// Brings the tree to the committed capture, if one is pending.
    pub(super) fn apply(&mut self) -> io::Result<()> {
        self.apply_as(Changes::Any)
    }

    /// Like [`Self::apply`], for the round that has written the journal, and so knows what it changes.
    pub(super) fn apply_as(&mut self, changes: Changes) -> io::Result<()> {
        let Some(pending) = self.record.pending.filter(|pending| pending.is_committed) else { return Ok(()) };

        let digest = match self.record.capture {
            Some(previous) if !pending.has_journal => previous.digest,
            _ => {
                journal::apply(&self.journal(), &self.pool, &self.tree, changes)
                    .map_err(|error| context(error, format_args!("updating {}", self.tree.display())))?;
                self.digest()?
            }
        };

        let capture = Capture { id: pending.id, number: pending.number, digest };
        self.store(Record { capture: Some(capture), pending: None })
    }

    /// Marks the tree as incomplete. Its files remain the base of the next round.
    pub(super) fn invalidate(&mut self) -> io::Result<()> {
        self.store(Record::default())
    }

    /// Frees the space that a finished or discarded round has used. No capture may be pending.
    pub(super) fn remove_leftovers(&self) -> io::Result<()> {
        if !self.journal().try_exists()? {
            return Ok(());
        }

        // After a crash, the record that no longer needs the journal may not be durable yet.
        if self.record.capture.is_some() {
            File::open(self.state.join("record"))?.sync_data()?;
        }
        sync(&self.state)?;

        // The files of an interrupted first copy stay, so that it can resume.
        if self.record.capture.is_some() {
            self.pool.remove_unused()?;
        }
        crash_point();
        remove(&self.journal())
    }

    fn store(&mut self, record: Record) -> io::Result<()> {
        record.write(&self.state.join("record"))?;
        self.record = record;
        crash_point();
        Ok(())
    }
}

/// Hashes everything about an entry except the content, size and mtime of a regular file, which has this `inode`.
pub(super) fn push_shape(shape: &mut Digest, entry: &Entry, inode: u64) -> io::Result<()> {
    let is_file = entry.kind == Kind::File;
    let access = (entry.mode, entry.uid, entry.gid, &entry.attributes);
    shape.push(&(
        &entry.path,
        &entry.kind,
        access,
        is_file.then_some(inode),
        (!is_file).then_some(entry.stamp.modified),
    ))
}
