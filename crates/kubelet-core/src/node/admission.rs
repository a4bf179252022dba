//! Kubelet admission: the final check of whether a pod bound to this node can run here.
//!
//! Reasons and messages match upstream. Topology, devices and scheduler-specific constraints are not checked.

use std::collections::BTreeMap;
use std::fmt;

use api::kinds::read;
use api::meta;
use api::quantity::Quantity;
use api::selector::{Operator, Requirement};
use api_json::Value;
use api_views::{Node, NodeSelectorRequirement, NodeSelectorTerm, Pod, TaintRef};

use crate::eviction::{self, is_critical};
use crate::pod_history::PodFailure;
use crate::pod_spec::{has_claim_for, is_sidecar};
use crate::resources::{MILLIS_PER_CPU, NANOS_PER_UNIT, Qos, qos, total};

/// The prefix of a rejected pod's status message. The Event omits it.
pub const REJECTED: &str = "Pod was rejected: ";

/// The reasons that admission Events can have: one for each standard resource and one for each check.
const REASONS: [&str; 14] = [
    "Evicted",
    "OutOfcpu",
    "OutOfmemory",
    "OutOfephemeral-storage",
    "OutOfpods",
    "NodeAffinity",
    "NodeName",
    "PodOSNotSupported",
    "NodePorts",
    "TaintToleration",
    "AppArmor",
    "SysctlForbidden",
    "VolumeAttachmentLimitExceeded",
    "NodeShutdown",
];

/// These are checked before other resources, in upstream's order.
const STANDARD_RESOURCES: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

/// Maps a rejection reason to the static string used in Events.
#[must_use]
pub fn reason(reason: &str) -> &'static str {
    REASONS.into_iter().find(|candidate| *candidate == reason).unwrap_or("UnexpectedAdmissionError")
}

/// Checks whether a pod can run on the node alongside `others`.
///
/// # Errors
/// Returns the `status.reason` and `status.message` of the rejected pod.
pub fn admit(pod: &Pod, others: &[Pod], node: &Node) -> Result<(), PodFailure> {
    if let Some(failure) = pressure(pod, node) {
        return Err(failure);
    }
    if !matches!(pod.spec().os().name(), "" | "linux") {
        let message = "Failed to admit pod as the OS field doesn't match node OS";
        return Err(rejection("PodOSNotSupported", message.to_owned()));
    }

    // A Node that was just created again, as after a restore, has pods before it has a status.
    let knows_capacity = node.status().allocatable().contains_key("pods");
    if knows_capacity && let Some(shortage) = insufficient_resource(pod, others, node) {
        return Err(rejection(&format!("OutOf{}", shortage.name), shortage.to_string()));
    }

    let predicate = |name: &str, message: &str| Err(rejection(name, format!("Predicate {name} failed: {message}")));
    if !matches_node(pod, node) {
        return predicate("NodeAffinity", "node(s) didn't match Pod's node affinity/selector");
    }
    if !pod.spec().node_name().is_empty() && pod.spec().node_name() != node.metadata().name() {
        return predicate("NodeName", "node(s) didn't match the requested node name");
    }
    if others.iter().any(|other| have_port_conflict(pod, other)) {
        return predicate("NodePorts", "node(s) didn't have free ports for the requested pod ports");
    }
    if node.spec().taints().iter().any(|taint| taint.effect() == "NoExecute" && !is_tolerated(taint.into(), pod)) {
        return predicate("TaintToleration", "node(s) had taints that the pod didn't tolerate");
    }

    Ok(())
}

/// Returns the rejection for a pod that arrives during node shutdown.
#[must_use]
pub fn shutdown_rejection() -> PodFailure {
    rejection("NodeShutdown", "Pod was rejected as the node is shutting down.".to_owned())
}

fn rejection(reason: &str, message: String) -> PodFailure {
    PodFailure { reason: reason.to_owned(), message: format!("{REJECTED}{message}") }
}

/// Rejects non-critical pods under node pressure. Under memory pressure alone, only BestEffort pods without a matching
/// toleration are rejected.
fn pressure(pod: &Pod, node: &Node) -> Option<PodFailure> {
    const MEMORY: &str = "MemoryPressure";

    let conditions = node.status().conditions();
    let holds =
        |kind: &str| conditions.iter().any(|condition| condition.type_() == kind && condition.status() == "True");
    let active: Vec<&str> = [MEMORY, "DiskPressure", "PIDPressure"].into_iter().filter(|kind| holds(kind)).collect();
    if active.is_empty() || is_critical(pod) {
        return None;
    }

    let taint = TaintRef { key: "node.kubernetes.io/memory-pressure", value: "", effect: "NoSchedule" };
    if active == [MEMORY] && (qos(pod) != Qos::BestEffort || is_tolerated(taint, pod)) {
        return None;
    }

    let message = format!("The node had condition: [{}]. ", active.join(" "));
    Some(rejection(eviction::REASON, message))
}

/// Returns a pod's requests including overhead, in billionths of a unit. Resources from a ResourceClaim are left out.
fn requests(pod: &Pod) -> BTreeMap<String, i128> {
    let from_node = total::requests(pod).into_iter().filter(|(name, _)| !has_claim_for(pod, name));
    from_node.map(|(name, amount)| (name, amount.nanos())).collect()
}

/// A resource of which the node has too little for a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InsufficientResource {
    pub(crate) name: String,
    /// CPU is in millicores, everything else in whole units.
    pub(crate) requested: i128,
    pub(crate) used: i128,
    pub(crate) capacity: i128,
}

