//! The device APIs of Kubernetes 1.37. The expected results follow upstream's source, not a recorded run.

use api::kinds::resource_slice::RESOURCE_SLICE;
use apiserver::object;

use super::*;
use crate::authorization::grant;
use crate::cluster::ClientIdentity;

const RULES: &str = "/apis/resource.k8s.io/v1/devicetaintrules";

fn rule(change: Value) -> Value {
    let mut rule = json!({ "spec": { "taint": { "key": "example.com/a", "effect": "NoSchedule" } } });
    api::patch::merge_parsed(&mut rule, &change);
    rule
}

fn condition(kind: &str) -> Value {
    json!({ "type": kind, "status": "True", "reason": "A", "message": "", "lastTransitionTime": "2001-02-03T04:05:06Z" })
}

fn rejected(field: &str) -> (u16, Expected) {
    (422, ("/details/causes/0/field", json!(field)))
}

#[tokio::test]
async fn creates_of_taint_rules() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let selector = |selector: Value| json!({ "spec": { "deviceSelector": selector } });
    let taint = |taint: Value| json!({ "spec": { "taint": taint } });
    let time = "2001-02-03T04:05:06Z";
    let cases = [
        (json!({}), (201, ("/metadata/generation", json!(1)))),
        (json!({ "status": { "conditions": [condition("A")] } }), (201, ("/status", json!({})))),
        (json!({ "metadata": { "name": "A" } }), rejected("metadata.name")),
        // An absent selector matches no device, and an empty one matches all, so neither may become the other.
        (json!({}), (201, ("/spec/deviceSelector", Value::Null))),
        (selector(json!({})), (201, ("/spec/deviceSelector", json!({})))),
        (selector(json!({ "driver": "" })), rejected("spec.deviceSelector.driver")),
        (selector(json!({ "pool": "" })), rejected("spec.deviceSelector.pool")),
        (selector(json!({ "device": "" })), rejected("spec.deviceSelector.device")),
        (selector(json!({ "driver": "a_b" })), rejected("spec.deviceSelector.driver")),
        (selector(json!({ "driver": "a".repeat(64) })), rejected("spec.deviceSelector.driver")),
        (selector(json!({ "pool": "a//b" })), rejected("spec.deviceSelector.pool")),
        (selector(json!({ "device": "a.b" })), rejected("spec.deviceSelector.device")),
        (
            selector(json!({ "driver": "A.io", "pool": "a.b/c", "device": "a-0" })),
            (201, ("/spec/deviceSelector/pool", json!("a.b/c"))),
        ),
        (json!({ "spec": null }), rejected("spec.taint.key")),
        (taint(json!({ "key": "a b" })), rejected("spec.taint.key")),
        (taint(json!({ "value": "a b" })), rejected("spec.taint.value")),
        (taint(json!({ "effect": null })), rejected("spec.taint.effect")),
        (taint(json!({ "effect": "PreferNoSchedule" })), rejected("spec.taint.effect")),
        (taint(json!({ "effect": "None", "timeAdded": time })), (201, ("/spec/taint/timeAdded", json!(time)))),
    ];

    for (change, (code, expected)) in cases {
        let (created, _) = create(&mut admin, &format!("{RULES}?dryRun=All"), rule(change), code).await;
        assert_field(&created, &expected);
        assert_eq!(created["spec"]["taint"]["timeAdded"].is_string(), code == 201, "{created}");
    }
}

