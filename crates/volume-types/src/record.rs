//! What the cluster remembers about one volume. **Stable format**: JSON whose fields are only added. Times are Unix
//! seconds on the leader's clock.

mod cleanup;
mod failover;
mod operation;
mod target;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::failover::{FAILURES_MAX, Fence, FenceState, Loss, NewerCopy, Outage, Replica, Stage, Unschedulable};
pub use self::operation::{Cleanup, CleanupKind, Operation, Origin, Outcome, Phase, Search};
pub use self::target::{Backup, Location, Repository, Target};
use crate::retention::Retention;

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
    /// The path that new backups go to, below the cluster's directory. It is the same in every location.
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
    /// The nodes that have run a cleanup. They keep small files about the volume until it is deleted.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub former_nodes: BTreeSet<String>,
    /// The latest measurement.
    pub usage: Option<Usage>,
    /// How the disk of its directory has failed, until a measurement succeeds again.
    pub disk_fault: Option<String>,
    /// The time of the last restore of the whole cluster after which the volume's data was found or restored.
    pub recovered: i64,
    /// Whether the PersistentVolume is gone.
    pub is_deleted: bool,
    /// Whether its content was replaced after the newest backup, which therefore holds other data.
    pub is_replaced: bool,
    /// The other volumes of its pods. They stay listed while no pod runs.
    pub companions: BTreeSet<String>,
    /// Stands in for the class, the claim and the pods once they are deleted.
    pub last_seen: LastSeen,
    /// Why pods must not start on it.
    pub block: Option<Block>,
    /// The last backup before the volume became nearly empty. It does not expire.
    pub last_full: Option<Backup>,
    /// The latest loss of backups.
    pub vanished: Option<Vanished>,
    /// The least generation of the current directory, or `None` to trust the directory that its node has.
    pub generation: Option<u64>,
    /// Whether the record comes from a restored state, and its directory has not been found since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unconfirmed: bool,
    /// A copy on another node that was current later than this record knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newer_copy: Option<NewerCopy>,
    /// The lease of its node.
    pub fence: Option<Fence>,
    /// The current outage, if the volume can fail over.
    pub outage: Option<Outage>,
    /// Whether its node was drained or shutting down when it was last reachable.
    pub is_in_maintenance: bool,
    /// Its copy on another node.
    pub replica: Option<Replica>,
    /// The nodes that could not store its replica, with the cluster's uptime at that time.
    pub avoided: BTreeMap<String, i64>,
    /// Why its pods could not follow a failover.
    pub unschedulable: Option<Unschedulable>,
    /// What failovers have lost since an operator last accepted that, oldest first.
    pub losses: Vec<Loss>,
    /// The pins of the snapshots that a user has deleted, with the cluster's uptime at that time.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub deleted_snapshots: BTreeMap<String, i64>,
}

/// A record as it is stored. Release 0.2.0 assumes that all `targets` have the record's path, so the others are apart.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoredRecord {
    #[serde(flatten)]
    record: Record,
    earlier_targets: Vec<Target>,
}

impl From<Record> for StoredRecord {
    fn from(mut record: Record) -> Self {
        let earlier_targets = record.targets.extract_if(.., |target| target.path != record.repository).collect();
        Self { record, earlier_targets }
    }
}

impl From<StoredRecord> for Record {
    fn from(stored: StoredRecord) -> Self {
        let mut record = stored.record;
        for target in &mut record.targets {
            target.path.clone_from(&record.repository);
        }

        record.targets.extend(stored.earlier_targets);
        record
    }
}

/// The keys of a claim, class or Secret that configure backups, with their values.
pub type Parameters = BTreeMap<String, String>;

/// What was last seen of objects that can disappear while the volume stays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LastSeen {
    /// The settings of the StorageClass.
    pub class: Parameters,
    /// The settings of the claim, or `None` if it was never seen.
    pub claim: Option<Parameters>,
    /// Whether the pods have a pre-backup hook.
    pub has_hook: bool,
    /// For the cluster's state, the retention in the Secret.
    pub retention: Option<Retention>,
    /// For the cluster's state, `keep-deleted` in the Secret.
    pub keep_deleted: Option<i64>,
}

/// Why pods must not start on a volume until an operator has decided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Block {
    /// It holds only a restored dump, in this directory.
    Dump(String),
    /// A restore stopped after it may have replaced some of the pod's volumes.
    Interrupted,
}

/// Backups that disappeared without Mesh removing them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Vanished {
    /// Where they were.
    pub location: Location,
    /// How many there were.
    pub count: usize,
    /// The cluster's uptime when that was noticed.
    pub uptime: i64,
    /// The newest backup that has vanished since the loss was last dismissed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest: Option<Backup>,
}

