//! Rejects nodes on which a requested host port is in use.
//! Spec: `hostPort` in <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#ports>.

use super::{Filter, Refusal};
use crate::{
    place::{Candidate, Cycle},
    pod::HostPort,
};

/// The NodePorts filter.
pub(super) const FILTER: Filter = Filter { name: "NodePorts", concerns, check, explain };

fn concerns(cycle: &Cycle<'_>) -> bool {
    !cycle.pod.ports.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    let is_taken = |port: &HostPort| {
        let kept = on.state.kept_from(cycle.pod).flat_map(|other| &other.ports);
        on.state.ports.keys().chain(kept).any(|other| port.clashes(other))
    };
    !cycle.pod.ports.iter().any(is_taken)
}

fn explain(_: &Cycle<'_>, _: &Candidate<'_>) -> Refusal {
    Refusal::passing("node(s) didn't have free ports for the requested pod ports")
}
