//! Rejects cordoned nodes, unless the pod tolerates the unschedulable taint.
//! Spec: <https://kubernetes.io/docs/concepts/architecture/nodes/#manual-node-administration>.

use super::{Filter, Rejection};
use crate::node::Taint;
use crate::place::{Candidate, Cycle};

/// The NodeUnschedulable filter.
pub(super) const FILTER: Filter = Filter { name: "NodeUnschedulable", applies: |_| true, check, explain };

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    if !on.node.unschedulable {
        return true;
    }

    let taint =
        Taint { key: "node.kubernetes.io/unschedulable".into(), value: String::new(), effect: "NoSchedule".into() };
    cycle.pod.tolerates(&taint)
}

fn explain(_: &Cycle<'_>, _: &Candidate<'_>) -> Rejection {
    Rejection::unresolvable("node(s) were unschedulable")
}
