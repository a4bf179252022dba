//! Decides which promises apply to a fault, and whether they held. Does no I/O.

mod assessment;
mod evidence;
mod outages;
mod served;
#[cfg(test)]
mod tests;
pub(crate) mod volume;

use std::ops::Range;
use std::time::Duration;

pub use self::assessment::{Assessment, Loss};
use self::evidence::Evidence;
use crate::{Client, Finding, Observations, Outcome, Promise, Target};

/// How long after a single fault a request may fail, if Mesh has the means to serve it.
pub const SERVE_LIMIT: Duration = Duration::from_secs(15);

/// How long a client may fail without a report.
pub const REPORT_LIMIT: Duration = Duration::from_secs(30);

/// The longest network drop that must cost nothing.
pub const SHORT_DROP: Duration = Duration::from_secs(8);

/// The settings of the volume's class. Both are the lowest that Mesh accepts.
pub(crate) const FAILOVER_DELAY: Duration = Duration::from_secs(30);
pub(crate) const MAX_LOSS: Duration = Duration::from_secs(120);

const WITHDRAWAL_LIMIT: Duration = Duration::from_secs(2);
const WITHDRAWAL_LIMIT_BETWEEN_SITES: Duration = Duration::from_secs(9);
const RESET_LIMIT: Duration = Duration::from_secs(30);
const REPLACEMENT_LIMIT: Duration = Duration::from_secs(90);

/// The time until an eviction, and the time that a pod may then take to start.
const EVICTION_DELAY: Duration = Duration::from_secs(10);
const POD_START_LIMIT: Duration = Duration::from_secs(25);

/// What a fault does to its node. This selects the promises.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Impact {
    /// The node's network drops for up to [`SHORT_DROP`].
    ShortDrop,
    /// The node is off.
    NodeDead,
    /// The node runs, and reaches no other node.
    NodeCutOff,
    /// The node and one other cannot reach each other.
    BrokenPair,
    /// Every other node is off.
    SoleSurvivor,
    /// The node's link has a smaller MTU.
    SmallerMtu,
    /// The node's control process or containerd is dead.
    ControlDown,
    /// One of Mesh's processes is stopped. The fault ends early if the process is replaced.
    HungProcess {
        /// Whether a new process has taken its place.
        was_replaced: bool,
    },
    /// The node's disk completes no writes.
    HungDisk,
    /// The node's firewall drops forwarded packets.
    BlockedForwarding,
    /// The node's firewall drops the pod traffic of other nodes. Its control process works.
    BlockedPodPort,
    /// Only the promises that hold for every fault apply.
    Other,
}

/// The part of its nodes that a fault breaks. This decides which failures nothing could have prevented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The machine, its data plane or its network. Its pods may be unable to call or to respond.
    Node,
    /// The control process, or something that only the control process needs. The pods' traffic must continue.
    Control,
    /// A path that Mesh can replace or adapt to. Every client must be served.
    Path,
}

/// A fault that has been healed. Its times come from [`crate::Checker::now`].
#[derive(Clone, Debug)]
pub struct Incident {
    /// What the fault did.
    pub impact: Impact,
    /// The node that the impact refers to.
    pub node: String,
    /// The part of the victims that was broken.
    pub scope: Scope,
    /// The nodes that had the fault. A single fault has one.
    pub victims: Vec<String>,
    /// The nodes that Mesh may eject: usually the victims, both ends of a bad link, and none if all suffer alike.
    pub suspects: Vec<String>,
    /// Whether most voters are on other nodes than the victims.
    pub keeps_quorum: bool,
    /// Whether the other nodes can reach each other without this one. They cannot if it is their only relay.
    pub keeps_paths: bool,
    /// When the injection started.
    pub began: Duration,
    /// From the end of the injection to the start of the repair.
    pub active: Range<Duration>,
    /// When the repair was complete.
    pub ended: Duration,
}

/// Where the applications were when a fault began.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    pub(crate) has_sites: bool,
    /// The nodes that can hold an address for the outside clients.
    pub(crate) pool_nodes: Vec<String>,
    pub(crate) volume_node: Option<String>,
    pub(crate) hits_pool_holder: bool,
    pub(crate) hits_movable_pod: bool,
    pub(crate) hits_replicated_volume: bool,
}

/// Evaluates everything except the recovery and the audits.
pub(crate) fn assess(incident: &Incident, layout: &Layout, observations: &Observations) -> Assessment {
    let evidence = Evidence { incident, observations };

    let mut promises = promises_of_impact(&evidence, layout);
    if incident.victims.len() == 1 {
        promises.extend(evidence.clients_served(layout).map(|outcome| Promise::SERVED.with(outcome)));
        promises.extend(evidence.api_served(layout).map(|outcome| Promise::API_AVAILABLE.with(outcome)));
    }
    promises.push(Promise::NO_EJECTION.with(evidence.only_suspects_were_ejected()));
    promises.push(Promise::RIGHT_POD.with(evidence.only_right_pods_responded()));
    promises.extend(outages::all_listed(observations).map(|outcome| Promise::OUTAGE_LISTED.with(outcome)));

    Assessment::new(&evidence, layout, promises)
}

