//! The planner's input besides the record.

use crate::policy::Policy;
use crate::record::{Location, Origin};
use crate::settings::Settings;

/// The current state of one volume and of the cluster.
pub struct Facts<'a> {
    /// The time in Unix seconds.
    pub now: i64,
    /// The store's revision.
    pub revision: u64,
    /// The cluster-wide settings.
    pub settings: &'a Settings,
    /// The members.
    pub nodes: &'a [Node],
    /// The volume's policy.
    pub policy: Policy,
    /// The volume, or `None` if it was deleted.
    pub volume: Option<Volume>,
    /// Its VolumeSnapshots.
    pub pins: Vec<Pin>,
    /// Whether another volume is being restored from its backups.
    pub is_being_read: bool,
    /// Whether it is time to measure its size.
    pub is_measurement_due: bool,
    /// A backup that started before this time is out of date.
    pub changed_at: i64,
    /// When the cluster was last restored after losing all its machines, or 0.
    pub total_loss_at: i64,
    /// Chooses a node where the volume's pods can run. Fails with the reason if there is none.
    pub choose_node: Box<dyn Fn() -> Result<String, String> + Send + Sync + 'a>,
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
    /// Whether a pod has used it, so that it must have a directory.
    pub is_initialized: bool,
    /// Why new pods cannot use it.
    pub hold: Option<String>,
    /// The snapshot that a new volume must be filled from, or why that is unavailable.
    pub source: Option<Result<Origin, String>>,
    /// The nodes of the pods that use it.
    pub pod_nodes: Vec<String>,
    /// Whether another volume of those pods is still being copied ahead.
    pub waits_for_others: bool,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Its site.
    pub site: String,
    /// For how many seconds it has been unreachable.
    pub down_for: Option<i64>,
    /// Whether it may store backups.
    pub stores_backups: bool,
}

/// A backup that a VolumeSnapshot needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pin {
    /// The name of the VolumeSnapshotContent.
    pub name: String,
    /// Whether the snapshot is not ready yet.
    pub is_pending: bool,
}

impl Facts<'_> {
    pub(crate) fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Returns whether a node is a reachable member.
    #[must_use]
    pub fn is_up(&self, name: &str) -> bool {
        self.node(name).is_some_and(|node| node.down_for.is_none())
    }

    /// Returns whether a node has been unreachable for this many seconds, or is not a member.
    pub(crate) fn is_down_for(&self, name: &str, seconds: i64) -> bool {
        self.node(name).is_none_or(|node| node.down_for.is_some_and(|down| down >= seconds))
    }

    pub(crate) fn s3(&self) -> Option<Location> {
        self.settings.s3.as_ref().map(|s3| Location::S3(s3.url()))
    }

    /// Returns whether a location can be used now.
    #[must_use]
    pub fn reaches(&self, location: &Location) -> bool {
        match location {
            Location::Peer(name) => self.is_up(name),
            Location::S3(_) => self.s3().as_ref() == Some(location),
        }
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

/// How far the clocks of two leaders may differ without repeating any work, in seconds.
const CLOCK_SLACK: i64 = 120;
