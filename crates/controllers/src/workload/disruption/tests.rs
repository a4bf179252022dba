//! Tests of PodDisruptionBudget status, evictions and failures.

use api::kinds::Kind;
use api::kinds::deployment::DEPLOYMENT;
use api::kinds::replica_set::REPLICA_SET;
use api::kinds::stateful_set::STATEFUL_SET;

use super::*;
use crate::world::World;

/// Returns a world with a three-replica Deployment, its ReplicaSet and a budget for its pods.
fn world(spec: Value, status: Value) -> World {
    let mut budget = json!({ "metadata": { "generation": 2 }, "spec": spec, "status": status });
    budget["spec"]["selector"] = json!({ "matchLabels": { "app": "a" } });
    let owner = |kind: &str, name: &str| json!([{ "apiVersion": "apps/v1", "kind": kind, "name": name, "uid": format!("u-{name}"), "controller": true }]);
    World::default()
        .with(&POD_DISRUPTION_BUDGET, "n", "b", budget)
        .with(&DEPLOYMENT, "n", "d", json!({ "spec": { "replicas": 3 } }))
        .with(
            &REPLICA_SET,
            "n",
            "s",
            json!({ "metadata": { "ownerReferences": owner("Deployment", "d") }, "spec": { "replicas": 2 } }),
        )
}

fn pod(ready: &str, owner: &str) -> Value {
    let reference = json!({ "apiVersion": "apps/v1", "kind": owner, "name": "s", "uid": "u-s", "controller": true });
    json!({
        "metadata": { "labels": { "app": "a" }, "ownerReferences": if owner.is_empty() { json!([]) } else { json!([reference]) } },
        "status": { "phase": "Running", "conditions": [{ "type": "Ready", "status": ready }] },
    })
}

fn three(world: World) -> World {
    let world = world.with(&POD, "n", "p", pod("True", "ReplicaSet")).with(&POD, "n", "q", pod("True", "ReplicaSet"));
    world.with(&POD, "n", "r", pod("True", "ReplicaSet"))
}

fn status(world: &World) -> Option<Value> {
    let plan = world.plan(&CONTROLLER, &Key::new("n", "b"));
    plan.actions.into_iter().find_map(|action| match action {
        Action::Update { part: "status", object, .. } => Some(object["status"].clone()),
        _ => None,
    })
}

/// Checks `currentHealthy`, `desiredHealthy`, `expectedPods` and `disruptionsAllowed`.
fn check(world: &World, expect: [i64; 4]) {
    let status = status(world).expect("a status is written");
    let fields = ["currentHealthy", "desiredHealthy", "expectedPods", "disruptionsAllowed"];
    assert_eq!(fields.map(|field| status[field].as_i64().expect("a count")), expect, "{status}");
    assert_eq!(status["observedGeneration"], 2);
    let reason = if expect[3] > 0 { "SufficientPods" } else { "InsufficientPods" };
    assert_eq!(status["conditions"][0]["reason"], reason);
}

#[test]
fn supports_absolute_and_percentage_bounds() {
    let with = |spec: Value| three(world(spec, json!({})));
    check(&with(json!({ "minAvailable": 2 })), [3, 2, 3, 1]);
    check(&with(json!({ "minAvailable": 5 })), [3, 5, 3, 0]);
    check(&with(json!({ "minAvailable": "50%" })), [3, 2, 3, 1]);
    check(&with(json!({ "maxUnavailable": 1 })), [3, 2, 3, 1]);
    check(&with(json!({ "maxUnavailable": "34%" })), [3, 1, 3, 2]);
    check(&with(json!({ "maxUnavailable": 9 })), [3, 0, 3, 3]);
    check(&with(json!({})), [3, 0, 0, 0]);
    let named = world(json!({ "maxUnavailable": 1 }), json!({}))
        .with(&STATEFUL_SET, "n", "s", json!({ "spec": { "replicas": 5 } }))
        .with(&POD, "n", "s-0", pod("True", "StatefulSet"));
    check(&named, [1, 4, 5, 0]);
    check(&world(json!({ "maxUnavailable": 1 }), json!({})), [0, 0, 0, 0]);
}