fn promises_of_impact(evidence: &Evidence<'_>, layout: &Layout) -> Vec<Finding> {
    let node = &evidence.incident.node;

    // TCP's backoff can stall an established connection for longer than the path was down.
    let requests_work = |limit| evidence.clients_work(limit, |client| !client.target.is_connection());

    match evidence.incident.impact {
        Impact::ShortDrop => short_drop(evidence, layout),
        Impact::NodeDead | Impact::NodeCutOff => lost_node(evidence, layout),
        Impact::ControlDown => control_down(evidence),
        Impact::BrokenPair => vec![Promise::RELAY.with(requests_work(SERVE_LIMIT))],
        Impact::SmallerMtu => vec![Promise::MTU.with(requests_work(SERVE_LIMIT))],
        Impact::SoleSurvivor => {
            let is_served = |client: &Client| match client.target {
                Target::Pool => layout.pool_nodes.contains(node),
                _ => client.node == *node && client.is_local(),
            };
            vec![Promise::SURVIVOR.with(evidence.clients_work(SERVE_LIMIT, is_served))]
        }
        Impact::HungProcess { was_replaced } => {
            let replaced = was_replaced.then_some(evidence.incident.active.end);
            vec![Promise::PROCESS_REPLACED.with(evidence.happened(REPLACEMENT_LIMIT, replaced, "no new process"))]
        }
        Impact::HungDisk => vec![Promise::DISK_LISTED.with(evidence.listed(outages::HUNG_DISK_CHECK))],
        Impact::BlockedForwarding => {
            let outcome = match requests_work(REPORT_LIMIT) {
                Outcome::Kept => Outcome::Kept,
                _ => evidence.listed(outages::FORWARDING_CHECK),
            };
            vec![Promise::FORWARDING_LISTED.with(outcome)]
        }
        Impact::BlockedPodPort => Vec::from_iter(unreachable_pod_replaced(evidence, layout)),
        Impact::Other => Vec::new(),
    }
}

fn short_drop(evidence: &Evidence<'_>, layout: &Layout) -> Vec<Finding> {
    let lasted = evidence.incident.ended - evidence.incident.began;
    let unless_too_long = |outcome| match outcome {
        Outcome::Broken(_) if lasted.as_secs() > SHORT_DROP.as_secs() => {
            Outcome::not_checked(format!("the host was so busy that the drop took {lasted:.1?}"))
        }
        outcome => outcome,
    };

    let pod_stayed = match evidence.movable_starts().first() {
        _ if !layout.hits_movable_pod => Outcome::not_checked("no evictable test pod ran on the node"),
        Some(start) => Outcome::Broken(format!("a replacement pod started on {}", start.value)),
        None => Outcome::Kept,
    };

    vec![
        Promise::DROP_CONNECTIONS.with(unless_too_long(evidence.connections_survived())),
        Promise::DROP_PODS.with(unless_too_long(pod_stayed)),
    ]
}

/// Evaluates the promises for a node that is dead or cut off. Some apply only while the others keep a quorum.
fn lost_node(evidence: &Evidence<'_>, layout: &Layout) -> Vec<Finding> {
    let Incident { impact, node, keeps_quorum, keeps_paths, .. } = evidence.incident;
    if !keeps_paths {
        return vec![Promise::WITHDRAWAL.with(Outcome::not_checked("the node was the only relay"))];
    }

    let limit = if layout.has_sites { WITHDRAWAL_LIMIT_BETWEEN_SITES } else { WITHDRAWAL_LIMIT };
    let withdrawn = evidence.clients_work(limit, |client| client.is_pod_request() && !client.needs(node));
    let mut findings = vec![Promise::WITHDRAWAL.with(withdrawn)];

    if *impact == Impact::NodeDead {
        let has_successor = layout.pool_nodes.iter().any(|other| other != node);
        let taken_over = evidence.clients_work(limit, |client| has_successor && client.target == Target::Pool);

        // If the dead node did not hold the pool address, nothing was taken over, so only a failure is a finding.
        if layout.hits_pool_holder || matches!(taken_over, Outcome::Broken(_)) {
            findings.push(Promise::TAKEOVER.with(taken_over));
        }
        findings.push(Promise::RESET.with(evidence.connections_were_reset(RESET_LIMIT)));
    }
    if !keeps_quorum {
        return findings;
    }

    if layout.hits_movable_pod {
        findings.push(pod_replaced(evidence, Duration::ZERO));
    }
    if layout.hits_replicated_volume {
        let failed_over = evidence.works_elsewhere(FAILOVER_DELAY + POD_START_LIMIT, &Target::Volume);
        findings.push(Promise::VOLUME_FAILOVER.with(failed_over));
    }
    findings
}

/// Requires a new pod on another node. `detection` is the time that Mesh may take to notice the fault.
fn pod_replaced(evidence: &Evidence<'_>, detection: Duration) -> Finding {
    let start = evidence.movable_starts().iter().find(|start| start.value != evidence.incident.node);
    let limit = detection + EVICTION_DELAY + POD_START_LIMIT;
    Promise::POD_REPLACED.with(evidence.happened(limit, start.map(|start| start.sent), "no new pod"))
}

/// An application with one replica is served again only if its pod moves, or if Mesh finds another path to its node.
fn unreachable_pod_replaced(evidence: &Evidence<'_>, layout: &Layout) -> Option<Finding> {
    let Incident { node, keeps_quorum, keeps_paths, .. } = evidence.incident;
    let calls_node = |client: &Client| client.is_pod_request() && client.node != *node && client.needs(node);
    let is_unreachable = matches!(evidence.clients_work(SERVE_LIMIT, calls_node), Outcome::Broken(_));

    let must_move = is_unreachable && layout.hits_movable_pod && *keeps_quorum && *keeps_paths;
    must_move.then(|| pod_replaced(evidence, SERVE_LIMIT))
}

fn control_down(evidence: &Evidence<'_>) -> Vec<Finding> {
    let requests =
        evidence.clients_work(Duration::ZERO, |client| client.is_pod_request() || client.target == Target::Pool);
    vec![Promise::TRAFFIC_CONTINUES.with(evidence::all([requests, evidence.connections_survived()]))]
}
