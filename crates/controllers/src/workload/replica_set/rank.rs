//! The order in which excess pods are deleted.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/replicaset/#scaling-a-replicaset>.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use api::meta;
use api_views::{ContainerStatus, Pod};
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::workload::{is_bound, ready_since};

/// The annotation that holds a pod's deletion cost.
const COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// A pod's sort key. Fields are compared in order, and smaller ranks are deleted first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank<'a> {
    bound: bool,
    phase: Phase,
    ready: bool,
    cost: i32,
    /// The number of related pods on the same node.
    colocated: Reverse<usize>,
    ready_for: Magnitude,
    restarts: Reverse<i64>,
    age: Magnitude,
    /// An effectively random tie-breaker.
    uid: &'a str,
}

/// Pod phases, in deletion order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Pending,
    Unknown,
    Running,
}

/// A duration in seconds on a log2 scale. Shorter ones are deleted first, and similar ones compare equal.
type Magnitude = Option<u32>;

/// Sorts pods in deletion order. `related` is used to count the pods per node.
pub(crate) fn ranked<'a>(pods: &[&'a Pod], related: &[Pod], now: Timestamp) -> Vec<&'a Pod> {
    let mut per_node: BTreeMap<&str, usize> = BTreeMap::new();
    for pod in related {
        *per_node.entry(pod.spec().node_name()).or_default() += 1;
    }

    let mut ranked = pods.to_vec();
    let colocated = |pod: &Pod| per_node.get(pod.spec().node_name()).copied().unwrap_or_default();
    ranked.sort_by(|left, right| rank(left, colocated(left), now).cmp(&rank(right, colocated(right), now)));
    ranked
}

fn rank(pod: &Pod, colocated: usize, now: Timestamp) -> Rank<'_> {
    let phase = match pod.status().phase() {
        "Pending" | "" => Phase::Pending,
        "Unknown" => Phase::Unknown,
        _ => Phase::Running,
    };
    let ready = ready_since(pod);

    Rank {
        bound: is_bound(pod),
        phase,
        ready: ready.is_some(),
        cost: pod.annotation(COST).and_then(|cost| cost.parse().ok()).unwrap_or_default(),
        colocated: Reverse(colocated),
        ready_for: ready.map(|since| magnitude(since, now)),
        restarts: Reverse(restarts(pod)),
        age: meta::parse_time(pod.metadata().creation_timestamp()).map(|since| magnitude(since, now)),
        uid: pod.uid(),
    }
}

fn magnitude(since: Timestamp, now: Timestamp) -> u32 {
    let seconds = now.duration_since(since).as_secs().max(0);
    seconds.checked_ilog2().map_or(0, |log| log + 1)
}

fn restarts(pod: &Pod) -> i64 {
    pod.status().container_statuses().iter().map(ContainerStatus::restart_count).max().unwrap_or_default()
}
