//! Tests moving pods with the claim `data` from node `a` to node `b`.

use api::kinds::persistent_volume_claim::BIND_COMPLETED;
use api::kinds::storage_class::LOCAL_HOLD;

use super::*;
use crate::tests::{cluster, on, pod, requests, zone};

const HOST: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";

/// Returns nodes `a` and `b` in one zone, a tainted node `c`, and the claims `data` and `other` with volumes on `a`.
fn snapshot(pods: &[Pod]) -> ClusterSnapshot {
    let tainted = json!({ "spec": { "taints": [{ "key": "gpu", "effect": "NoSchedule" }] } });
    let mut snapshot = cluster(&[zone("1"), zone("1"), tainted]);

    for (name, annotations) in [("data", json!({ (LOCAL_HOLD): "moving" })), ("other", json!({}))] {
        let terms = json!([{ "matchExpressions": [{ "key": HOST, "operator": "In", "values": ["a"] }] }]);
        let volume = json!({
            "metadata": { "name": name, "annotations": annotations },
            "spec": { "nodeAffinity": { "required": { "nodeSelectorTerms": terms } } },
        });
        let claim = json!({
            "metadata": { "name": name, "namespace": "n", "annotations": { (BIND_COMPLETED): "yes" } },
            "spec": { "volumeName": name, "accessModes": ["ReadWriteOncePod"] },
        });
        snapshot.storage.set_volume(name, Some(volume));
        snapshot.storage.set_claim(&format!("n/{name}"), Some(claim));
    }

    for pod in pods {
        snapshot.set_pod(pod.clone());
    }
    snapshot
}

fn relocation(pods: &[Pod]) -> Relocation {
    Relocation::new(pods.to_vec(), &BTreeSet::from(["n/data".to_owned()]))
}

fn at(node: &str, name: &str, spec: &Value) -> Pod {
    let mut pod = pod(name, &on(node, spec.clone()));
    pod.controller = "set".into();
    pod
}

fn affinity(kind: &str, key: &str) -> Value {
    let term = json!({ "labelSelector": { "matchLabels": { "app": "x" } }, "topologyKey": key });
    json!({ "affinity": { (kind): { "requiredDuringSchedulingIgnoredDuringExecution": [term] } } })
}

/// `expected` is a part of the reason, or `fits`.
#[track_caller]
fn check(moving: &[Pod], others: &[Pod], node: &str, expected: &str) {
    let mut snapshot = snapshot(&[moving, others].concat());
    let pods_by_node = |snapshot: &ClusterSnapshot| {
        ["a", "b", "c", "gone"].map(|node| snapshot.state(node).map(|state| Vec::from_iter(state.pods.keys().cloned())))
    };
    let before = pods_by_node(&snapshot);

    let result = relocation(moving).check(node, &mut snapshot);
    let outcome = result.map_or_else(|error| error.to_string(), |()| "fits".into());
    assert!(outcome.contains(expected), "expected {expected:?}, got {outcome:?}");
    assert_eq!(pods_by_node(&snapshot), before);
}

#[test]
fn filters_apply_to_running_pending_and_terminating_pods() {
    let claim = |name: &str| json!({ "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": name } }] });
    let port = json!({ "containers": [{ "ports": [{ "hostPort": 80 }] }] });
    let spread = json!({ "topologySpreadConstraints": [{
        "maxSkew": 1, "topologyKey": HOST, "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": { "matchLabels": { "app": "x" } },
    }] });

    for (spec, neighbour, node, expected) in [
        (requests("1", "1Gi"), Some(requests("1", "1Gi")), "b", "fits"),
        (requests("2", "1Gi"), Some(requests("1", "1Gi")), "b", "cannot run pod db: Insufficient cpu"),
        (port.clone(), Some(port), "b", "free ports"),
        (json!({}), None, "c", "untolerated taint"),
        (json!({ "nodeSelector": { (HOST): "a" } }), None, "b", "node affinity/selector"),
        (affinity("podAntiAffinity", ZONE), None, "b", "fits"),
        (affinity("podAntiAffinity", HOST), Some(json!({})), "b", "pod anti-affinity"),
        (json!({}), Some(affinity("podAntiAffinity", HOST)), "b", "existing pods anti-affinity"),
        (affinity("podAffinity", HOST), None, "b", "fits"),
        (spread.clone(), None, "b", "fits"),
        (spread, Some(json!({})), "b", "topology spread"),
        (claim("data"), None, "b", "fits"),
        (claim("other"), None, "b", "PersistentVolume's node affinity"),
        (json!({ "volumes": [{ "name": "v", "ephemeral": {} }] }), None, "b", "fits"),
    ] {
        let others = Vec::from_iter(neighbour.map(|spec| at(node, "neighbour", &spec)));
        for (from, deleting) in [("a", false), ("a", true), ("", false), ("gone", true)] {
            check(&[Pod { deleting, ..at(from, "db", &spec) }], &others, node, expected);
        }
    }
}

