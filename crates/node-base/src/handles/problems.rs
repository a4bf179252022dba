//! The problems that this node has found. Any actor can set and clear its own, and the `health` module shares them
//! with the cluster (ADR 140).

mod redact;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
pub use health_types::groups;
pub use health_types::problem::{
    APPLICATION, BACKUPS, CLUSTER, LOST_WRITES, Problem, Severity, VOLUME_FENCE, VOLUME_LEASE, VOLUMES,
};
use health_types::verdict::Verdict;
use net_cluster::NodeId;
use parking_lot::Mutex;
use store::View;
use tokio::sync::watch;

pub use self::redact::without_secrets;
use super::timeline::Timeline;

/// Reports on the cluster's workloads.
#[async_trait]
pub trait WorkloadStatus: Send + Sync {
    /// Returns the workloads that are down or degraded, or `None` if no voter or standby can report them.
    async fn failing(&self) -> Option<Vec<Verdict>>;
}

/// Reports on the cluster's volumes and backups.
pub trait VolumeProblems: Send + Sync {
    /// Returns their problems in a view of the state. Unless the clocks are trusted, no backup is overdue.
    fn problems(&self, view: View, trusts_clocks: bool) -> Result<Vec<Problem>, supervisor::Error>;
}

/// This node's problems, and the cluster's.
#[derive(Debug, Default)]
pub struct Problems {
    /// This node's problems, by the part that found them.
    by_source: Mutex<BTreeMap<&'static str, Vec<Problem>>>,
    /// The members that have had time to become reachable.
    pub expected_members: watch::Sender<BTreeSet<NodeId>>,
    /// The members whose release is too old, as of the last round of checks.
    pub outdated_members: Mutex<BTreeSet<NodeId>>,
    /// The cluster's list, as of the last round of checks.
    pub listed: watch::Sender<Arc<Vec<Problem>>>,
    /// The workloads that are down or degraded. They are not part of the cluster's list.
    pub applications: watch::Sender<Arc<Vec<Problem>>>,
    /// The verdicts of all workloads, for the dashboard. Only voters keep this current.
    pub verdicts: Mutex<Arc<Vec<Verdict>>>,
    /// All problems that this voter has found in the replicated state. `None` before the first scan.
    pub in_state: Mutex<Option<Vec<Problem>>>,
    /// The webhook's complete ledger.
    pub webhook_ledger: Mutex<LedgerEntries>,
    /// When problems began and ended, and what else happened.
    pub timeline: Timeline,
}

/// The version of the last event that the webhook has received, for each problem's ID.
pub type LedgerEntries = Vec<(String, u32)>;

impl Problems {
    /// Replaces all problems of one source. An empty list clears them. The next round of checks publishes a change.
    pub fn set(&self, source: &'static str, problems: impl IntoIterator<Item = Problem>) {
        let problems = problems.into_iter().collect();
        self.by_source.lock().insert(source, problems);
    }

    /// Returns the problems of one source.
    pub fn of(&self, source: &str) -> Vec<Problem> {
        self.by_source.lock().get(source).cloned().unwrap_or_default()
    }

    /// Returns the problems of all sources.
    pub fn own(&self) -> Vec<Problem> {
        self.by_source.lock().values().flatten().cloned().collect()
    }
}
