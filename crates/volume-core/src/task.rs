//! Work for a node, and its result. The serializable types are a **stable wire format**: JSON that only gains fields.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::Retention;
use crate::cluster::Cluster;
use crate::deletion::Grounds;
use crate::lease::Terms;
use crate::record::{Backup, CleanupKind, Location, Origin, Repository, Usage};
use crate::survey::Survey;

/// How long a backup pauses the pods at first, unless `max-pause` is set.
const DEFAULT_PAUSE_MILLIS: u64 = 2000;

/// Work for a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Task {
    /// Back up all of the task's volumes at one instant.
    Backup {
        /// The first volume's repository.
        location: Location,
        /// The VolumeSnapshotContent that the backup is for.
        pin: Option<String>,
        /// The first volume's count of requested backups.
        requests: u64,
    },
    /// Verify a repository, and prune it.
    Verify {
        /// The repository.
        location: Location,
        /// Whether to read all data rather than a sample.
        is_full: bool,
        /// The volume's count of requested verifications.
        requests: u64,
        /// The slices of the data to read besides the sample.
        #[serde(default)]
        slices: Range<u32>,
        /// Whether to leave out the prune.
        #[serde(default)]
        is_read_only: bool,
    },
    /// List a repository's backups.
    List,
    /// Remove the backups with these IDs.
    Forget(Vec<String>),
    /// Add the backups of the first repository to the second one.
    HandOver,
    /// Delete a repository.
    Destroy(Location),
    /// Apply the volume's size limit, and measure its usage.
    Measure,
    /// List all volume data and repositories on the node.
    Survey,
    /// Copy the volume to another node.
    Send {
        /// The operation's number.
        operation: u64,
        /// The receiving node.
        to: String,
        /// Whether to detach the volume first, so that the copy is exact.
        is_last: bool,
    },
    /// Restore a backup next to the volume's directory.
    Restore(u64, Origin),
    /// Make the copy that this operation received the volume's directory.
    Install(u64),
    /// Add the dump that this operation restored to the volume, as this directory.
    InstallDump(u64, String),
    /// Make this directory, which no record explains, the volume's directory.
    Adopt(u64, String),
    /// Finish an earlier operation.
    Clean(u64, CleanupKind),
    /// Run the volume's pods only under a lease with these terms.
    AcceptLease(Terms),
    /// Stop renewing the lease of the volume's node.
    StopWitnessing {
        /// The number of the outage.
        outage: u64,
    },
    /// Bring the replicas of all of the task's volumes to one new instant.
    Replicate {
        /// The node that has them.
        to: String,
        /// The move for which the volumes are detached first, so that the replicas are exact.
        last_of: Option<u64>,
    },
    /// Make the replicas of all of the task's volumes their directories.
    Promote(u64),
    /// Delete a replica, or set it aside if the task has no permit.
    RemoveReplica,
}

/// A volume has at most one task in each lane, and the lanes do not wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Messages about the lease.
    Fence,
    /// Refreshes of the replica.
    Replica,
    /// Backups, operations and all other work.
    Main,
}

impl Lane {
    /// The lanes, most urgent first.
    pub const ALL: [Self; 3] = [Self::Fence, Self::Replica, Self::Main];
}

impl Task {
    /// Returns the lane in which it runs.
    #[must_use]
    pub fn lane(&self) -> Lane {
        match self {
            Self::AcceptLease(_) | Self::StopWitnessing { .. } => Lane::Fence,
            Self::Replicate { last_of: None, .. } => Lane::Replica,
            _ => Lane::Main,
        }
    }
}

/// A task with its node and its volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The node that runs it, or `None` for the leader.
    pub node: Option<String>,
    /// What to do.
    pub task: Task,
    /// What to do it with. There is at least one part.
    pub parts: Vec<Part>,
    /// Why the task may delete data.
    pub grounds: Option<Grounds>,
}