#[test]
fn pods_must_fit_together() {
    let large = requests("2", "1Gi");
    let terminating = Pod { deleting: true, ..at("a", "old", &large) };
    let follower = Pod { labels: Vec::new(), ..at("a", "follower", &affinity("podAffinity", HOST)) };

    for (moving, expected) in [
        (vec![at("a", "one", &large), at("", "two", &large)], "pod two: Insufficient cpu"),
        (vec![terminating.clone(), at("", "new", &large)], "fits"),
        (vec![terminating, pod("unrelated", &large)], "Insufficient cpu"),
        (vec![follower.clone()], "pod affinity"),
        (vec![follower, at("a", "db", &large)], "fits"),
    ] {
        check(&moving, &[], "b", expected);
    }
}

#[test]
fn preemption_makes_room_only_among_lower_priorities() {
    let large = requests("2", "1Gi");

    for (priority, preempts, fits) in [(1, true, true), (0, true, false), (1, false, false)] {
        let moving = [Pod { priority, preempts, ..at("a", "db", &large) }];
        let mut snapshot = snapshot(&[moving[0].clone(), at("b", "web", &large)]);

        assert_eq!(
            relocation(&moving).check_with_preemption("b", &mut snapshot).is_ok(),
            fits,
            "{priority} {preempts}"
        );
        assert!(relocation(&moving).check("b", &mut snapshot).is_err(), "the victim is back in the snapshot");
    }
}

#[test]
fn pods_in_transit_count_on_their_destination() {
    let pods = ["first", "second"].map(|name| at("a", name, &requests("2", "1Gi")));
    let mut snapshot = snapshot(&pods);
    let [first, second] = pods.map(|pod| relocation(&[pod]));
    second.check("b", &mut snapshot).unwrap();

    first.assume("b", &mut snapshot);
    first.check("b", &mut snapshot).unwrap();
    second.check("b", &mut snapshot).unwrap_err();
}

#[test]
fn devices_are_allocated_again_unless_another_pod_uses_them() {
    for (consumer, device_node, fits) in [("db", "b", true), ("db", "a", false), ("another", "b", false)] {
        let slice = json!({ "metadata": { "name": "s" }, "spec": {
            "driver": "gpu", "nodeName": device_node, "devices": [{ "name": "d" }],
            "pool": { "name": "p", "generation": 1, "resourceSliceCount": 1 },
        } });
        let request = json!({ "deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 1 });
        let on_a = json!([{ "matchExpressions": [{ "key": HOST, "operator": "In", "values": ["a"] }] }]);
        let claim = json!({
            "metadata": { "name": "gpu", "namespace": "n" },
            "spec": { "devices": { "requests": [{ "name": "r", "exactly": request }] } },
            "status": {
                "allocation": { "nodeSelector": { "nodeSelectorTerms": on_a } },
                "reservedFor": [{ "uid": consumer }],
            },
        });

        let pods = [at("a", "db", &json!({ "resourceClaims": [{ "name": "c", "resourceClaimName": "gpu" }] }))];
        let mut snapshot = snapshot(&pods);
        snapshot.devices.set_class("gpu", Some(&json!({ "metadata": { "name": "gpu" }, "spec": {} })));
        snapshot.devices.set_slice("s", Some(&slice));
        snapshot.devices.set_claim("n/gpu", Some(claim.clone()));

        let result = relocation(&pods).check("b", &mut snapshot);
        assert_eq!(result.is_ok(), fits, "{consumer}, {device_node}: {result:?}");
        assert_eq!(snapshot.devices.claim("n/gpu"), Some(&claim));
    }
}
