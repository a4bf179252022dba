//! The part of a record about moves and restores.

use serde::{Deserialize, Serialize};

use super::failover::Replica;
use super::target::{Backup, Location, Repository, Target};

/// A move, a restore or an adoption. Operations with the same number and destination succeed or fail together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Operation {
    /// A store revision from when it started, which orders the operations.
    pub number: u64,
    /// The node that has the volume.
    pub from: String,
    /// The node that gets the volume.
    pub to: String,
    /// The backup to restore, or `None` for a move.
    pub origin: Option<Origin>,
    /// Whether it replaces a lost volume, and ends if that volume returns.
    pub is_failover: bool,
    /// Whether an operator started it without `--force` while the volume's data was unavailable. It ends if the data
    /// returns before the new copy is installed.
    pub ends_on_return: bool,
    /// Whether it is a move that ends if the volume's node takes pods again before the pods have stopped.
    pub is_drain: bool,
    /// How far it is.
    pub phase: Phase,
    /// Why its last step failed.
    pub failure: Option<String>,
    /// The number of consecutive failures.
    pub failures: u32,
    /// The earliest time for the next attempt.
    pub retry_at: i64,
    /// How the backup is selected, unless `origin` is fixed.
    pub search: Option<Search>,
    /// The directory on the new node that becomes the volume, relative to the data directory.
    pub adopts: Option<String>,
    /// Whether the new node had none of the volume's files when the restore began.
    pub was_empty: bool,
    /// Whether the new copy is in place, and waits for those of the other volumes.
    pub is_installed: bool,
    /// What the operator should know about the result.
    pub caveat: Option<String>,
    /// Whether the new copy is the replica. A move brings it up to date first, and a failover has its time as `origin`.
    pub uses_replica: bool,
    /// The generation of the new copy, once it is installed.
    pub generation: Option<u64>,
}

/// The state of a restore's search for its backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Search {
    /// The volume whose backups are searched.
    pub volume: String,
    /// The start of the backup's ID, or empty for the newest.
    pub id: String,
    /// Whether the operation's origin was selected from fresh listings.
    pub is_done: bool,
    /// The repositories from which the restore has failed.
    pub failed: Vec<Repository>,
    /// The backups that the restore has found damaged. Others in their repositories may still be intact.
    pub damaged: Vec<Origin>,
    /// Whether the restore fails, instead of taking an older backup, if the newest one cannot be used.
    pub needs_newest: bool,
    /// For an automatic restore, the greatest age of the backup at the start of the outage, in seconds.
    pub max_loss: Option<i64>,
}

impl std::fmt::Display for Operation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.phase, &self.origin) {
            _ if self.search.as_ref().is_some_and(|search| !search.is_done) => write!(f, "listing its backups")?,
            (Phase::Copying, None) => write!(f, "copying to node {}", self.to)?,
            (Phase::Copying, Some(origin)) => write!(f, "restoring on node {} from {}", self.to, origin.location)?,
            (Phase::Stopping, _) => write!(f, "stopping its pods")?,
            _ => write!(f, "switching to the copy on node {}", self.to)?,
        }
        self.failure.as_ref().map_or(Ok(()), |failure| write!(f, " ({failure})"))
    }
}

/// The phases of an operation, in order. Until `Finishing`, the old copy is the current one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The new node receives the data while the pods run.
    #[default]
    Copying,
    /// The pods are stopped, and a move sends the rest.
    Stopping,
    /// The new node renames its copy into place.
    Installing,
    /// The new copy is the current one. The PersistentVolume is updated to say so.
    Finishing,
}

/// A backup to restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Origin {
    /// The repository's path.
    pub repository: String,
    /// Where it is.
    pub location: Location,
    /// The backup's ID. Release 0.2.0 leaves it empty for the repository's newest backup.
    pub id: String,
    /// When the backup was taken.
    pub time: i64,
    /// Whether the backup is a dump, which is added to the volume instead of replacing it.
    pub is_dump: bool,
}

impl Origin {
    /// Refers to a backup of a whole volume.
    #[must_use]
    pub fn of(target: &Target, backup: &Backup) -> Self {
        Self {
            repository: target.path.clone(),
            location: target.location.clone(),
            id: backup.id.clone(),
            time: backup.time,
            is_dump: false,
        }
    }

    /// Returns the repository that holds the backup.
    pub fn repository(&self) -> Repository {
        Repository { location: self.location.clone(), path: self.repository.clone() }
    }

    /// Returns the directory of the volume that receives a dump.
    pub fn dump_directory(&self) -> Option<String> {
        self.is_dump.then(|| format!("restored-dump-{:.8}", self.id))
    }
}

/// How an operation ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Outcome {
    /// The operation's number.
    pub number: u64,
    /// When it ended.
    pub at: i64,
    /// Whether it succeeded.
    pub is_success: bool,
    /// A sentence for the operator.
    pub message: String,
}

/// Work that an operation left for a node. It waits for as long as the node is away.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Cleanup {
    /// The node's name.
    pub node: String,
    /// The operation's number.
    pub operation: u64,
    /// What to do.
    pub kind: CleanupKind,
    /// Whether the operation was a move, whose unfinished copy may be all that is left of the volume.
    #[serde(default)]
    pub is_after_move: bool,
    /// Whether it is about a replica. Its operation is then 0.
    #[serde(default)]
    pub is_replica: bool,
    /// The complete replica that it removes, while that is kept because its successor is incomplete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback: Option<Replica>,
    /// The earliest time for the next attempt.
    pub retry_at: i64,
}

/// The kinds of [`Cleanup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CleanupKind {
    /// The operation failed, so the node makes its copy available to pods again.
    Reattach,
    /// The operation failed, so the node deletes what it received.
    Discard,
    /// The node deletes the copy that it sent.
    Moved,
    /// The node sets its copy aside, because another one is current.
    SetAside,
}