impl Assignment {
    /// Returns whether two tasks cannot run at the same time.
    #[must_use]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        let is_shared = |part: &Part| other.parts.iter().any(|other| other.name() == part.name());
        self.task.lane() == other.task.lane() && self.parts.iter().any(is_shared)
    }
}

/// One volume of an assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// What the node needs to know about it.
    pub subject: Subject,
    /// The repository that the task uses.
    pub repository: Option<Repository>,
    /// The volume's count of requested backups when the task was planned.
    pub backup_requests: u64,
}

impl Part {
    /// Returns the name of the volume's record.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.subject.volume.name
    }
}

/// A volume and its settings, as its node gets them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// The volume.
    pub volume: VolumeRef,
    /// How to back it up.
    pub backup: BackupOptions,
    /// Whether the last pass of a move kills its pods, because their kubelet may be unable to stop them.
    #[serde(default, rename = "killsPods")]
    pub kills_pods: bool,
}

/// Identifies a volume to a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeRef {
    /// The name of its record.
    pub name: String,
    /// The name of its directory, or empty for the cluster's state.
    pub handle: String,
    /// The namespace of its claim.
    pub namespace: String,
    /// The name of its claim.
    pub claim: String,
    /// Its size in bytes.
    pub capacity: u64,
    /// Whether a project quota should enforce the size.
    pub is_limited: bool,
    /// Whether it must have a directory.
    pub is_initialized: bool,
    /// The store's revision when the task was planned. It orders tasks, and numbers generations and captures.
    pub revision: u64,
    /// The least generation of its directory, if it has one yet.
    pub generation: Option<u64>,
    /// Whether a measurement should give the directory its first generation.
    pub needs_generation: bool,
    /// Whether another copy takes over if its directory is lost.
    pub has_failover: bool,
    /// The number of the lease that its replica's node may renew.
    pub witnessed_lease: Option<u64>,
    /// The least number of the capture in its replica.
    pub capture: u64,
}

/// How to take a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupOptions {
    /// The leader's time, in Unix seconds.
    pub time: i64,
    /// The cluster's uptime.
    pub uptime: Option<i64>,
    /// The least sequence number.
    pub sequence: u64,
    /// No node reads this or `pins`. They are sent because a released call keeps its fields.
    retention: Retention,
    pins: Vec<String>,
    /// How long the pods may be paused.
    pub max_pause_millis: u64,
    /// Whether that is only the default, which may be exceeded.
    pub may_pause_longer: bool,
    /// The directory to back up, or empty for the whole volume.
    pub path: String,
    /// See [`Backup::is_interim`].
    pub is_interim: bool,
    /// Whether a hook must write that directory first.
    pub needs_hook: bool,
    /// Whether the last backup failed, perhaps for lack of space.
    pub is_failing: bool,
    /// Whether the repository is damaged, and must be repaired first.
    pub needs_repair: bool,
    /// For an automatic backup, the bytes that it is expected to add. They must fit into the peer's share.
    pub automatic_bytes: Option<u64>,
}

/// The result of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    /// Why it failed.
    pub error: Option<String>,
    /// The backups in the first part's repository, oldest first, if they could be listed.
    pub backups: Option<Vec<Backup>>,
    /// The same for the other parts.
    pub other_backups: Vec<Option<Vec<Backup>>>,
    /// The backup that was restored.
    pub restored: Option<Backup>,
    /// Whether the restoring node has none of the volume's files.
    pub is_volume_empty: bool,
    /// Whether a deletion was refused because the other copy does not exist.
    pub is_copy_missing: bool,
    /// How the disk that the task needed on its node has failed, as a phrase such as "does not respond".
    pub disk_fault: Option<String>,
    /// Whether a restore failed because its node has no room for the copy.
    pub is_disk_full: bool,
    /// Whether the error came from the node that receives the data, or from the connection to it.
    pub is_receiver_at_fault: bool,
    /// How long the pods were paused.
    pub pause_millis: u64,
    /// The measurement.
    pub usage: Option<Usage>,
    /// The data on the node.
    pub survey: Option<Survey>,
    /// The paths of the copies that were set aside.
    pub set_aside: Vec<String>,
    /// Whether the error was caused by a damaged repository.
    pub is_damaged: bool,
    /// For each volume whose repository was repaired, the IDs of the backups that still lack data.
    pub repaired: BTreeMap<String, Vec<String>>,
    /// The new generation of each volume whose directory got one.
    pub generations: BTreeMap<String, u64>,
    /// Whether a refresh stored a new capture.
    pub has_changed: bool,
    /// The seconds from the start of a refresh until its capture.
    pub captured_after: u32,
    /// The bytes of content that a refresh sent.
    pub sent_bytes: u64,
}

