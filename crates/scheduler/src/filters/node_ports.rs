//! Rejects nodes on which a requested host port is in use.
//! Spec: `hostPort` in <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#ports>.

use super::{Filter, Rejection};
use crate::place::{Candidate, Cycle};
use crate::pod::HostPort;

/// The NodePorts filter.
pub(super) const FILTER: Filter = Filter { name: "NodePorts", applies, check, explain };

fn applies(cycle: &Cycle<'_>) -> bool {
    !cycle.pod.ports.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    let is_taken = |port: &HostPort| {
        let nominated = on.state.nominated_ahead(cycle.pod).flat_map(|other| &other.ports);
        on.state.ports.keys().chain(nominated).any(|other| port.clashes(other))
    };
    !cycle.pod.ports.iter().any(is_taken)
}

fn explain(_: &Cycle<'_>, _: &Candidate<'_>) -> Rejection {
    Rejection::resolvable("node(s) didn't have free ports for the requested pod ports")
}
