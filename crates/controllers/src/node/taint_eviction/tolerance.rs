//! Computes how long a pod tolerates a node's taints.

use api::kinds::read::text;
use api::meta;
use api_views::{Pod, Taint, Toleration};
use jiff::{SignedDuration, Timestamp};

use crate::View;

/// How long a pod tolerates a set of NoExecute taints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tolerance {
    /// The pod is never evicted.
    Forever,
    /// The pod is evicted at this time, which may be in the past.
    Until(Timestamp),
}

impl Tolerance {
    /// Evaluates a pod against all the taints.
    pub(crate) fn of(view: &dyn View, pod: &Pod, taints: &[&Taint]) -> Self {
        let deadlines = taints.iter().filter_map(|taint| match wait(pod, taint) {
            None => Some(Timestamp::MIN),
            Some(None) => None,
            Some(Some(wait)) => Some(added(view, taint).checked_add(wait).unwrap_or(Timestamp::MAX)),
        });
        deadlines.min().map_or(Self::Forever, Self::Until)
    }

    /// Returns the shortest toleration, or `None` if all are unlimited or a taint is not tolerated.
    pub(crate) fn wait(pod: &Pod, taints: &[&Taint]) -> Option<SignedDuration> {
        let waits: Option<Vec<_>> = taints.iter().map(|taint| wait(pod, taint)).collect();
        waits?.into_iter().flatten().min()
    }
}

/// Returns how long one taint is tolerated: `None` if not at all, `Some(None)` if without limit.
fn wait(pod: &Pod, taint: &Taint) -> Option<Option<SignedDuration>> {
    let covering = pod.spec().tolerations().iter().filter(|toleration| covers(toleration, taint));
    let seconds: Vec<Option<i64>> = covering.map(|toleration| toleration.toleration_seconds_opt()).collect();
    if seconds.is_empty() {
        return None;
    }
    Some(seconds.into_iter().flatten().min().map(|seconds| SignedDuration::from_secs(seconds.max(0))))
}

fn added(view: &dyn View, taint: &Taint) -> Timestamp {
    meta::parse_time(taint.time_added()).map_or(Timestamp::MIN, |at| view.rebase(at))
}

/// Returns whether a toleration matches a taint. An empty key or effect matches all.
fn covers(toleration: &Toleration, taint: &Taint) -> bool {
    let empty_or_same = |field: &str| ["", text(taint, field)].contains(&text(toleration, field));
    let value = match toleration.operator() {
        "Exists" => true,
        "" | "Equal" => toleration.value() == taint.value(),
        _ => false,
    };
    empty_or_same("/effect") && empty_or_same("/key") && value
}
