//! What the cluster remembers about one volume. **Stable format**: JSON whose fields are only added. Times are Unix
//! seconds on the leader's clock.

use serde::{Deserialize, Serialize};

/// The state of one volume. It outlives the PersistentVolume for as long as there are backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Record {
    /// The namespace of the claim that last used the volume. Only claims in it can restore the backups.
    pub namespace: String,
    /// The name of that claim.
    pub claim: String,
    /// The name of the volume's directory.
    pub handle: String,
    /// The repository's path below the cluster's directory, which is the same in every location.
    pub repository: String,
    /// The locations that have or should get backups.
    pub targets: Vec<Target>,
    /// Counts the backups that operators have requested.
    pub backup_requests: u64,
    /// Counts the full verifications that operators have requested.
    pub verify_requests: u64,
    /// The move or restore in progress.
    pub operation: Option<Operation>,
    /// The result of the previous one.
    pub outcome: Option<Outcome>,
    /// What nodes must still do about earlier operations, oldest first.
    pub cleanups: Vec<Cleanup>,
    /// The latest measurement.
    pub usage: Option<Usage>,
    /// The time of the last restore of the whole cluster after which the volume's data was found or restored.
    pub recovered: i64,
}

/// Where a repository is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Location {
    /// On the member with this name.
    Peer(String),
    /// Below this URL.
    S3(String),
}

impl Default for Location {
    fn default() -> Self {
        Self::Peer(String::new())
    }
}

impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Peer(name) => write!(f, "node {name}"),
            Self::S3(_) => f.write_str("S3"),
        }
    }
}

/// The volume's repository in one location.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Target {
    /// Where it is.
    pub location: Location,
    /// When it was last chosen, or when it was retired.
    pub since: i64,
    /// Whether it no longer gets scheduled backups.
    pub is_retired: bool,
    /// The backups when it was last listed, oldest first.
    pub backups: Vec<Backup>,
    /// When its first backup was complete.
    pub first_saved_at: i64,
    /// When the last backup started.
    pub attempted_at: i64,
    /// When the last backup ended.
    pub finished_at: i64,
    /// Why the last backup failed.
    pub failure: Option<String>,
    /// The number of consecutive failures.
    pub failures: u32,
    /// How long the last successful backup paused the pods.
    pub pause_millis: u64,
    /// When it was last checked, successfully or not.
    pub checked_at: i64,
    /// When data was last read back successfully.
    pub verified_at: Option<i64>,
    /// Why the last verification failed.
    pub verify_failure: Option<String>,
    /// The value of [`Record::backup_requests`] that the last backup served.
    pub backup_requests: u64,
    /// The value of [`Record::verify_requests`] that the last verification served.
    pub verify_requests: u64,
}

/// One backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Backup {
    /// restic's snapshot ID.
    pub id: String,
    /// When it was started.
    pub time: i64,
    /// The total size of its files.
    pub bytes: u64,
    /// The VolumeSnapshotContent that it belongs to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pin: Option<String>,
}

/// A move or a restore.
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
    /// Whether it is a restore that ends if the volume's node returns.
    pub is_failover: bool,
    /// How far it is.
    pub phase: Phase,
    /// Why its last step failed.
    pub failure: Option<String>,
    /// The number of consecutive failures.
    pub failures: u32,
    /// The earliest time for the next attempt.
    pub retry_at: i64,
}

impl std::fmt::Display for Operation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.phase, &self.origin) {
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
    /// The backup's ID. If it is empty, the repository's newest backup is used, which may be newer than any in the record.
    pub id: String,
    /// When the backup was taken.
    pub time: i64,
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

/// A measurement of a volume's directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Usage {
    /// The bytes that it occupies on disk.
    pub bytes: u64,
    /// The volume's size at the time.
    pub capacity: u64,
    /// Whether a project quota enforces the size.
    pub is_enforced: bool,
    /// Whether the directory does not exist.
    pub is_missing: bool,
    /// The time of the last total loss before the measurement. An earlier measurement says nothing about today's disks.
    pub after_loss: i64,
}

impl Usage {
    pub(crate) fn is_over(&self) -> bool {
        self.bytes > self.capacity && !self.is_enforced
    }
}

impl Record {
    /// Returns the backups in all locations.
    pub fn backups(&self) -> impl Iterator<Item = (&Target, &Backup)> {
        self.targets.iter().flat_map(|target| target.backups.iter().map(move |backup| (target, backup)))
    }

    /// Returns when the newest backup was taken.
    #[must_use]
    pub fn last_backup(&self) -> Option<i64> {
        self.backups().map(|(_, backup)| backup.time).max()
    }

    /// Returns when data was last read back from any location.
    #[must_use]
    pub fn last_verified(&self) -> Option<i64> {
        self.targets.iter().filter_map(|target| target.verified_at).max()
    }

    /// Returns when something last happened that a restored cluster must know in order to find the volume's data.
    #[must_use]
    pub fn changed_at(&self) -> i64 {
        let moved = self.outcome.iter().filter(|outcome| outcome.is_success).map(|outcome| outcome.at);
        self.targets.iter().map(|target| target.first_saved_at).chain(moved).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_stored_record_and_ignores_new_fields() {
        let stored = r#"{"more":1,"claim":"c","targets":[{"location":{"peer":"b"},"backups":[{"id":"1","time":5}]},{"location":{"s3":"u"}}],
            "operation":{"number":7,"from":"a","to":"b","phase":"Installing"},
            "cleanups":[{"node":"c","operation":6,"kind":"SetAside","retryAt":0}]}"#;
        let record: Record = serde_json::from_str(stored).unwrap();
        assert_eq!((record.last_backup(), &record.targets[1].location), (Some(5), &Location::S3("u".into())));
        assert_eq!(
            (record.operation.unwrap().phase, record.cleanups[0].kind),
            (Phase::Installing, CleanupKind::SetAside)
        );
    }
}