#[test]
fn excludes_unready_and_disrupted_pods() {
    let spec = || json!({ "minAvailable": 1 });
    check(&three(world(spec(), json!({}))).with(&POD, "n", "p", pod("False", "ReplicaSet")), [2, 1, 3, 1]);
    let mut dying = pod("True", "ReplicaSet");
    dying["metadata"]["deletionTimestamp"] = "1970-01-01T00:00:00Z".into();
    check(&three(world(spec(), json!({}))).with(&POD, "n", "p", dying), [2, 1, 3, 1]);
    let evicted = json!({ "disruptedPods": { "p": "1970-01-01T00:00:00Z", "gone": "1970-01-01T00:00:00Z" } });
    let evicted = three(world(spec(), evicted));
    check(&evicted, [2, 1, 3, 1]);
    assert_eq!(status(&evicted).expect("one")["disruptedPods"], json!({ "p": "1970-01-01T00:00:00Z" }));
    assert_eq!(evicted.plan(&CONTROLLER, &Key::new("n", "b")).wake_at, Timestamp::from_second(120).ok());
    let late = evicted.at(120);
    check(&late, [3, 1, 3, 2]);
    let actions = late.planned(&CONTROLLER, &Key::new("n", "b"));
    assert!(actions.contains(&"event NotDeleted: Pod was expected by PDB n/b to be deleted but it wasn't".to_owned()));
}

#[test]
fn allows_no_disruptions_on_error() {
    let failed = |world: World, why: &str| {
        let status = status(&world).expect("one");
        let condition = &status["conditions"][0];
        let actions = (&status["disruptionsAllowed"], &condition["reason"], &condition["message"]);
        assert_eq!(actions, (&json!(0), &json!("SyncFailed"), &json!(why)));
    };
    let share = || world(json!({ "maxUnavailable": 1 }), json!({}));
    let missing = share().without(&REPLICA_SET, "n", "s").with(&POD, "n", "p", pod("True", "ReplicaSet"));
    failed(missing, "found no controllers for pod \"p\"");
    failed(share().with(&POD, "n", "p", pod("True", "Widget")), "found no controllers for pod \"p\"");
    let alone = share().with(&POD, "n", "p", pod("True", ""));
    check(&alone, [1, 0, 0, 0]);
    assert!(alone.planned(&CONTROLLER, &Key::new("n", "b")).iter().any(|one| one.starts_with("event UnmanagedPods")));
}

#[test]
fn leaves_correct_status_unchanged() {
    let before = three(world(json!({ "minAvailable": 2 }), json!({})));
    let right = status(&before).expect("one");
    assert_eq!(status(&three(world(json!({ "minAvailable": 2 }), right))), None);
}

