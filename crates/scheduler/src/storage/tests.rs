//! Tests of scheduling pods with PVCs.

use api_json::{Value, json};

use super::*;
use crate::tests::merge;
use crate::{ClusterSnapshot, Node, Pod, place};

/// Returns a cluster with nodes `a` and `b`, and delayed-binding classes with and without a provisioner.
fn cluster() -> ClusterSnapshot {
    let mut snapshot = ClusterSnapshot::default();
    for name in ["a", "b"] {
        let labels = json!({ "kubernetes.io/hostname": name });
        let allocatable = json!({ "cpu": "2", "memory": "4Gi", "pods": "10" });
        let node = json!({ "metadata": { "name": name, "labels": labels }, "status": { "allocatable": allocatable } });
        snapshot.set_node(Node::read(&node).unwrap());
    }
    let class = |provisioner: &str, more: Value| {
        let mut class = json!({ "provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer" });
        class["allowedTopologies"] = more;
        class
    };
    let on_b = json!([{ "matchLabelExpressions": [{ "key": "kubernetes.io/hostname", "values": ["b"] }] }]);
    snapshot.storage.set_class("wait", Some(&class("kubernetes.io/no-provisioner", json!([]))));
    snapshot.storage.set_class("make", Some(&class("example.com/x", json!([]))));
    snapshot.storage.set_class("make-on-b", Some(&class("example.com/x", on_b)));
    snapshot
}

fn claim(class: &str, size: &str, change: &Value) -> Value {
    let mut claim = json!({
        "metadata": { "name": "c", "namespace": "n", "uid": "c", "annotations": {} },
        "spec": { "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": size } } },
    });
    merge(&mut claim, change);
    claim
}

fn volume(name: &str, size: &str, node: &str, change: &Value) -> Value {
    let on = json!([{ "key": "kubernetes.io/hostname", "operator": "In", "values": [node] }]);
    let terms = json!([{ "matchExpressions": on }]);
    let mut volume = json!({
        "metadata": { "name": name }, "status": { "phase": "Available" },
        "spec": { "storageClassName": "wait", "capacity": { "storage": size }, "accessModes": ["ReadWriteOnce"],
            "nodeAffinity": { "required": { "nodeSelectorTerms": terms } } },
    });
    merge(&mut volume, change);
    volume
}

fn bound(node: &str) -> (Value, Value) {
    let claim = json!({ "metadata": { "annotations": { (BIND_COMPLETED): "yes" } }, "spec": { "volumeName": "v" } });
    (self::claim("wait", "1", &claim), volume("v", "1", node, &json!({ "status": { "phase": "Bound" } })))
}

fn pod() -> Pod {
    let volumes = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": "c" } }]);
    let metadata = json!({ "name": "p", "namespace": "n", "uid": "p" });
    Pod::read(&json!({ "metadata": metadata, "spec": { "volumes": volumes } })).unwrap()
}

/// Checks the pod's node and volume choice (`volume v` or `make`), or why it is unschedulable.
fn check(claim: Option<Value>, volumes: &[Value], expect: &str) {
    let mut snapshot = cluster();
    snapshot.storage.set_claim("n/c", claim);
    volumes.iter().for_each(|one| snapshot.storage.set_volume(meta::name(one), Some(one.clone())));
    assert_eq!(outcome(&snapshot), expect);
}

fn outcome(snapshot: &ClusterSnapshot) -> String {
    let found = match place(&pod(), snapshot) {
        Ok(found) => found,
        Err(why) => return why.everywhere.unwrap_or_else(|| format!("{:?}", why.reasons)),
    };
    let mut choices = found.choices.iter().map(|choice| match choice {
        Choice::Bind { volume, .. } => format!("{}: volume {volume}", found.node),
        Choice::Provision { .. } => format!("{}: make", found.node),
    });
    choices.next_back().unwrap_or(found.node)
}

#[test]
fn pod_follows_bound_volume() {
    for node in ["a", "b"] {
        let (claim, volume) = bound(node);
        check(Some(claim), &[volume], node);
    }
    let (claim, volume) = bound("c");
    check(Some(claim.clone()), &[volume], "{\"node(s) didn't match PersistentVolume's node affinity\": 2}");
    check(Some(claim), &[], "{\"node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)\": 2}");
}

#[test]
fn reports_claim_problems() {
    check(None, &[], "persistentvolumeclaim \"c\" not found");
    let lost = json!({ "spec": { "volumeName": "v" }, "status": { "phase": "Lost" } });
    check(
        Some(claim("wait", "1", &lost)),
        &[],
        "persistentvolumeclaim \"c\" bound to non-existent persistentvolume \"v\"",
    );
    let deleted = json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } });
    check(Some(claim("wait", "1", &deleted)), &[], "persistentvolumeclaim \"c\" is being deleted");
    let none = json!({});
    check(Some(claim("immediate", "1", &none)), &[], "pod has unbound immediate PersistentVolumeClaims");
    check(Some(claim("wait", "1", &none)), &[], "{\"node(s) didn't find available persistent volumes to bind\": 2}");
}