#[tokio::test]
async fn updates_of_taint_rules() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let time = "2001-02-03T04:05:06Z";
    create(&mut admin, RULES, rule(json!({ "spec": { "taint": { "timeAdded": time } } })), 201).await;

    let evict = || json!({ "spec": { "taint": { "effect": "NoExecute" } } });
    let label = || json!({ "metadata": { "labels": { "a": "b" } } });
    let conditions = |conditions: Vec<Value>| json!({ "status": { "conditions": conditions } });
    let many = |count: usize| conditions((0..count).map(|index| condition(&format!("A{index}"))).collect());
    let cases = [
        ("", evict(), (200, ("/metadata/generation", json!(2)))),
        ("", label(), (200, ("/metadata/generation", json!(1)))),
        ("", json!({ "spec": { "taint": { "value": "b" } } }), (200, ("/spec/taint/timeAdded", json!(time)))),
        ("", json!({ "spec": { "deviceSelector": { "pool": "" } } }), rejected("spec.deviceSelector.pool")),
        ("", many(1), (200, ("/status", json!({})))),
        ("/status", evict(), (200, ("/spec/taint/effect", json!("NoSchedule")))),
        ("/status", label(), (200, ("/metadata/labels", Value::Null))),
        ("/status", many(8), (200, ("/status/conditions/7/type", json!("A7")))),
        ("/status", many(9), rejected("status.conditions")),
        ("/status", conditions(vec![condition("a b")]), rejected("status.conditions[0].type")),
    ];
    for (subresource, change, (code, expected)) in cases {
        let path = format!("{RULES}/a{subresource}?dryRun=All");
        assert_field(&patch(&mut admin, &path, MERGE, &change, code).await, &expected);
    }

    let evicting = patch(&mut admin, &format!("{RULES}/a"), MERGE, &evict(), 200).await;
    assert_ne!(evicting["spec"]["taint"]["timeAdded"], time);
    let deleted = check(&mut admin, http_request(&format!("DELETE {RULES}/a")), 200, "").await.json();
    assert_eq!(deleted["kind"], "DeviceTaintRule");
}

/// A rule evicts pods in every namespace, so no built-in role below `cluster-admin` may write its spec.
#[tokio::test]
async fn who_may_use_taint_rules() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let binding = json!({
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "admin" },
        "subjects": [{ "kind": "User", "name": "tenant" }],
    });
    create(&mut admin, "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding, 201).await;

    let cases = [
        ("tenant", "system:authenticated", ""),
        ("system:node:a", "system:nodes", ""),
        ("system:kube-scheduler", "system:authenticated", "list"),
        ("system:serviceaccount:kube-system:device-taint-eviction-controller", "system:serviceaccounts", "list"),
        (
            "system:serviceaccount:kube-system:device-taint-rule-controller",
            "system:serviceaccounts",
            "list update/status",
        ),
    ];
    for (user, group, expected) in cases {
        let mut allowed = Vec::new();
        for action in ["list", "create", "update", "patch", "delete", "update/status"] {
            let (verb, subresource) = action.split_once('/').unwrap_or((action, ""));
            let attributes = json!({ "group": "resource.k8s.io", "resource": "devicetaintrules", "verb": verb, "subresource": subresource });
            let review = json!({ "spec": { "user": user, "groups": [group], "resourceAttributes": attributes } });
            let request = http_request("POST /apis/authorization.k8s.io/v1/subjectaccessreviews").json(&review);
            if check(&mut admin, request, 201, "").await.json()["status"]["allowed"] == true {
                allowed.push(action);
            }
        }
        assert_eq!(allowed.join(" "), expected, "{user}");
    }
}