impl Report {
    /// The error of a task that its node stopped in favor of a later one.
    pub const REPLACED: &str = "a later task replaced this one";

    /// Creates the report of a task that could not run.
    #[must_use]
    pub fn failed(error: impl std::fmt::Display) -> Self {
        Self { error: Some(error.to_string()), ..Self::default() }
    }
}

impl Cluster {
    /// Assigns a task about one volume.
    pub(crate) fn assign(
        &self,
        node: Option<&str>,
        task: Task,
        name: &str,
        repository: Option<Repository>,
    ) -> Assignment {
        Assignment { node: node.map(str::to_owned), task, parts: vec![self.part(name, repository)], grounds: None }
    }

    /// Assigns a task about several volumes and no repository.
    pub(crate) fn assign_all<'a>(&self, node: &str, task: Task, names: impl Iterator<Item = &'a str>) -> Assignment {
        let parts = names.map(|name| self.part(name, None)).collect();
        Assignment { node: Some(node.to_owned()), task, parts, grounds: None }
    }

    /// Collects what a node needs to know about one volume of a task.
    pub(crate) fn part(&self, name: &str, repository: Option<Repository>) -> Part {
        let record = &self.records[name];
        let policy = self.policy(name);
        let current = self.volumes.get(name);
        let target = repository.as_ref().and_then(|repository| record.target(repository));

        let replica = record.replica.as_ref();

        let volume = VolumeRef {
            name: name.to_owned(),
            handle: record.handle.clone(),
            namespace: record.namespace.clone(),
            claim: record.claim.clone(),
            capacity: current.map_or(0, |volume| volume.capacity),
            is_limited: current.is_some_and(|volume| volume.is_limited),
            is_initialized: current.is_none_or(|volume| volume.is_initialized),
            revision: self.revision,
            generation: record.generation,
            needs_generation: record.generation.is_none(),
            has_failover: self.failover(name).is_some(),
            witnessed_lease: record.witnessed_lease(),
            capture: replica.map_or(0, |replica| replica.capture),
        };
        let backup = BackupOptions {
            time: self.now,
            uptime: Some(self.uptime),
            // A node raises the number past backups that were not recorded, which can take it past the revision.
            sequence: record
                .backups()
                .map(|(_, backup)| backup.sequence.saturating_add(1))
                .fold(self.revision, u64::max),
            retention: Retention::ALL,
            pins: self.pins(name).iter().map(|pin| pin.name.clone()).collect(),
            max_pause_millis: policy.max_pause_millis.map_or(DEFAULT_PAUSE_MILLIS, i64::unsigned_abs),
            may_pause_longer: policy.max_pause_millis.is_none(),
            needs_hook: record.last_seen.has_hook && !policy.path.is_empty(),
            is_interim: false,
            path: policy.path,
            is_failing: target.is_some_and(|target| target.failure.is_some()),
            needs_repair: target.is_some_and(|target| target.damage.is_some()),
            automatic_bytes: None,
        };

        let subject = Subject { volume, backup, kills_pods: current.is_some_and(|volume| volume.is_stranded) };
        Part { subject, repository, backup_requests: record.backup_requests }
    }
}
