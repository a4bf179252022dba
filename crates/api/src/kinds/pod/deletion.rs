//! The grace period of pod deletion.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#pod-termination>.

use api_json::Value;

use super::super::read::text;
use super::is_terminal;

/// Returns the grace period in seconds, given the requested one. It is 0 for a pod that is unscheduled or has
/// terminated.
#[must_use]
pub fn grace(pod: &Value, requested: Option<i64>) -> i64 {
    if text(pod, "/spec/nodeName").is_empty() || is_terminal(pod) {
        return 0;
    }

    let of_spec = || pod.pointer("/spec/terminationGracePeriodSeconds").and_then(Value::as_i64);
    match requested.or_else(of_spec).unwrap_or(0) {
        // 0 would mean immediate deletion, so a negative value becomes the shortest graceful period.
        ..0 => 1,
        seconds => seconds,
    }
}
