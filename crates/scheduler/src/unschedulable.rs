//! Explains why a pod is unschedulable, in upstream's wording. `kubectl describe pod` shows the text in
//! FailedScheduling Events and the PodScheduled condition.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::pod::Pod;

/// The reason for nodes on which preemption would change nothing.
pub(crate) const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";

/// The reason for nodes without lower-priority pods.
pub(crate) const NO_VICTIMS: &str = "No preemption victims found for incoming pod";

/// The DRA message for a pod without ResourceClaims.
const NO_CLAIMS: &str = "no new claims to deallocate";

/// The DRA message if no claim can be deallocated.
const NOTHING_TO_FREE: &str = "still not schedulable";

/// The DRA message if a claim is deallocated.
const FREED: &str = "deallocation of ResourceClaim completed";

/// The error when no node is feasible.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unschedulable {
    /// The number of nodes considered.
    pub nodes: usize,
    /// A reason that applies to every node.
    pub everywhere: Option<String>,
    /// The rejection reasons, each with its number of nodes.
    pub reasons: BTreeMap<String, usize>,
    /// The outcome of preemption.
    pub preemption: PreemptionStatus,
    /// The nodes that have lower-priority pods, and whose rejection may be caused by pods.
    pub(crate) preemptible_nodes: Vec<String>,
    /// The filters that rejected nodes. They determine which changes warrant a retry.
    pub rejected_by: BTreeSet<&'static str>,
    /// Whether the pod has ResourceClaims and reached the filter stage.
    pub claims_devices: bool,
    /// The namespace and name of a claim to deallocate, because no otherwise feasible node can access its devices.
    pub to_free: Option<String>,
}

/// The outcome of preemption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PreemptionStatus {
    /// The pod's `preemptionPolicy` is `Never`.
    Never,
    /// Preemption helps on no node. Holds the reasons, each with its number of nodes.
    NotHelpful(BTreeMap<String, usize>),
    /// Earlier victims are still terminating.
    InProgress,
    /// Victims were selected.
    Done,
}

impl Default for PreemptionStatus {
    fn default() -> Self {
        Self::NotHelpful(BTreeMap::new())
    }
}

impl PreemptionStatus {
    pub(crate) fn of(pod: &Pod, reasons: BTreeMap<String, usize>) -> Self {
        if pod.preempts { Self::NotHelpful(reasons) } else { Self::Never }
    }
}

impl Unschedulable {
    /// Returns whether preemption found no node, so that the pod must give up any node that it has reserved.
    #[must_use]
    pub fn clears_nomination(&self) -> bool {
        matches!(self.preemption, PreemptionStatus::NotHelpful(_))
    }

    /// Records that a filter rejects a node even without its lower-priority pods.
    pub(crate) fn record_failed_preemption(&mut self, filter: &'static str, reasons: Vec<String>) {
        self.rejected_by.insert(filter);

        let PreemptionStatus::NotHelpful(counts) = &mut self.preemption else { return };
        for reason in reasons {
            *counts.entry(reason).or_default() += 1;
        }
    }

    /// Returns the error for a cluster without nodes.
    pub(crate) fn no_nodes() -> Self {
        Self::default()
    }

    /// Rejects all nodes because of a problem with the pod itself.
    pub(crate) fn everywhere(nodes: usize, pod: &Pod, filter: &'static str, why: String) -> Self {
        let preemption = PreemptionStatus::of(pod, BTreeMap::from([(NOT_HELPFUL.to_owned(), nodes)]));
        Self { nodes, everywhere: Some(why), preemption, rejected_by: BTreeSet::from([filter]), ..Self::default() }
    }
}

impl fmt::Display for Unschedulable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.nodes == 0 {
            return f.write_str("no nodes available to schedule pods");
        }

        let nodes = self.nodes;
        let why = self.everywhere.clone().unwrap_or_else(|| counted(&self.reasons));
        write!(f, "0/{nodes} nodes are available: {why}.")?;

        let preemption = match &self.preemption {
            PreemptionStatus::Done => return Ok(()),
            PreemptionStatus::NotHelpful(reasons) => format!("0/{nodes} nodes are available: {}.", counted(reasons)),
            PreemptionStatus::Never => "not eligible due to preemptionPolicy=Never.".to_owned(),
            PreemptionStatus::InProgress => "not eligible due to a terminating pod on the nominated node.".to_owned(),
        };
        let claims = match &self.to_free {
            Some(_) => FREED,
            None if self.claims_devices => NOTHING_TO_FREE,
            None => NO_CLAIMS,
        };
        write!(f, " {claims}, preemption: {preemption}")
    }
}

/// Formats reasons as `1 Insufficient cpu, 2 Insufficient memory`. They are sorted as text, so 10 comes before 2.
fn counted(reasons: &BTreeMap<String, usize>) -> String {
    let mut counted: Vec<String> = reasons.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    counted.sort_unstable();
    counted.join(", ")
}

impl std::error::Error for Unschedulable {}
