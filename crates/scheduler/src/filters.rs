//! Filter plugins, which reject the nodes that cannot run a pod.
//! Spec: <https://kubernetes.io/docs/reference/scheduling/config/#scheduling-plugins>.

use crate::place::{Candidate, Cycle};

pub(crate) mod affinity;
mod dynamic_resources;
mod node_affinity;
mod node_declared_features;
mod node_name;
mod node_ports;
mod node_unschedulable;
mod node_volume_limits;
pub(crate) mod nominated_pods;
mod resources;
mod taints;
pub(crate) mod topology;
mod volume_binding;
mod volume_restrictions;
mod volume_zone;

/// A filter plugin.
pub(crate) struct Filter {
    /// The upstream plugin's name.
    pub(crate) name: &'static str,
    /// Returns whether the filter applies to this pod. Most filters are skipped for most pods.
    pub(crate) applies: fn(&Cycle<'_>) -> bool,
    /// Returns whether the node passes.
    pub(crate) check: fn(&Cycle<'_>, &Candidate<'_>) -> bool,
    /// Returns why the node fails. Called only for nodes that failed `check`.
    pub(crate) explain: fn(&Cycle<'_>, &Candidate<'_>) -> Rejection,
}

/// Why a filter rejected a node.
pub(crate) struct Rejection {
    pub(crate) reasons: Vec<String>,
    /// Whether the node would still be rejected without any pods, so that preemption cannot help.
    pub(crate) unresolvable: bool,
}

impl Rejection {
    fn resolvable(reason: &str) -> Self {
        Self { reasons: vec![reason.to_owned()], unresolvable: false }
    }

    /// For a filter that passes when it is asked to explain.
    fn unexplained() -> Self {
        Self { reasons: Vec::new(), unresolvable: true }
    }

    fn unresolvable(reason: &str) -> Self {
        Self { unresolvable: true, ..Self::resolvable(reason) }
    }
}

/// All filters, in upstream's order, because only the first rejection is reported.
pub(crate) const FILTERS: &[Filter] = &[
    node_unschedulable::FILTER,
    node_name::FILTER,
    taints::FILTER,
    node_affinity::FILTER,
    node_ports::FILTER,
    resources::FILTER,
    volume_restrictions::FILTER,
    node_volume_limits::FILTER,
    volume_binding::FILTER,
    volume_zone::FILTER,
    topology::FILTER,
    affinity::FILTER,
    dynamic_resources::FILTER,
    node_declared_features::FILTER,
    nominated_pods::FILTER,
];