#[test]
fn delayed_claim_gets_smallest_volume() {
    let none = json!({});
    let all = [volume("big", "3Gi", "a", &none), volume("fits", "2Gi", "a", &none), volume("small", "1Gi", "b", &none)];
    check(Some(claim("wait", "2Gi", &none)), &all, "a: volume fits");
    check(Some(claim("wait", "1Gi", &none)), &all[2..], "b: volume small");
    let other = json!({ "spec": { "claimRef": { "namespace": "n", "name": "other" } } });
    let mine = json!({ "spec": { "claimRef": { "namespace": "n", "name": "c" } } });
    let chosen = [volume("taken", "1Gi", "a", &other), volume("mine", "5Gi", "b", &mine)];
    check(Some(claim("wait", "1Gi", &none)), &chosen, "b: volume mine");
}

#[test]
fn provisions_once_within_allowed_topology() {
    let none = json!({});
    check(Some(claim("make-on-b", "1Gi", &none)), &[], "b: make");
    let on_a = json!({ "metadata": { "annotations": { (SELECTED_NODE): "a" } } });
    check(Some(claim("make", "1Gi", &on_a)), &[], "a: make");
    check(
        Some(claim("make-on-b", "1Gi", &json!({ "metadata": { "annotations": { (SELECTED_NODE): "gone" } } }))),
        &[],
        "{\"node(s) didn't find available persistent volumes to bind\": 2}",
    );
}

#[test]
fn assumed_volume_is_not_reused() {
    let mut snapshot = cluster();
    snapshot.storage.set_claim("n/c", Some(claim("wait", "1Gi", &json!({}))));
    snapshot.storage.set_volume("v", Some(volume("v", "1Gi", "a", &json!({}))));
    let taken = Choice::Bind { claim: "n/other".into(), volume: "v".into() };
    assert!(snapshot.storage.assume(&taken, "a"));
    assert_eq!(outcome(&snapshot), "{\"node(s) didn't find available persistent volumes to bind\": 2}");
    snapshot.storage.forget(&taken);
    assert_eq!(outcome(&snapshot), "a: volume v");
}

#[test]
fn pods_sharing_claim_share_choice() {
    let mut snapshot = cluster();
    snapshot.storage.set_claim("n/c", Some(claim("wait", "1Gi", &json!({}))));
    for (name, node) in [("u", "a"), ("v", "b"), ("w", "b")] {
        snapshot.storage.set_volume(name, Some(volume(name, "1Gi", node, &json!({}))));
    }
    let chosen = Choice::Bind { claim: "n/c".into(), volume: "w".into() };
    assert!(snapshot.storage.assume(&chosen, "b"));
    assert_eq!(outcome(&snapshot), "b: volume w");
    assert!(!snapshot.storage.assume(&chosen, "b"), "the binding is written only once");
    snapshot.storage.forget(&chosen);
    assert_eq!(outcome(&snapshot), "b: volume w");
    snapshot.storage.forget(&chosen);
    assert_ne!(outcome(&snapshot), "b: volume w");
    snapshot.storage.set_claim("n/c", Some(claim("make", "1Gi", &json!({}))));
    for node in ["a", "b"] {
        let make = json!({ "spec": { "storageClassName": "make" } });
        snapshot.storage.set_volume("w", Some(volume("w", "1Gi", node, &make)));
        snapshot.storage.assume(&chosen, node);
        assert_eq!(outcome(&snapshot), format!("{node}: volume w"), "no second volume is provisioned");
        snapshot.storage.forget(&chosen);
    }
    snapshot.storage.set_volume("w", None);
    let made = Choice::Provision { claim: "n/c".into() };
    for node in ["a", "b"] {
        snapshot.storage.assume(&made, node);
        assert_eq!(outcome(&snapshot), format!("{node}: make"));
        snapshot.storage.forget(&made);
    }
}

