//! Tables of updates and their priorities.

use api::kinds::namespace::NAMESPACE;
use api::kinds::stateful_set::STATEFUL_SET;
use api_json::json;

use super::Priority::{Deferrable, Immediate, Prompt};
use super::*;
use crate::world::{World, dying};

/// Returns the priority of replacing one top-level field of a stored object.
fn priority(world: World, kind: &Kind, stored: Value, field: &str, value: Value) -> Priority {
    let world = world.with(kind, "ns", "x", stored);
    let mut object = Value::clone(&world.object(kind, "ns", "x"));
    object[field] = value;

    let part = if field == "status" { "status" } else { "" };
    Priority::of(&world, &Action::Update { kind: kind.clone(), part, object })
}

/// Returns the priority of changing some fields of the status.
fn status_priority(kind: &Kind, stored: &Value, changes: &Value) -> Priority {
    let mut status = stored["status"].clone();
    api::patch::merge_parsed(&mut status, changes);

    priority(World::default(), kind, stored.clone(), "status", status)
}

#[test]
fn deployment_milestones_are_prompt() {
    let condition =
        |reason, message| json!([{ "type": "Progressing", "status": "True", "reason": reason, "message": message }]);
    let stored = json!({
        "spec": { "replicas": 3 },
        "status": {
            "observedGeneration": 1, "replicas": 4, "updatedReplicas": 2, "availableReplicas": 3,
            "conditions": condition("ReplicaSetUpdated", "a"),
        },
    });

    for (changes, expected) in [
        (json!({ "updatedReplicas": 3, "terminatingReplicas": 1 }), Deferrable),
        (json!({ "conditions": condition("ReplicaSetUpdated", "b") }), Deferrable),
        (json!({ "conditions": condition("ProgressDeadlineExceeded", "a") }), Prompt),
        (json!({ "observedGeneration": 2 }), Prompt),
        (json!({ "replicas": 3, "updatedReplicas": 3 }), Prompt),
    ] {
        assert_eq!(status_priority(&DEPLOYMENT, &stored, &changes), expected, "{changes}");
    }
}

#[test]
fn replica_set_changes_that_advance_a_rollout_are_prompt() {
    for (desired, changes, expected) in [
        (3, json!({ "replicas": 3, "observedGeneration": 2 }), Deferrable),
        (3, json!({ "terminatingReplicas": 1 }), Deferrable),
        (3, json!({ "availableReplicas": 1 }), Prompt),
        (3, json!({ "conditions": [{ "type": "ReplicaFailure", "status": "True" }] }), Prompt),
        (0, json!({ "replicas": 0, "terminatingReplicas": 0 }), Prompt),
    ] {
        let stored = json!({ "spec": { "replicas": desired }, "status": { "replicas": 2 } });
        assert_eq!(status_priority(&REPLICA_SET, &stored, &changes), expected, "{changes}");
    }
}

#[test]
fn only_a_jobs_unfinished_pods_can_wait() {
    let stored = json!({ "status": { "active": 1, "startTime": "2026-01-01T00:00:00Z" } });

    for (changes, expected) in [
        (json!({ "active": 2, "ready": 1, "terminating": 1 }), Deferrable),
        (json!({ "active": null, "succeeded": 1 }), Prompt),
        (json!({ "uncountedTerminatedPods": { "failed": ["u"] } }), Prompt),
    ] {
        assert_eq!(status_priority(&JOB, &stored, &changes), expected, "{changes}");
    }
}

#[test]
fn other_statuses_wait_only_in_a_terminating_namespace() {
    for (namespace, expected) in [(json!({}), Prompt), (dying(&[]), Deferrable)] {
        let world = World::default().with(&NAMESPACE, "", "ns", namespace);
        assert_eq!(priority(world, &STATEFUL_SET, json!({}), "status", json!({ "replicas": 1 })), expected);
    }
}

/// Builds a slice's endpoints. Each has an address and a state: `r` is ready, `s` is serving while it terminates, and
/// `-` is neither.
fn endpoints(states: &str) -> Value {
    let endpoint = |text: &str| {
        let (address, state) = text.split_at(1);
        json!({ "addresses": [address], "conditions": { "ready": state == "r", "serving": state != "-" } })
    };

    states.split_whitespace().map(endpoint).collect()
}

#[test]
fn traffic_stops_at_once_and_starts_promptly() {
    for (old, new, expected) in [
        ("ar", "ar b-", Deferrable),
        ("a- br", "br", Deferrable),
        ("a- br", "ar br", Prompt),
        ("", "ar", Prompt),
        ("ar br", "as br", Immediate),
        ("as", "a-", Immediate),
        ("ar", "br cr", Immediate),
    ] {
        let stored = json!({ "endpoints": endpoints(old) });
        let found = priority(World::default(), &ENDPOINT_SLICE, stored, "endpoints", endpoints(new));
        assert_eq!(found, expected, "{old} to {new}");
    }

    let stored = json!({ "endpoints": endpoints("ar"), "ports": [{ "port": 80 }] });
    assert_eq!(priority(World::default(), &ENDPOINT_SLICE, stored, "ports", json!([{ "port": 81 }])), Immediate);
}

#[test]
fn legacy_endpoints_follow_the_same_rule() {
    let a = json!({ "ip": "10.0.0.1" });
    let b = json!({ "ip": "10.0.0.2" });
    let stored = json!({ "subsets": [{ "addresses": [a] }] });

    for (subset, expected) in [
        (json!({ "addresses": [a], "notReadyAddresses": [b] }), Deferrable),
        (json!({ "addresses": [a, b] }), Prompt),
        (json!({ "notReadyAddresses": [a] }), Immediate),
        (json!({ "addresses": [a], "ports": [{ "port": 81 }] }), Immediate),
    ] {
        let found = priority(World::default(), &ENDPOINTS, stored.clone(), "subsets", json!([subset]));
        assert_eq!(found, expected, "{subset}");
    }
}
