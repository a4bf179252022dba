//! The planner's input: the records, and the current state of the volumes and members.

use std::collections::{BTreeMap, BTreeSet};

pub use volume_types::{STATE, describe};

use crate::operator::{OtherMembers, Owner};
use crate::ownership::{Ownership, Series};
use crate::policy::Policy;
use crate::record::{Location, Origin, Parameters, Record, Target};
use crate::settings::Settings;

/// How far the clocks of two leaders may differ without repeating any work, in seconds.
const CLOCK_SLACK: i64 = 120;

/// Everything that the planner knows, at one revision. Call [`Cluster::refresh`] before planning.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// The cluster's ID, which is the directory of its repositories.
    pub id: String,
    /// The time in Unix seconds. It schedules work, but never expires data.
    pub now: i64,
    /// The seconds for which the cluster has had a leader, on monotonic clocks. It can fall behind, but never run ahead.
    pub uptime: i64,
    /// The store's revision.
    pub revision: u64,
    /// The cluster-wide settings.
    pub settings: Settings,
    /// Whether the settings come from a Secret, and are not only the defaults.
    pub has_secret: bool,
    /// Whether volumes get automatic backups by default, as in clusters that release 0.4.0 or later created.
    pub has_default_backups: bool,
    /// The repositories that this cluster may change.
    pub ownership: Ownership,
    /// The state of the recovery keys.
    pub keys: Keys,
    /// When the cluster was last restored after losing all its machines, or 0.
    pub total_loss_at: i64,
    /// The members.
    pub nodes: Vec<Node>,
    /// The volumes that exist, including [`STATE`].
    pub volumes: BTreeMap<String, Volume>,
    /// A record for each of them, and for each deleted one that has backups.
    pub records: BTreeMap<String, Record>,
    /// The VolumeSnapshots of each volume.
    pub pins: BTreeMap<String, Vec<Pin>>,
    /// The volumes that are left to an operator. [`Cluster::refresh`] derives them.
    pub operator_members: BTreeMap<String, OtherMembers>,
}

/// The state of the recovery keys.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    /// The generation that encrypts new backups.
    pub generation: u32,
    /// Whether that key would survive the loss of any one machine.
    pub is_redundant: bool,
    /// The generations whose key the cluster no longer has.
    pub lost: BTreeSet<u32>,
}

/// A volume that exists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// The node that has the current copy.
    pub node: String,
    /// For how many seconds that node and its pods have been unreachable, or `None` if either is reachable.
    pub lost_for: Option<i64>,
    /// Its size in bytes.
    pub capacity: u64,
    /// Whether a project quota should enforce the size.
    pub is_limited: bool,
    /// Whether a pod has used it, so that it must have a directory.
    pub is_initialized: bool,
    /// Whether it belongs to one pod, and is deleted with it.
    pub is_ephemeral: bool,
    /// Whether its claim was deleted and its reclaim policy is `Delete`.
    pub is_discarded: bool,
    /// Whether it is time to measure its size.
    pub is_measurement_due: bool,
    /// Whether it is time to refresh its replica.
    pub is_refresh_due: bool,
    /// Whether it has been [`Cluster::is_waiting_for_node`] for too long.
    pub is_stranded: bool,
    /// Why new pods cannot use it.
    pub hold: Option<String>,
    /// The snapshot that a new volume must be filled from, or why that is unavailable.
    pub source: Option<Result<Origin, String>>,
    /// The settings of its StorageClass, if that exists.
    pub class: Option<Parameters>,
    /// The settings of its claim, if that exists.
    pub claim: Option<Parameters>,
    /// Whether its StorageClass was created for failover, so that a claim asks for that by naming it.
    pub has_failover_class: bool,
    /// The custom resource that controls its claim.
    pub owner: Option<Owner>,
    /// The pods that use it or are waiting to.
    pub pods: Vec<Pod>,
}

/// A pod that uses local volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    /// Its name.
    pub name: String,
    /// Its node, once it is scheduled.
    pub node: Option<String>,
    /// Its local volumes, except ephemeral ones.
    pub volumes: Vec<String>,
    /// Whether it is recreated after an eviction.
    pub has_controller: bool,
    /// Whether it only passes through, as a Job's pod or a bare pod does.
    pub is_passing: bool,
    /// Whether its condition `Ready` holds.
    pub is_ready: bool,
    /// Whether it is being deleted.
    pub is_terminating: bool,
    /// Whether it has a pre-backup hook.
    pub has_hook: bool,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Its member ID.
    pub id: u64,
    /// Its site.
    pub site: String,
    /// For how many seconds it has been unreachable.
    pub down_for: Option<i64>,
    /// Whether it has been unreachable ever since the planner's own node started, as after a power cut of all machines.
    pub is_late: bool,
    /// Whether the administrator's labels allow it to store backups.
    pub stores_backups: bool,
    /// Whether it is giving up its data in order to leave.
    pub is_leaving: bool,
    /// Whether it is a Raft voter.
    pub is_voter: bool,
    /// Whether it is marked as unschedulable.
    pub is_cordoned: bool,
    /// Whether its machine is shutting down gracefully.
    pub is_shutting_down: bool,
    /// Whether its Node is not ready.
    pub is_not_ready: bool,
    /// Whether the cluster has found it unfit for pods.
    pub is_ejected: bool,
}

impl Node {
    /// Returns whether it responds, but cannot run pods. A shutdown stops the pods by itself.
    #[must_use]
    pub fn is_unfit(&self) -> bool {
        self.down_for.is_none() && !self.is_shutting_down && (self.is_not_ready || self.is_ejected)
    }
}

/// A backup that a VolumeSnapshot needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pin {
    /// The name of the VolumeSnapshotContent.
    pub name: String,
    /// What the content asks for.
    pub state: PinState,
}

