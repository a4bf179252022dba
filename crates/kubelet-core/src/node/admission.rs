//! Kubelet admission: the final check of whether a pod bound to this node can run here.
//!
//! Reasons and messages match upstream. Topology, devices and scheduler-specific constraints are not checked.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use api::kinds::read;
use api::meta;
use api::quantity::Quantity;
use api::selector::{Operator, Requirement};
use api_json::{Value, json};

use crate::eviction::{self, is_critical};
use crate::model::{Container, Pod};
use crate::pod_history::PodFailure;
use crate::resources::{Qos, qos, total};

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

/// Maps a rejection reason to the static string used in Events.
#[must_use]
pub fn reason(reason: &str) -> &'static str {
    REASONS.into_iter().find(|known| *known == reason).unwrap_or("UnexpectedAdmissionError")
}

/// Checks whether a pod can run on the node alongside `others`.
///
/// # Errors
/// Returns the `status.reason` and `status.message` of the rejected pod.
pub fn admit(pod: &Pod, others: &[Arc<Pod>], node: &Value) -> Result<(), PodFailure> {
    if let Some(failure) = pressure(pod, node) {
        return Err(failure);
    }
    if !matches!(read::text(&pod.spec.os, "/name"), "" | "linux") {
        let why = "Failed to admit pod as the OS field doesn't match node OS";
        return Err(rejection("PodOSNotSupported", why.to_owned()));
    }
    if let Some(lack) = insufficient_resource(pod, others, node) {
        return Err(rejection(&format!("OutOf{}", lack.name), lack.to_string()));
    }
    let predicate = |name: &str, why: &str| Err(rejection(name, format!("Predicate {name} failed: {why}")));
    if !matches_node(pod, node) {
        return predicate("NodeAffinity", "node(s) didn't match Pod's node affinity/selector");
    }
    if !pod.spec.node_name.is_empty() && pod.spec.node_name != meta::name(node) {
        return predicate("NodeName", "node(s) didn't match the requested node name");
    }
    if others
        .iter()
        .any(|other| ports(other).any(|taken| ports(pod).any(|pod_needs| ports_conflict(&taken, &pod_needs))))
    {
        return predicate("NodePorts", "node(s) didn't have free ports for the requested pod ports");
    }
    if read::items(node, "/spec/taints").iter().any(|taint| is_untolerated(taint, pod)) {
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
fn pressure(pod: &Pod, node: &Value) -> Option<PodFailure> {
    const MEMORY: &str = "MemoryPressure";
    let conditions = read::items(node, "/status/conditions");
    let holds = |kind: &str| conditions.iter().any(|one| one["type"] == kind && one["status"] == "True");
    let active: Vec<&str> = [MEMORY, "DiskPressure", "PIDPressure"].into_iter().filter(|kind| holds(kind)).collect();
    if active.is_empty() || is_critical(pod) {
        return None;
    }
    let taint = json!({ "key": "node.kubernetes.io/memory-pressure", "effect": "NoSchedule" });
    let is_tolerated = || qos(pod) != Qos::BestEffort || pod.spec.tolerations.iter().any(|one| tolerates(one, &taint));
    let message = format!("The node had condition: [{}]. ", active.join(" "));
    (active != [MEMORY] || !is_tolerated()).then(|| rejection(eviction::REASON, message))
}

/// Returns a pod's requests including overhead, in billionths of a unit. Resources from a ResourceClaim are left out.
fn requests(pod: &Pod) -> BTreeMap<String, i128> {
    let from_node = total::requests(pod).into_iter().filter(|(name, _)| !pod.has_claim_for(name));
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
pub(crate) fn insufficient_resource(pod: &Pod, others: &[Arc<Pod>], node: &Value) -> Option<InsufficientResource> {
    let allocatable = |name: &str| {
        let amount = node.pointer("/status/allocatable").and_then(|list| list.get(name));
        amount.and_then(|amount| Quantity::from_json(amount).ok()).map_or(0, |amount| amount.nanos())
    };
    const ONE: i128 = 1_000_000_000;
    let lacks = |name: &str, requested: i128, used: i128, capacity: i128| {
        let unit = if name == "cpu" { ONE / 1_000 } else { ONE };
        let name = name.to_owned();
        Some(InsufficientResource { name, requested: requested / unit, used: used / unit, capacity: capacity / unit })
    };
    let count = i128::try_from(others.len()).unwrap_or(i128::MAX / ONE) * ONE;
    if count + ONE > allocatable("pods") {
        return lacks("pods", ONE, count, allocatable("pods"));
    }
    let used: Vec<BTreeMap<String, i128>> = others.iter().map(|other| requests(other)).collect();
    let pod_needs = requests(pod);
    // Check the standard resources first, in upstream's order.
    let mut names: Vec<&String> = pod_needs.keys().collect();
    names.sort_by_key(|name| {
        ["cpu", "memory", "ephemeral-storage"].iter().position(|usual| usual == name).unwrap_or(usize::MAX)
    });
    // Extended resources that the node does not advertise (`example.com/gpu`) are left to the scheduler.
    let known = |name: &str| {
        !name.contains('/') || node.pointer("/status/allocatable").is_some_and(|all| all.get(name).is_some())
    };
    for name in names.into_iter().filter(|name| pod_needs[*name] > 0 && known(name)) {
        let used: i128 = used.iter().filter_map(|one| one.get(name)).sum();
        if used + pod_needs[name] > allocatable(name) {
            return lacks(name, pod_needs[name], used, allocatable(name));
        }
    }
    None
}

/// Returns the pod's host ports as (port, protocol, address).
fn ports(pod: &Pod) -> impl Iterator<Item = (u16, String, String)> + use<'_> {
    let sidecars = pod.spec.init_containers.iter().filter(|one| one.is_sidecar());
    let all = pod.spec.containers.iter().chain(sidecars).flat_map(|one: &Container| &one.ports);
    let host = pod.spec.host_network;
    all.filter_map(move |port| {
        let number = if port.host_port > 0 { port.host_port } else { port.container_port };
        let protocol = if port.protocol.is_empty() { "TCP" } else { &port.protocol };
        let address = if port.host_ip.is_empty() { "0.0.0.0" } else { &port.host_ip };
        (host || port.host_port > 0).then(|| (number, protocol.to_owned(), address.to_owned()))
    })
}

fn ports_conflict(a: &(u16, String, String), b: &(u16, String, String)) -> bool {
    let any = |address: &str| address == "0.0.0.0" || address == "::";
    (a.0, &a.1) == (b.0, &b.1) && (a.2 == b.2 || any(&a.2) || any(&b.2))
}

/// Returns whether the node matches `nodeSelector` and the required node affinity.
fn matches_node(pod: &Pod, node: &Value) -> bool {
    let labels: Vec<(&str, &str)> = meta::labels(node).collect();
    let has = |(key, value): (&String, &String)| labels.contains(&(key.as_str(), value.as_str()));
    if !pod.spec.node_selector.iter().all(has) {
        return false;
    }
    let required = "/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution";
    if pod.spec.affinity.pointer(required).is_none() {
        return true;
    }
    let fields = [("metadata.name", meta::name(node))];
    read::items(&pod.spec.affinity, &format!("{required}/nodeSelectorTerms")).iter().any(|term| {
        let (expressions, of_fields) = (read::items(term, "/matchExpressions"), read::items(term, "/matchFields"));
        // An empty term matches nothing.
        !(expressions.is_empty() && of_fields.is_empty())
            && expressions.iter().all(|one| holds(one, &labels))
            && of_fields.iter().all(|one| holds(one, &fields))
    })
}

fn holds(requirement: &Value, labels: &[(&str, &str)]) -> bool {
    let key = read::text(requirement, "/key");
    let value = labels.iter().find(|(one, _)| *one == key).map(|(_, value)| *value);
    let values: Vec<String> = read::items(requirement, "/values").iter().map(read::plain).collect();
    let operator = match read::text(requirement, "/operator") {
        "In" => Operator::In,
        "NotIn" => Operator::NotIn,
        "Exists" => Operator::Exists,
        "DoesNotExist" => Operator::DoesNotExist,
        "Gt" => Operator::GreaterThan,
        "Lt" => Operator::LessThan,
        _ => return false,
    };
    Requirement::new(key, operator, values).is_ok_and(|requirement| requirement.holds(value))
}

/// Returns whether `taint` is a `NoExecute` taint that the pod does not tolerate.
fn is_untolerated(taint: &Value, pod: &Pod) -> bool {
    read::text(taint, "/effect") == "NoExecute" && !pod.spec.tolerations.iter().any(|one| tolerates(one, taint))
}

fn tolerates(toleration: &Value, taint: &Value) -> bool {
    let (of, is) = (|field: &str| read::text(toleration, field), |field: &str| read::text(taint, field));
    let key = of("/key").is_empty() && of("/operator") == "Exists" || of("/key") == is("/key");
    let effect = of("/effect").is_empty() || of("/effect") == is("/effect");
    let number = |text: &str| text.parse::<i64>().ok();
    let value = match of("/operator") {
        "Exists" => true,
        "" | "Equal" => of("/value") == is("/value"),
        "Gt" => number(is("/value")).zip(number(of("/value"))).is_some_and(|(taint, bound)| taint > bound),
        "Lt" => number(is("/value")).zip(number(of("/value"))).is_some_and(|(taint, bound)| taint < bound),
        _ => false,
    };
    key && effect && value
}
