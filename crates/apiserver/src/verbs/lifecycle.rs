//! Object deletion. An object is removed immediately, after its finalizers are gone, or after its grace period if the
//! kind has one. A namespace first stops accepting new objects and is removed once it is empty. Removing finalizers,
//! emptying namespaces and stopping containers happen elsewhere.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#pod-termination> and
//! <https://kubernetes.io/docs/reference/kubernetes-api/cluster-resources/namespace-v1/>.

use api::kinds::Kind;
use api::kinds::namespace::NAMESPACE;
use api::meta;
use api_json::{Value, json};
use jiff::{SignedDuration, Timestamp};

/// The grace period used in place of a negative one: minimal, but not an immediate deletion.
const SHORTEST_SECONDS: i64 = 1;

fn is_namespace(kind: &Kind) -> bool {
    kind.plural() == NAMESPACE.plural() && kind.group() == NAMESPACE.group()
}

/// Returns whether finalizers or a grace period block removal. Accepts the stored or the served form.
pub(crate) fn is_removal_blocked(kind: &Kind, object: &Value) -> bool {
    let spec = object.pointer("/spec/finalizers").and_then(Value::as_array);
    meta::finalizers(object).next().is_some()
        || (is_namespace(kind) && spec.is_some_and(|f| !f.is_empty()))
        || (kind.hooks().grace.is_some() && meta::is_being_deleted(object) && grace_period_seconds(object) > 0)
}

/// Starts deletion or shortens the grace period. Returns `true` if the object can be removed now.
pub(crate) fn begin_deletion(kind: &Kind, object: &mut Value, requested: Option<i64>, now: Timestamp) -> bool {
    let requested = requested.map(|seconds| if seconds < 0 { SHORTEST_SECONDS } else { seconds });
    match kind.hooks().grace {
        Some(_) if meta::is_being_deleted(object) => shorten_grace_period(object, requested),
        Some(grace) => mark_with_grace(object, grace(object, requested), now),
        None if !is_removal_blocked(kind, object) => return true,
        None if meta::is_being_deleted(object) => {}
        None => mark_for_finalization(kind, object, now),
    }
    !is_removal_blocked(kind, object)
}

fn grace_period_seconds(object: &Value) -> i64 {
    let seconds = meta::get(object).and_then(|metadata| metadata.get("deletionGracePeriodSeconds"));
    seconds.and_then(Value::as_i64).unwrap_or_default()
}

/// Brings the deletion deadline closer if `requested` is shorter than the current grace period. Otherwise does nothing.
fn shorten_grace_period(object: &mut Value, requested: Option<i64>) {
    let given = grace_period_seconds(object);
    let Some(seconds) = requested.filter(|seconds| *seconds < given) else { return };
    let Some(deadline) = meta::parse_time(meta::deletion_timestamp(object)) else { return };
    set_deadline(object, shifted(deadline, seconds - given), seconds);
}

fn mark_with_grace(object: &mut Value, seconds: i64, now: Timestamp) {
    set_deadline(object, shifted(now, seconds), seconds);
    bump_generation(object);
}

fn set_deadline(object: &mut Value, deadline: Timestamp, seconds: i64) {
    meta::set_deletion_timestamp(object, meta::time(deadline));
    meta::set(object, "deletionGracePeriodSeconds", Some(json!(seconds)));
}

fn shifted(time: Timestamp, seconds: i64) -> Timestamp {
    time.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX)
}

/// Marks an object as being deleted while it waits for its finalizers. As upstream, namespaces and CRDs get neither a
/// grace period nor a new generation.
fn mark_for_finalization(kind: &Kind, object: &mut Value, now: Timestamp) {
    meta::set_deletion_timestamp(object, meta::time(now));
    if is_namespace(kind) {
        object["status"]["phase"] = json!("Terminating");
    } else if kind.hooks().cleanup.is_empty() {
        set_deadline(object, now, 0);
        bump_generation(object);
    }
}

/// Deletion increments the generation of objects that have one.
fn bump_generation(object: &mut Value) {
    let generation = meta::generation(object);
    if generation > 0 {
        meta::set_generation(object, generation + 1);
    }
}

#[cfg(test)]
mod tests {
    use api::kinds::config_map::CONFIG_MAP;
    use api::kinds::pod::POD;

    use super::*;

    const NOW: &str = "2026-01-01T00:00:00Z";

    /// Checks `(deletionTimestamp, deletionGracePeriodSeconds)` after a delete, and whether the object is removed
    /// immediately.
    fn check(kind: &Kind, mut object: Value, requested: Option<i64>, expect: (&str, Option<i64>, bool)) -> Value {
        let original = object.to_string();
        let removed = begin_deletion(kind, &mut object, requested, NOW.parse().expect("a time"));
        let seconds = object["metadata"]["deletionGracePeriodSeconds"].as_i64();
        assert_eq!((meta::deletion_timestamp(&object), seconds, removed), expect, "{original} {requested:?}");
        object
    }

    fn pod(node: &str, phase: &str) -> Value {
        json!({
            "metadata": { "generation": 1 },
            "spec": { "nodeName": node, "terminationGracePeriodSeconds": 30 },
            "status": { "phase": phase },
        })
    }

    #[test]
    fn grace_period_can_only_be_shortened() {
        let dying = check(&POD, pod("n", "Running"), None, ("2026-01-01T00:00:30Z", Some(30), false));
        assert_eq!(meta::generation(&dying), 2);
        let same = check(&POD, dying.clone(), Some(60), ("2026-01-01T00:00:30Z", Some(30), false));
        assert_eq!(same, dying);
        check(&POD, dying.clone(), None, ("2026-01-01T00:00:30Z", Some(30), false));
        check(&POD, dying.clone(), Some(5), ("2026-01-01T00:00:05Z", Some(5), false));
        check(&POD, dying.clone(), Some(-7), ("2026-01-01T00:00:01Z", Some(1), false));
        check(&POD, dying, Some(0), (NOW, Some(0), true));
        check(&POD, pod("n", "Running"), Some(0), (NOW, Some(0), true));
        check(&POD, pod("n", "Running"), Some(10), ("2026-01-01T00:00:10Z", Some(10), false));
    }

    #[test]
    fn pod_that_is_not_running_is_deleted_immediately() {
        check(&POD, pod("", "Pending"), None, (NOW, Some(0), true));
        check(&POD, pod("n", "Succeeded"), Some(60), (NOW, Some(0), true));
        check(&POD, pod("n", "Failed"), None, (NOW, Some(0), true));
    }

    #[test]
    fn finalizers_block_removal_regardless_of_grace() {
        let mut held = pod("n", "Running");
        held["metadata"]["finalizers"] = json!(["example.com/a"]);
        let dying = check(&POD, held, Some(0), (NOW, Some(0), false));
        assert!(is_removal_blocked(&POD, &dying));
        let plain = json!({ "metadata": { "finalizers": ["example.com/a"] } });
        check(&CONFIG_MAP, plain, Some(30), (NOW, Some(0), false));
        check(&CONFIG_MAP, json!({ "metadata": {} }), None, ("", None, true));
    }
}