/// What a VolumeSnapshotContent asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinState {
    /// The snapshot is not ready yet.
    Pending,
    /// The backup must stay.
    Held,
    /// The content is being deleted, and its policy is `Delete`.
    Deleted,
}

/// Knows where pods can run.
pub trait Placement {
    /// Returns `requested`, or another node than the volume's own, if the volume's pods can run there.
    ///
    /// # Errors
    /// Returns a sentence that says which constraint prevents it.
    fn choose_node(&self, volume: &str, requested: Option<&str>) -> Result<String, String>;
}

impl Cluster {
    /// Returns a member.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Returns whether a node is a reachable member.
    #[must_use]
    pub fn is_up(&self, name: &str) -> bool {
        self.node(name).is_some_and(|node| node.down_for.is_none())
    }

    /// Returns whether a volume's node responds, but cannot run pods or has not taken any of the volume's.
    #[must_use]
    pub fn is_waiting_for_node(&self, name: &str) -> bool {
        let volume = &self.volumes[name];
        let Some(node) = self.node(&volume.node) else { return false };

        // A cordon is an order to wait, unless the class says otherwise, and a hold keeps pods from any node.
        let may_schedule =
            node.down_for.is_none() && !node.is_cordoned && !node.is_shutting_down && volume.hold.is_none();
        let is_unscheduled = !volume.pods.is_empty() && volume.pods.iter().all(|pod| pod.node.is_none());

        node.is_unfit() || (may_schedule && is_unscheduled)
    }

    /// Returns whether a node has been unreachable for this many seconds, or is not a member.
    pub(crate) fn is_down_for(&self, name: &str, seconds: i64) -> bool {
        self.node(name).is_none_or(|node| node.down_for.is_some_and(|down| down >= seconds))
    }

    pub(crate) fn s3(&self) -> Option<Location> {
        self.settings.s3.as_ref().map(|s3| Location::S3(s3.url()))
    }

    /// Returns whether a location is a member, or the configured bucket.
    #[must_use]
    pub fn knows(&self, location: &Location) -> bool {
        match location {
            Location::Peer(name) => self.node(name).is_some(),
            Location::S3(_) => self.s3().as_ref() == Some(location),
        }
    }

    pub(crate) fn is_leaving(&self, location: &Location) -> bool {
        location.peer().and_then(|name| self.node(name)).is_some_and(|node| node.is_leaving)
    }

    pub(crate) fn has_key(&self, target: &Target) -> bool {
        !self.keys.lost.contains(&Series::of(&target.path).key)
    }

    /// Returns whether a repository can be read now.
    #[must_use]
    pub fn reaches(&self, target: &Target) -> bool {
        let is_down = target.location.peer().is_some_and(|name| !self.is_up(name));
        self.knows(&target.location) && !is_down && self.has_key(target)
    }

    /// Returns a volume and all those that pods use together with it, directly or through other volumes.
    #[must_use]
    pub fn group(&self, name: &str) -> BTreeSet<String> {
        let mut group = BTreeSet::from([name.to_owned()]);
        let mut pending = vec![name];

        while let Some(name) = pending.pop() {
            for companion in &self.records[name].companions {
                if group.insert(companion.clone()) {
                    pending.push(companion);
                }
            }
        }

        group
    }

    /// Returns how a volume is protected.
    pub(crate) fn policy(&self, name: &str) -> Policy {
        let mut policy = self.requested_policy(name);
        let is_persistent = name != STATE && self.volumes.get(name).is_none_or(|volume| !volume.is_ephemeral);
        let is_default = self.has_default_backups && is_persistent && !policy.is_explicit;

        // A pod's volumes are captured together, so the limits of an automatic backup could fail a requested one.
        let is_requested = |other: &String| self.requested_policy(other).has_backups();
        policy.is_automatic = (policy.is_automatic || is_default) && !self.group(name).iter().any(is_requested);
        if policy.is_automatic {
            policy.peers = 1;
        }

        policy
    }

    /// Returns what a volume's class and claim request, without automatic backups.
    pub(crate) fn requested_policy(&self, name: &str) -> Policy {
        let record = &self.records[name];
        if name == STATE {
            return self.settings.cluster.clone();
        }
        if self.volumes.get(name).is_some_and(|volume| volume.is_ephemeral) {
            return Policy::default();
        }
        if let Some(claim) = &record.last_seen.claim {
            let mut policy = Policy::read(&record.last_seen.class, claim);

            // This holds even while the other members are down, or a switchover would let an old copy take over.
            if self.operator_members.contains_key(name) {
                policy.decline_failover();
            }
            return policy;
        }

        // The claim was deleted before its settings were recorded, so only the targets show what it requested.
        let mut policy = Policy::read(&record.last_seen.class, &Parameters::new());
        if record.active_targets().next().is_some() && !self.has_default_backups && !policy.is_automatic {
            policy.peers = record.active_targets().filter(|target| !target.location.is_s3()).count();
            policy.s3 = record.active_targets().any(|target| target.location.is_s3());
        }

        policy
    }

    pub(crate) fn pins(&self, name: &str) -> &[Pin] {
        self.pins.get(name).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn describe(&self, name: &str) -> String {
        self.records.get(name).map_or_else(|| name.to_owned(), |record| describe(name, record))
    }

    /// Returns whether a wait of `seconds` from `since` is over. It also is if the clock was set back past its start.
    pub(crate) fn has_passed(&self, since: i64, seconds: i64) -> bool {
        !(since - CLOCK_SLACK..since + seconds).contains(&self.now)
    }

    /// Returns whether the time of a retry has come.
    pub(crate) fn may_retry(&self, at: i64) -> bool {
        self.has_passed(at - CLOCK_SLACK, CLOCK_SLACK)
    }
}