#[test]
fn clears_stale_disruption_target() {
    let mut pod = pod("True", "ReplicaSet");
    pod["status"]["conditions"] = json!([{
        "type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI",
        "lastTransitionTime": "1970-01-01T00:00:00Z",
    }]);
    let woken = World::keys(&CONTROLLER, &POD, "n", "p", None, Some(pod.clone()));
    assert_eq!(woken, [Key::new("n", "pod/p")]);
    let world = World::default().with(&POD, "n", "p", pod);
    let early = world.plan(&CONTROLLER, &woken[0]);
    assert_eq!((early.actions.len(), early.wake_at), (0, Timestamp::from_second(120).ok()));
    let actions = world.at(120).planned(&CONTROLLER, &woken[0]);
    assert!(actions.len() == 1 && actions[0].contains(r#""status":"False","type":"DisruptionTarget""#), "{actions:?}");
}

#[test]
fn relevant_changes_enqueue_budgets() {
    let world = world(json!({}), json!({}));
    let check = |old: Option<Value>, new: Option<Value>, expect: usize| {
        assert_eq!(world.enqueued(&CONTROLLER, &POD, "n", "p", old, new).len(), expect);
    };
    let of = |ready: &str| Some(pod(ready, "ReplicaSet"));
    check(None, of("True"), 1);
    check(of("True"), None, 1);
    check(of("False"), of("True"), 1);
    check(of("True"), of("True"), 0);
    let mut other = pod("True", "ReplicaSet");
    other["metadata"]["labels"] = json!({ "app": "b" });
    check(None, Some(other.clone()), 0);
    check(Some(other), of("True"), 1);
    let size = |replicas: i64| Some(json!({ "spec": { "replicas": replicas } }));
    assert_eq!(world.enqueued(&CONTROLLER, &DEPLOYMENT, "n", "d", size(1), size(2)).len(), 1);
    assert_eq!(world.enqueued(&CONTROLLER, &DEPLOYMENT, "n", "d", size(2), size(2)).len(), 0);
    assert_eq!(world.enqueued(&CONTROLLER, &STATEFUL_SET, "n", "d", size(1), size(2)).len(), 1);
}

/// Returns the versions of a custom kind. The stored `v1` scales by `.spec.instances`, and `v2` by `.spec.size.nodes`.
fn herd_versions(conversion: &str) -> Vec<Kind> {
    let version = |name: &str, path: &str| {
        json!({
            "name": name, "served": true, "storage": name == "v1",
            "schema": { "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } },
            "subresources": { "scale": { "specReplicasPath": path, "statusReplicasPath": ".status.count" } },
        })
    };
    api::custom::kinds(&json!({
        "spec": {
            "group": "example.com", "scope": "Namespaced", "conversion": { "strategy": conversion },
            "versions": [version("v1", ".spec.instances"), version("v2", ".spec.size.nodes")],
        },
        "status": {
            "acceptedNames": { "plural": "herds", "kind": "Herd" },
            "conditions": [{ "type": "Established", "status": "True" }],
        },
    }))
}

#[test]
fn reads_the_scale_of_a_custom_controller() {
    for (conversion, version, spec, expected) in [
        ("None", "v1", json!({ "instances": 3, "replicas": 9 }), Some(3)),
        ("None", "v2", json!({ "instances": 3, "size": { "nodes": 4 } }), Some(4)),
        ("Webhook", "v2", json!({ "instances": 3 }), Some(3)),
        ("None", "v1", json!({ "replicas": 9 }), None),
    ] {
        let kinds = herd_versions(conversion);
        let mut member = pod("True", "Herd");
        member["metadata"]["ownerReferences"][0]["apiVersion"] = format!("example.com/{version}").into();
        let world = world(json!({ "maxUnavailable": 1 }), json!({}))
            .with_custom_kinds(&kinds)
            .with(&kinds[0], "n", "s", json!({ "spec": spec }))
            .with(&POD, "n", "p", member);

        match expected {
            Some(total) => check(&world, [1, total - 1, total, 0]),
            None => assert_eq!(status(&world).unwrap()["conditions"][0]["reason"], "SyncFailed"),
        }
    }
}

#[test]
fn scaling_a_custom_controller_enqueues_budgets() {
    let kind = &herd_versions("None")[0];
    let world = world(json!({}), json!({}));
    let herd = |instances: i64| Some(json!({ "spec": { "instances": instances } }));

    assert_eq!(world.enqueued(&CONTROLLER, kind, "n", "s", herd(1), herd(2)), [Key::new("n", "b")]);
    assert_eq!(world.enqueued(&CONTROLLER, kind, "n", "s", herd(2), herd(2)), []);
}

#[test]
fn replica_set_counts_itself_once_its_deployment_is_gone() {
    check(&three(world(json!({ "maxUnavailable": 1 }), json!({}))).without(&DEPLOYMENT, "n", "d"), [3, 1, 2, 2]);
}
