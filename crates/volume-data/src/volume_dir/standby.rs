//! A volume on the node that has its replica: the lease that the node witnesses, and the replica's promotion.

use std::path::PathBuf;
use std::{fs, io};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{COMPLETE, INCOMING, VolumeDir, create_private, remove, rename, write_file};
use crate::replica::Replica;

const REPLICA: &str = "replica";
const WITNESS: &str = "witness";

/// The leader ends a lease without waiting for the volume's lock, which a refresh can hold for a long time.
static WITNESSING: Mutex<()> = Mutex::new(());

/// The leader's latest instruction about the lease. **Stable format.**
#[derive(Default, Serialize, Deserialize)]
struct Witness {
    /// The store's revision when it was planned.
    revision: u64,
    lease: Option<u64>,
}

impl VolumeDir {
    /// Returns the replica that this node keeps for another.
    #[must_use]
    pub fn replica(&self) -> Replica {
        Replica(self.work().join(REPLICA))
    }

    /// Returns the number of the lease that this node may renew.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn witnessed_lease(&self) -> io::Result<Option<u64>> {
        Ok(self.witness()?.lease)
    }

    /// Prepares the replica for a refresh that was planned at `revision`, and witnesses its lease.
    ///
    /// # Errors
    /// Fails if the leader has since ended the lease, or has promoted or removed the replica.
    pub fn open_replica(&self, revision: u64, lease: Option<u64>, is_limited: bool) -> io::Result<Replica> {
        self.instruct(&Witness { revision, lease }, false)?;

        let replica = self.replica();
        if !replica.tree().exists() {
            create_private(&replica.tree())?;
            if is_limited {
                project_quota::limit(&replica.tree(), 0)?;
            }
        }

        Ok(replica)
    }

    /// Stops renewing the lease, and rejects all refreshes that were planned before `revision`.
    ///
    /// # Errors
    /// Fails if a later instruction has arrived first.
    pub fn close_replica(&self, revision: u64) -> io::Result<()> {
        self.instruct(&Witness { revision, lease: None }, true)
    }

    /// Returns whether this operation has a complete copy, or has finished.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn is_complete(&self, operation: u64) -> io::Result<bool> {
        Ok(self.path(COMPLETE, operation).exists() || self.is_finished(operation)?)
    }

    /// Makes a recovered replica the copy that [`Self::install`] takes.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn take_replica(&self, operation: u64) -> io::Result<()> {
        if self.is_finished(operation)? {
            return Ok(());
        }

        let replica = self.replica();
        if replica.tree().exists() {
            self.mark_complete(operation)?;
            rename(&replica.tree(), &self.path(INCOMING, operation))?;
        }

        remove(&replica.0)
    }

    /// Keeps the replica's files for an operator, and returns their new path.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn set_replica_aside(&self, is_complete: bool) -> io::Result<Option<PathBuf>> {
        let replica = self.replica();
        let path = self.set_aside_as(&replica.tree(), if is_complete { "replica" } else { "replica-unfinished" })?;

        remove(&replica.0)?;
        Ok(path)
    }

    /// Stores the leader's instruction about the lease. Fails if a later one has arrived first.
    fn instruct(&self, new: &Witness, is_closing: bool) -> io::Result<()> {
        let _exclusive = WITNESSING.lock();
        let current = self.witness()?;
        if new.revision < current.revision {
            return Err(io::Error::other("a later task has replaced this one"));
        }

        // The refreshes of an idle volume write nothing. A new replica is noted, so that no late request removes it.
        if !is_closing && new.lease == current.lease && self.replica().0.exists() {
            return Ok(());
        }

        write_file(&self.work(), WITNESS, &serde_json::to_vec(new)?)
    }

    fn witness(&self) -> io::Result<Witness> {
        match fs::read(self.work().join(WITNESS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Witness::default()),
            // A damaged file grants no lease, and the next refresh replaces it.
            bytes => Ok(serde_json::from_slice(&bytes?).unwrap_or_default()),
        }
    }
}