impl InsufficientResource {
    /// Converts the amounts to the units of upstream's message: millicores for CPU, and otherwise whole units.
    fn from_nanos(name: &str, requested: i128, used: i128, capacity: i128) -> Self {
        let unit = if name == "cpu" { NANOS_PER_UNIT / i128::from(MILLIS_PER_CPU) } else { NANOS_PER_UNIT };
        Self { name: name.to_owned(), requested: requested / unit, used: used / unit, capacity: capacity / unit }
    }
}

impl fmt::Display for InsufficientResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, requested, used, capacity } = self;
        write!(
            f,
            "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
        )
    }
}

/// Returns the first resource that is insufficient for the pod.
pub(crate) fn insufficient_resource(pod: &Pod, others: &[Pod], node: &Node) -> Option<InsufficientResource> {
    let allocatable = node.status().allocatable();
    let capacity = |name: &str| {
        let amount = allocatable.get(name).and_then(|amount| Quantity::from_json(amount).ok());
        amount.map_or(0, |amount| amount.nanos())
    };

    let used_pods = others.len() as i128 * NANOS_PER_UNIT;
    if used_pods + NANOS_PER_UNIT > capacity("pods") {
        return Some(InsufficientResource::from_nanos("pods", NANOS_PER_UNIT, used_pods, capacity("pods")));
    }

    let other_requests: Vec<_> = others.iter().map(requests).collect();
    let mut pod_requests = Vec::from_iter(requests(pod));
    pod_requests
        .sort_by_key(|(name, _)| STANDARD_RESOURCES.iter().position(|standard| standard == name).unwrap_or(usize::MAX));

    for (name, requested) in pod_requests {
        // Extended resources that the node does not advertise (`example.com/gpu`) are left to the scheduler.
        let is_unadvertised = name.contains('/') && !allocatable.contains_key(&name);
        if requested <= 0 || is_unadvertised {
            continue;
        }

        let used: i128 = other_requests.iter().filter_map(|requests| requests.get(&name)).sum();
        if used + requested > capacity(&name) {
            return Some(InsufficientResource::from_nanos(&name, requested, used, capacity(&name)));
        }
    }

    None
}

/// A port that a pod occupies on the node.
struct HostPort<'a> {
    number: i64,
    protocol: &'a str,
    address: &'a str,
}

impl HostPort<'_> {
    fn is_wildcard(&self) -> bool {
        matches!(self.address, "" | "0.0.0.0" | "::")
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        let addresses_overlap = self.address == other.address || self.is_wildcard() || other.is_wildcard();
        self.number == other.number && self.protocol == other.protocol && addresses_overlap
    }
}

/// Returns the host ports that a pod's main containers and sidecars occupy. With host networking, that is every port.
fn host_ports(pod: &Pod) -> impl Iterator<Item = HostPort<'_>> {
    let sidecars = pod.spec().init_containers().iter().filter(|container| is_sidecar(container));
    let ports = pod.spec().containers().iter().chain(sidecars).flat_map(|container| container.ports());

    ports.filter(|port| pod.spec().host_network() || port.host_port() > 0).map(|port| HostPort {
        number: if port.host_port() > 0 { port.host_port() } else { port.container_port() },
        protocol: if port.protocol().is_empty() { "TCP" } else { port.protocol() },
        address: port.host_ip(),
    })
}

fn have_port_conflict(pod: &Pod, other: &Pod) -> bool {
    host_ports(other).any(|taken| host_ports(pod).any(|requested| requested.conflicts_with(&taken)))
}

/// Returns whether the node matches `nodeSelector` and the required node affinity.
fn matches_node(pod: &Pod, node: &Node) -> bool {
    let has_label = |key: &str, value: &Value| meta::label(node.as_value(), key) == value.as_str();
    if !pod.spec().node_selector().iter().all(|(key, value)| has_label(key, value)) {
        return false;
    }

    let affinity = pod.spec().affinity().node_affinity();
    let Some(required) = affinity.required_during_scheduling_ignored_during_execution_opt() else { return true };
    required.node_selector_terms().iter().any(|term| matches_term(term, node))
}

fn matches_term(term: &NodeSelectorTerm, node: &Node) -> bool {
    // An empty term matches nothing.
    if term.match_expressions().is_empty() && term.match_fields().is_empty() {
        return false;
    }

    let label = |key: &str| meta::label(node.as_value(), key);
    let field = |key: &str| (key == "metadata.name").then_some(node.metadata().name());
    term.match_expressions().iter().all(|requirement| holds(requirement, label(requirement.key())))
        && term.match_fields().iter().all(|requirement| holds(requirement, field(requirement.key())))
}

/// Evaluates a requirement against the node's value for its key.
fn holds(requirement: &NodeSelectorRequirement, value: Option<&str>) -> bool {
    let operator = match requirement.operator() {
        "In" => Operator::In,
        "NotIn" => Operator::NotIn,
        "Exists" => Operator::Exists,
        "DoesNotExist" => Operator::DoesNotExist,
        "Gt" => Operator::GreaterThan,
        "Lt" => Operator::LessThan,
        _ => return false,
    };

    let values: Vec<String> = requirement.values().iter().map(read::plain).collect();
    Requirement::new(requirement.key(), operator, values).is_ok_and(|requirement| requirement.holds(value))
}

fn is_tolerated(taint: TaintRef<'_>, pod: &Pod) -> bool {
    pod.spec().tolerations().iter().any(|toleration| toleration.tolerates(taint))
}
