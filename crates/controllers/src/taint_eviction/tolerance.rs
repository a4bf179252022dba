//! Computes how long a pod tolerates a node's taints.

use api::kinds::read::{items, text};
use api::meta;
use api_json::Value;
use jiff::{SignedDuration, Timestamp};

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
    pub(crate) fn of(pod: &Value, taints: &[&Value]) -> Self {
        let deadlines = taints.iter().filter_map(|taint| match wait(pod, taint) {
            None => Some(Timestamp::MIN),
            Some(None) => None,
            Some(Some(wait)) => Some(added(taint).checked_add(wait).unwrap_or(Timestamp::MAX)),
        });
        deadlines.min().map_or(Self::Forever, Self::Until)
    }

    /// Returns the shortest toleration, or `None` if all are unlimited or a taint is not tolerated.
    pub(crate) fn wait(pod: &Value, taints: &[&Value]) -> Option<SignedDuration> {
        let waits: Option<Vec<_>> = taints.iter().map(|taint| wait(pod, taint)).collect();
        waits?.into_iter().flatten().min()
    }
}

/// Returns how long one taint is tolerated: `None` if not at all, `Some(None)` if without limit.
fn wait(pod: &Value, taint: &Value) -> Option<Option<SignedDuration>> {
    let covering = items(pod, "/spec/tolerations").iter().filter(|toleration| covers(toleration, taint));
    let seconds: Vec<Option<i64>> = covering.map(|toleration| toleration["tolerationSeconds"].as_i64()).collect();
    if seconds.is_empty() {
        return None;
    }
    Some(seconds.into_iter().flatten().min().map(|seconds| SignedDuration::from_secs(seconds.max(0))))
}

fn added(taint: &Value) -> Timestamp {
    meta::parse_time(text(taint, "/timeAdded")).unwrap_or(Timestamp::MIN)
}

/// Returns whether a toleration matches a taint. An empty key or effect matches all.
fn covers(toleration: &Value, taint: &Value) -> bool {
    let empty_or_same = |field: &str| ["", text(taint, field)].contains(&text(toleration, field));
    let value = match text(toleration, "/operator") {
        "Exists" => true,
        "" | "Equal" => text(toleration, "/value") == text(taint, "/value"),
        _ => false,
    };
    empty_or_same("/effect") && empty_or_same("/key") && value
}