#[tokio::test]
async fn holder_of_a_rules_status_changes_nothing_else() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let (stored, _) = create(&mut admin, RULES, rule(json!({})), 201).await;
    let rules =
        json!([{ "apiGroups": ["resource.k8s.io"], "resources": ["devicetaintrules/status"], "verbs": ["patch"] }]);
    grant(&mut admin, "holder", rules).await;
    let mut holder = cluster.connect(&ClientIdentity::User(&cluster.authority, "holder"), Protocol::H1).await;

    let owner = json!({ "apiVersion": "v1", "kind": "Namespace", "name": "absent", "uid": "0" });
    let change = json!({
        "metadata": { "labels": { "a": "b" }, "annotations": { "a": "b" }, "finalizers": ["a.io/a"], "ownerReferences": [owner] },
        "spec": { "deviceSelector": {}, "taint": { "effect": "NoExecute", "timeAdded": null } },
        "status": { "conditions": [condition("A")] },
    });
    patch(&mut holder, &format!("{RULES}/a"), MERGE, &change, 403).await;
    let changed = patch(&mut holder, &format!("{RULES}/a/status"), MERGE, &change, 200).await;

    assert_eq!(changed["status"], change["status"]);
    assert_eq!(changed["spec"], stored["spec"]);
    for field in ["labels", "annotations", "finalizers", "ownerReferences", "generation"] {
        assert_eq!(changed["metadata"][field], stored["metadata"][field], "{field}");
    }
}

#[tokio::test]
async fn selects_slices_by_pool_whichever_release_stored_them() {
    const SLICES: &str = "/apis/resource.k8s.io/v1/resourceslices";
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let slice = |name: &str, pool: &str| {
        let pool = json!({ "name": pool, "generation": 1, "resourceSliceCount": 1 });
        json!({ "metadata": { "name": name }, "spec": { "driver": "d", "allNodes": true, "pool": pool } })
    };
    create(&mut admin, SLICES, slice("new", "p"), 201).await;
    create(&mut admin, SLICES, slice("other", "q"), 201).await;

    // Release 0.4.0 did not record the pool's name beside the object.
    let (old, _) = create(&mut admin, &format!("{SLICES}?dryRun=All"), slice("old", "p"), 201).await;
    let mut put = object::put(&RESOURCE_SLICE, object::key(&RESOURCE_SLICE, "", "old"), &old);
    let store::Op::Put { fields, .. } = &mut put else { unreachable!() };
    fields.retain(|(name, _)| **name != *"spec.pool.name");
    cluster.storage.memory.apply(&store::Command { request: store::RequestId(1), guards: Vec::new(), ops: vec![put] });

    for (selector, expected) in [("spec.pool.name%3Dp", "new old"), ("spec.driver%3Dd,spec.pool.name!%3Dp", "other")] {
        let list =
            check(&mut admin, http_request(&format!("GET {SLICES}?fieldSelector={selector}")), 200, "").await.json();
        let names: Vec<&str> = list["items"].as_array().unwrap().iter().map(api::meta::name).collect();
        assert_eq!(names.join(" "), expected, "{selector}");
    }
}

#[tokio::test]
async fn pod_status_keeps_omitted_claim_statuses() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let container = json!({ "name": "a", "image": "a", "resources": { "limits": { "a.io/gpu": "1" } } });
    let claims = json!([{ "name": "c", "resourceClaimTemplateName": "t" }]);
    let pod = json!({ "spec": { "containers": [container], "resourceClaims": claims } });
    create(&mut admin, &format!("{CORE}/pods"), pod, 201).await;

    let path = format!("{CORE}/pods/a/status");
    let statuses = json!([{ "name": "c", "resourceClaimName": "a-c" }]);
    let mapping = json!({ "containerName": "a", "resourceName": "a.io/gpu", "requestName": "r" });
    let extended = json!({ "resourceClaimName": "a-e", "requestMappings": [mapping] });
    let status = json!({ "status": { "resourceClaimStatuses": statuses, "extendedResourceClaimStatus": extended } });
    let mut pod = patch(&mut admin, &path, MERGE, &status, 200).await;

    for (status, expected) in [(json!({}), statuses), (json!({ "resourceClaimStatuses": [] }), Value::Null)] {
        pod["status"] = status;
        pod = check(&mut admin, http_request(&format!("PUT {path}")).json(&pod), 200, "").await.json();
        assert_field(&pod, &("/status/resourceClaimStatuses", expected));
        assert_field(&pod, &("/status/extendedResourceClaimStatus", extended.clone()));
    }
}
