//! Rejects nodes with NoSchedule or NoExecute taints that the pod does not tolerate.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/>.

use super::{Filter, Rejection};
use crate::place::{Candidate, Cycle};

/// The TaintToleration filter.
pub(super) const FILTER: Filter = Filter { name: "TaintToleration", applies: |_| true, check, explain };

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    cycle.pod.untolerated_taint(on.node).is_none()
}

fn explain(_: &Cycle<'_>, _: &Candidate<'_>) -> Rejection {
    Rejection::unresolvable("node(s) had untolerated taint(s)")
}
