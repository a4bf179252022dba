//! The part of a record about the lease, the replica and past failovers.

use serde::{Deserialize, Serialize};

use super::Record;
use crate::lease::Terms;

/// The lease of a volume's node, as the cluster knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Fence {
    /// The lease's terms.
    pub terms: Terms,
    /// Whether the node obeys them.
    pub state: FenceState,
    /// Whether the terms are sent again, because the node was away and may have returned with an older disk.
    pub needs_resending: bool,
    /// The node's member ID. A reinstalled node keeps its name, but has forgotten the terms.
    pub member: u64,
    /// The witness's member ID, if it is known. A reinstalled witness has forgotten its pledges.
    pub witness_member: Option<u64>,
    /// The cluster's incarnation. A restored record does not say which terms the node has now.
    pub incarnation: u64,
    /// Why the last message about the lease failed.
    pub failure: Option<String>,
    /// The earliest time for the next attempt.
    pub retry_at: i64,
}

/// Whether a node obeys the terms of its lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FenceState {
    /// It has not confirmed them yet.
    #[default]
    Offered,
    /// It stops the pods unless the lease is renewed.
    Held,
    /// Its control process or its witness's was stopped on purpose, and the pods may be running without a deadline.
    Suspended,
}

/// A period in which a volume's node is unreachable or cannot use the data. No voter renews the lease during it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Outage {
    /// A store revision from when it began.
    pub number: u64,
    /// When the lease began to run out, or until then, when the leader noticed the outage.
    pub time: i64,
    /// The cluster's uptime at that time.
    pub uptime: i64,
    /// Whether the node was drained, shut down or stopped first. It is then expected back with all of its writes.
    pub is_planned: bool,
    /// How close the lease is to its end.
    pub stage: Stage,
}

/// The stages in which a lease ends, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// The voters no longer renew it.
    #[default]
    Denied,
    /// The witness no longer does either.
    Withdrawn,
    /// It has been running out since the outage's uptime.
    Expiring,
    /// The node has stopped the pods.
    Expired,
}

/// A copy on another node that pods can start on at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Replica {
    /// The node that has it.
    pub node: String,
    /// It has every write from before this time. `None` until its first refresh is complete.
    pub time: Option<i64>,
    /// The cluster's uptime at that time.
    pub uptime: i64,
    /// The least number that the capture on the node's disk must have.
    pub capture: u64,
    /// How long the last refresh paused the pods.
    pub pause_millis: u64,
    /// The bytes of content that the last refresh sent.
    pub bytes: u64,
    /// Why the last refresh failed.
    pub failure: Option<String>,
    /// The number of consecutive failures. It stops growing once they count as persistent.
    pub failures: u32,
}

/// Why the pods cannot run on the replica's node, or on any other if there is no replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Unschedulable {
    /// The scheduler's reason.
    pub reason: String,
    /// The cluster's uptime when that began.
    pub uptime: i64,
}

/// Where a volume went after the backup that the cluster was restored from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NewerCopy {
    /// The node that has it.
    pub node: String,
    /// The generation of its directory. A deleted copy counts as just newer than the record.
    pub generation: u64,
    /// Where its node keeps it, if the volume was deleted after that backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted_path: Option<String>,
}

/// The writes that a failover left behind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Loss {
    /// The number of the operation.
    pub operation: u64,
    /// When the copy that took over was captured.
    pub from: i64,
    /// When it took over. Pods that were only cut off wrote until shortly before.
    pub to: i64,
    /// The node that had the volume.
    pub node: String,
    /// Where the old copy is on that node, or `None` if the node no longer has it.
    pub path: Option<String>,
}

impl std::fmt::Display for Loss {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let node = &self.node;
        let from = crate::timestamp(self.from);
        let to = crate::timestamp(self.to);
        write!(f, "any writes from {from} to {to} were lost in a failover from node {node}; ")?;

        match &self.path {
            Some(path) => write!(f, "the old copy is in {path} on that node"),
            None => write!(f, "that node has no old copy"),
        }
    }
}

/// After this many consecutive failures, a refresh is no longer expected to succeed soon.
pub const FAILURES_MAX: u32 = 3;

impl Record {
    /// Returns the replica if it is complete. During an outage no other will become complete, so the fallback counts too.
    pub fn ready_replica(&self) -> Option<&Replica> {
        let complete = self.replica.as_ref().filter(|replica| replica.time.is_some());
        complete.or(self.outage.as_ref().and(self.fallback()))
    }
}

impl Replica {
    /// Returns whether its refreshes keep failing. A single error says little about the next attempt.
    pub fn is_failing(&self) -> bool {
        self.failures >= FAILURES_MAX
    }
}
