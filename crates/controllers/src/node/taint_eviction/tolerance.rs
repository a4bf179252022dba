//! Computes how long a pod tolerates a node's taints.

use api::meta;
use api_views::{Pod, Taint, TaintRef};
use jiff::{SignedDuration, Timestamp};

use super::{NOT_READY, UNREACHABLE};
use crate::View;
use crate::resource_ext::ResourceExt;

/// How long a pod tolerates a set of NoExecute taints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tolerance {
    /// The pod is never evicted.
    Forever,
    /// The pod is evicted at this time, which may be in the past.
    Until(Timestamp),
}

impl Tolerance {
    /// Evaluates a pod against all the taints. A taint without `timeAdded` counts from `now`.
    pub(super) fn of(view: &dyn View, pod: &Pod, taints: &[&Taint], now: Timestamp) -> Self {
        let deadlines = taints.iter().filter_map(|taint| match tolerated(pod, taint) {
            Tolerated::Never => Some(Timestamp::MIN),
            Tolerated::For(wait) => {
                Some(exposed_since(view, pod, taint, now).checked_add(wait).unwrap_or(Timestamp::MAX))
            }
            Tolerated::Forever => None,
        });
        deadlines.min().map_or(Self::Forever, Self::Until)
    }

    /// Returns the shortest toleration, or `None` if all are unlimited or a taint is not tolerated.
    pub(super) fn wait(pod: &Pod, taints: &[&Taint]) -> Option<SignedDuration> {
        let mut shortest = None;
        for taint in taints {
            match tolerated(pod, taint) {
                Tolerated::Never => return None,
                Tolerated::For(wait) => shortest = Some(wait.min(shortest.unwrap_or(wait))),
                Tolerated::Forever => {}
            }
        }
        shortest
    }
}

/// How long a pod tolerates one taint.
enum Tolerated {
    Never,
    For(SignedDuration),
    Forever,
}

fn tolerated(pod: &Pod, taint: &Taint) -> Tolerated {
    let taint = TaintRef::from(taint);

    // As upstream, the first matching toleration decides, even if a later one is shorter or longer.
    let Some(toleration) = pod.spec().tolerations().iter().find(|toleration| toleration.tolerates(taint)) else {
        return Tolerated::Never;
    };

    match toleration.toleration_seconds_opt() {
        Some(seconds) => Tolerated::For(SignedDuration::from_secs(seconds.max(0))),
        None => Tolerated::Forever,
    }
}

/// Returns the time from which a pod's toleration of a taint counts.
fn exposed_since(view: &dyn View, pod: &Pod, taint: &Taint, now: Timestamp) -> Timestamp {
    let stored_time = |text: &str| meta::parse_time(text).map(|at| view.rebase(at));
    let added = stored_time(taint.time_added()).unwrap_or(now);

    // These count from the start of the outage for all pods. Their NoSchedule twins keep new pods away.
    if matches!(taint.key(), NOT_READY | UNREACHABLE) {
        return added;
    }

    // The scheduler ignores `tolerationSeconds`, so it may put a replacement on the same node. As upstream, that pod
    // gets its full toleration. Otherwise, pods would be evicted and replaced in a tight loop.
    let created = stored_time(pod.metadata().creation_timestamp());
    let bound = pod.condition("PodScheduled").and_then(|condition| stored_time(condition.last_transition_time()));
    [created, bound].into_iter().flatten().fold(added, Timestamp::max)
}
