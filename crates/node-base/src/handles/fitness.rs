//! The faults that this node's checks find, and the fitness of all members (ADR 170).

use std::collections::BTreeMap;
use std::time::Instant;

use membership_core::fitness::{Duty, Ejections, Fault, Faults, Fitness};
use net_cluster::NodeId;
use tokio::sync::{Notify, watch};

/// The inputs and results of the actor that tracks fitness.
#[derive(Debug, Default)]
pub struct MemberFitness {
    /// The present faults that the checks of this process have found.
    pub found: watch::Sender<Faults>,
    /// The members that are not fit according to the data plane, including this node.
    pub overlay_reports: watch::Sender<BTreeMap<NodeId, Fitness>>,
    /// This process's part of the node's fitness. Receivers are notified at each evaluation.
    pub control: watch::Sender<Fitness>,
    /// The fitness of all members.
    pub cluster: watch::Sender<ClusterFitness>,
    /// Notified when an API request of this node fails.
    pub api_request_failed: Notify,
    /// Notified when another member cannot connect to this node's API port.
    pub api_port_doubted: Notify,
}

impl MemberFitness {
    /// Records the result of a check. Each fault has one check.
    pub fn set_fault(&self, fault: Fault, is_present: bool) {
        self.found.send_if_modified(|faults| {
            let before = *faults;
            faults.set(fault, is_present);
            *faults != before
        });
    }
}

/// The members that are not fit, and what follows from that.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterFitness {
    /// What those members report.
    pub reports: BTreeMap<NodeId, Fitness>,
    /// Since when this node has known of each present fault.
    pub onsets: BTreeMap<(NodeId, Fault), Instant>,
    /// The members that are relieved of each duty.
    pub ejections: Ejections,
}

impl ClusterFitness {
    /// Returns whether a member is relieved of a duty.
    pub fn is_ejected(&self, member: NodeId, duty: Duty) -> bool {
        self.ejections.from(duty).contains(&member)
    }

    /// Returns since when a member has had a fault, or `None` if it does not have it now.
    pub fn failing_since(&self, member: NodeId, fault: Fault) -> Option<Instant> {
        self.onsets.get(&(member, fault)).copied()
    }
}