#[test]
fn enforces_read_write_once_pod() {
    let mut snapshot = cluster();
    let (mut claim, volume) = bound("a");
    snapshot.storage.set_volume("v", Some(volume));
    snapshot.set_pod(Pod { name: "other".into(), node: "a".into(), ..pod() });
    snapshot.storage.set_claim("n/c", Some(claim.clone()));
    assert_eq!(outcome(&snapshot), "a");
    claim["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
    snapshot.storage.set_claim("n/c", Some(claim));
    let conflict_message =
        "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode";
    assert_eq!(outcome(&snapshot), format!("{{\"{conflict_message}\": 2}}"));
    snapshot.remove_pod("n/other");
    assert_eq!(outcome(&snapshot), "a");
}

#[test]
fn enforces_volume_limits() {
    let mut snapshot = cluster();
    let driver = |most: i64| json!({ "spec": { "drivers": [{ "name": "d", "allocatable": { "count": most } }] } });
    for (name, most) in [("a", 0), ("b", 1)] {
        snapshot.storage.set_driver("CSINode", name, Some(&driver(most)));
    }
    let remote = |name: &str| {
        let spec = json!({ "csi": { "driver": "d", "volumeHandle": name }, "nodeAffinity": null });
        volume(name, "1", "b", &json!({ "spec": spec, "status": { "phase": "Bound" } }))
    };
    let claimed = |volume: &str| {
        let metadata = json!({ "annotations": { (BIND_COMPLETED): "yes" } });
        claim("wait", "1", &json!({ "metadata": metadata, "spec": { "volumeName": volume } }))
    };
    snapshot.storage.set_volume("v", Some(remote("v")));
    snapshot.storage.set_volume("w", Some(remote("w")));
    snapshot.storage.set_claim("n/c", Some(claimed("v")));
    assert_eq!(place(&pod(), &snapshot).unwrap().node, "b");
    let volumes = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": "other" } }]);
    let there = json!({ "metadata": { "name": "q", "namespace": "n", "uid": "q" }, "spec": { "nodeName": "b", "volumes": volumes } });
    snapshot.set_pod(Pod::read(&there).unwrap());
    // The same volume counts once.
    snapshot.storage.set_claim("n/other", Some(claimed("v")));
    assert_eq!(place(&pod(), &snapshot).unwrap().node, "b");
    snapshot.storage.set_claim("n/other", Some(claimed("w")));
    let why = place(&pod(), &snapshot).unwrap_err();
    assert!(why.reasons.contains_key("node(s) exceed max volume count"), "{why:?}");

    // A nominated pod reserves its slot against pods of the same or a lower priority.
    let other = Pod::read(&there).unwrap();
    snapshot.remove_pod(&other.key());
    for (priority, fits) in [(-1, true), (0, false), (1, false)] {
        snapshot.nominate(&Pod { priority, ..other.clone() }.into(), "b");
        assert_eq!(place(&pod(), &snapshot).is_ok(), fits, "priority {priority}");
        snapshot.withdraw(&other.key());
    }
}

#[test]
fn respects_storage_capacity() {
    let mut snapshot = cluster();
    let capacity = |node: &str, size: &str| {
        let topology = json!({ "matchLabels": { "kubernetes.io/hostname": node } });
        json!({ "storageClassName": "make", "capacity": size, "nodeTopology": topology })
    };
    let outcome = json!({ "spec": { "storageCapacity": true } });
    snapshot.storage.set_driver("CSIDriver", "example.com/x", Some(&outcome));
    snapshot.storage.set_driver("CSIStorageCapacity", "n/a", Some(&capacity("a", "1Gi")));
    snapshot.storage.set_driver("CSIStorageCapacity", "n/b", Some(&capacity("b", "9Gi")));
    snapshot.storage.set_claim("n/c", Some(claim("make", "5Gi", &json!({}))));
    assert_eq!(place(&pod(), &snapshot).unwrap().node, "b");
    snapshot.storage.set_driver("CSIStorageCapacity", "n/b", None);
    let why = place(&pod(), &snapshot).unwrap_err();
    assert!(why.reasons.contains_key("node(s) did not have enough free storage"), "{why:?}");
}

#[test]
fn required_driver_must_be_on_the_node() {
    let missing = r#"{"example.com/x CSI driver is not installed on the node": 1}"#;
    let driver = |required: bool| Some(json!({ "spec": { "preventPodSchedulingIfMissing": required } }));
    let node = |driver: &str| Some(json!({ "spec": { "drivers": [{ "name": driver }] } }));
    let cases = [
        (None, None, true),
        (driver(false), None, true),
        (driver(true), None, false),
        (driver(true), node("example.com/other"), false),
        (driver(true), node("example.com/x"), true),
        (driver(true), None, false),
        (None, node("example.com/other"), true),
    ];

    let (bound_claim, mut volume) = bound("b");
    volume["spec"]["csi"] = json!({ "driver": "example.com/x", "volumeHandle": "v" });
    for claim in [bound_claim, claim("make-on-b", "1", &json!({}))] {
        // Each case replaces the previous objects.
        let mut snapshot = cluster();
        snapshot.remove_node("a");
        snapshot.storage.set_volume("v", Some(volume.clone()));
        snapshot.storage.set_claim("n/c", Some(claim));

        for (driver, node, fits) in &cases {
            snapshot.storage.set_driver("CSIDriver", "example.com/x", driver.as_ref());
            snapshot.storage.set_driver("CSINode", "b", node.as_ref());
            let outcome = outcome(&snapshot);
            assert!(
                if *fits { outcome.starts_with('b') } else { outcome == missing },
                "{driver:?} {node:?}: {outcome}"
            );
        }
    }
}

#[test]
fn prefers_the_node_with_more_free_storage() {
    for (on_a, on_b, expected) in [("10Gi", "50Gi", "b: make"), ("50Gi", "10Gi", "a: make")] {
        let mut snapshot = cluster();
        snapshot.storage.set_driver(
            "CSIDriver",
            "example.com/x",
            Some(&json!({ "spec": { "storageCapacity": true } })),
        );
        for (node, free) in [("a", on_a), ("b", on_b)] {
            let topology = json!({ "matchLabels": { "kubernetes.io/hostname": node } });
            let capacity = json!({ "storageClassName": "make", "capacity": free, "maximumVolumeSize": "5Gi", "nodeTopology": topology });
            snapshot.storage.set_driver("CSIStorageCapacity", node, Some(&capacity));
        }

        snapshot.storage.set_claim("n/c", Some(claim("make", "5Gi", &json!({}))));
        assert_eq!(outcome(&snapshot), expected);
    }
}

#[test]
fn prefers_the_node_with_the_larger_volume() {
    for (on_a, on_b, expected) in [("10Gi", "50Gi", "b: volume w"), ("50Gi", "10Gi", "a: volume v")] {
        let volumes = [volume("v", on_a, "a", &json!({})), volume("w", on_b, "b", &json!({}))];
        check(Some(claim("wait", "5Gi", &json!({}))), &volumes, expected);
    }
}

#[test]
fn claims_of_one_class_share_its_free_storage() {
    let mut snapshot = cluster();
    snapshot.storage.set_driver("CSIDriver", "example.com/x", Some(&json!({ "spec": { "storageCapacity": true } })));
    let capacity = json!({ "storageClassName": "make", "capacity": "100", "nodeTopology": {} });
    snapshot.storage.set_driver("CSIStorageCapacity", "all", Some(&capacity));
    snapshot.storage.set_claim("n/c", Some(claim("make", "10", &json!({}))));
    snapshot.storage.set_claim("n/d", Some(claim("make", "20", &json!({}))));
    snapshot.storage.set_claim("n/e", Some(claim("wait", "1", &json!({}))));
    snapshot.storage.set_volume("v", Some(volume("v", "4", "a", &json!({}))));

    let usage = |claims: &[&str]| {
        let volumes: Vec<Value> =
            claims.iter().map(|name| json!({ "name": name, "persistentVolumeClaim": { "claimName": name } })).collect();
        let pod = Pod::read(
            &json!({ "metadata": { "name": "p", "namespace": "n", "uid": "p" }, "spec": { "volumes": volumes } }),
        );
        let usage = PodVolumes::of(&pod.unwrap(), &snapshot).unwrap().usage_on(snapshot.node("a").unwrap());
        usage.iter().map(|class| format!("{} of {}", class.requested, class.capacity)).collect::<Vec<_>>()
    };
    assert_eq!(usage(&["c", "d"]), ["30 of 100"]);
    assert_eq!(usage(&["c", "d", "e"]), ["1 of 4"], "an existing volume takes precedence");
}

#[test]
fn respects_volume_zone() {
    let node = |zone: &str| {
        let labels = json!({ "topology.kubernetes.io/zone": zone });
        Node::read(&json!({ "metadata": { "name": "x", "labels": labels } })).unwrap()
    };
    let volume = json!({ "metadata": { "labels": { "topology.kubernetes.io/zone": "eu-1__eu-2" } } });
    assert!(drivers::is_in_zone(&volume, &node("eu-2")));
    assert!(!drivers::is_in_zone(&volume, &node("eu-3")));
    assert!(drivers::is_in_zone(&json!({}), &node("eu-3")));
}

#[test]
fn beta_label_of_a_volume_falls_back_to_the_ga_label_of_a_node() {
    for level in ["zone", "region"] {
        let beta = format!("failure-domain.beta.kubernetes.io/{level}");
        let ga = format!("topology.kubernetes.io/{level}");
        let cases = [
            (&beta, vec![(&ga, "x")], true),
            (&beta, vec![(&ga, "y")], false),
            (&beta, vec![(&beta, "y"), (&ga, "x")], false),
            (&ga, vec![(&beta, "x")], false),
        ];

        for (key, node_labels, expected) in cases {
            let volume = json!({ "metadata": { "labels": { (key.as_str()): "x" } } });
            let labels = node_labels.into_iter().map(|(key, value)| (key.clone(), value.to_owned())).collect();
            let node = Node { labels, ..Node::default() };
            assert_eq!(drivers::is_in_zone(&volume, &node), expected, "{key} on {:?}", node.labels);
        }
    }
}