impl std::fmt::Display for Vanished {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.count {
            1 => write!(f, "a backup has vanished from {}", self.location),
            count => write!(f, "{count} backups have vanished from {}", self.location),
        }
    }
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
    /// Whether the current directory does not exist.
    pub is_missing: bool,
    /// Whether no pod had used the volume, so that it needed no directory.
    pub was_unused: bool,
    /// Whether an outdated or foreign directory is in its place.
    pub is_mismatched: bool,
    /// Whether something is mounted inside it, which no copy includes.
    pub has_mount: bool,
    /// The time of the last total loss before the measurement. An earlier measurement says nothing about today's disks.
    pub after_loss: i64,
}

impl Usage {
    /// Returns whether the volume has outgrown a capacity that no quota enforces.
    pub fn is_over(&self) -> bool {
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
        let newest = self.backups().map(|(_, backup)| backup).max_by_key(|backup| backup.order());
        newest.map(|backup| backup.time)
    }

    /// Returns the newest backup that is not a VolumeSnapshot.
    pub fn newest(&self) -> Option<&Backup> {
        let scheduled = self.backups().map(|(_, backup)| backup).filter(|backup| backup.pin.is_none());
        scheduled.max_by_key(|backup| backup.order())
    }

    /// Returns the targets that get new backups.
    pub fn active_targets(&self) -> impl DoubleEndedIterator<Item = &Target> {
        self.targets.iter().filter(|target| !target.is_retired)
    }

    /// Returns whether backups are set up, and each location has one.
    #[must_use]
    pub fn has_all_first_backups(&self) -> bool {
        self.active_targets().next().is_some() && self.active_targets().all(|target| !target.backups.is_empty())
    }

    /// Returns the target that stores its backups in this repository.
    pub fn target(&self, repository: &Repository) -> Option<&Target> {
        self.targets.iter().find(|target| target.is(repository))
    }

    /// Like [`Self::target`], for a change.
    pub fn target_mut(&mut self, repository: &Repository) -> Option<&mut Target> {
        self.targets.iter_mut().find(|target| target.is(repository))
    }

    /// Returns a repository's target, and adds a retired one if there is none.
    pub fn ensure_target(&mut self, repository: &Repository, now: i64) -> &mut Target {
        let index = self.targets.iter().position(|target| target.is(repository)).unwrap_or(self.targets.len());
        if index == self.targets.len() {
            let Repository { location, path } = repository.clone();
            self.targets.push(Target { location, path, since: now, is_retired: true, ..Target::default() });
        }

        &mut self.targets[index]
    }

    /// Returns whether a node has the volume's replica, or has yet to remove an earlier one.
    #[must_use]
    pub fn has_replica_on(&self, node: &str) -> bool {
        let is_current = self.replica.as_ref().is_some_and(|replica| replica.node == node);
        is_current || self.cleanups.iter().any(|cleanup| cleanup.is_replica && cleanup.node == node)
    }

    /// Returns the number of the lease that the replica's node may renew.
    #[must_use]
    pub fn witnessed_lease(&self) -> Option<u64> {
        let terms = &self.fence.as_ref()?.terms;
        (terms.witness.as_ref() == self.replica.as_ref().map(|replica| &replica.node)).then_some(terms.number)
    }

    /// Returns whether the last measurement found no directory where there must be one.
    pub fn is_missing(&self) -> bool {
        self.usage.is_some_and(|usage| usage.is_missing && !usage.was_unused)
    }

    /// Returns whether its node cannot provide the volume, because the directory is missing or its disk does not work.
    pub fn is_unusable(&self) -> bool {
        self.is_missing() || self.disk_fault.is_some()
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
        let stored = r#"{"more":1,"claim":"c","repository":"p",
            "targets":[{"location":{"peer":"b"},"backups":[{"id":"1","time":5}]},{"location":{"s3":"u"}}],
            "operation":{"number":7,"from":"a","to":"b","phase":"Installing"},
            "cleanups":[{"node":"c","operation":6,"kind":"SetAside","retryAt":0}]}"#;
        let record: Record = serde_json::from_str::<StoredRecord>(stored).unwrap().into();

        assert_eq!(record.last_backup(), Some(5));
        assert_eq!(record.targets[1].repository(), Repository { location: Location::S3("u".into()), path: "p".into() });
        assert_eq!(record.operation.unwrap().phase, Phase::Installing);
        assert_eq!(record.cleanups[0].kind, CleanupKind::SetAside);
    }

    #[test]
    fn previous_release_sees_only_targets_with_the_records_path() {
        let targets = ["new", "old"].map(|path| Target { path: path.into(), ..Target::default() });
        let record = Record { repository: "new".into(), targets: targets.into(), ..Record::default() };

        let stored = serde_json::to_value(StoredRecord::from(record.clone())).unwrap();

        assert_eq!(stored["targets"].as_array().unwrap().len(), 1);
        assert_eq!(Record::from(serde_json::from_value::<StoredRecord>(stored).unwrap()), record);
    }
}
