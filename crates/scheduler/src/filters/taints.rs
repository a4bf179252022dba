//! Rejects nodes with NoSchedule or NoExecute taints that the pod does not tolerate.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/>.

use super::{Filter, Refusal};
use crate::place::{Candidate, Cycle};

/// The TaintToleration filter.
pub(super) const FILTER: Filter = Filter { name: "TaintToleration", concerns: |_| true, check, explain };

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    cycle.pod.repelled_by(on.node).is_none()
}

fn explain(_: &Cycle<'_>, _: &Candidate<'_>) -> Refusal {
    Refusal::lasting("node(s) had untolerated taint(s)")
}
