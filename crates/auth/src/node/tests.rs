//! Table tests of what kubelets may read and write.

use api_json::{Value, json};

use super::*;
use crate::{RequestInfo, User};

fn index() -> NodeIndex {
    let mut index = NodeIndex::new();
    index.put(&json!({ "metadata": { "name": "p", "namespace": "a" }, "spec": {
        "nodeName": "n1", "serviceAccountName": "sa", "imagePullSecrets": [{ "name": "pull" }],
        "volumes": [{ "name": "v", "secret": { "secretName": "vol" } },
            { "name": "w", "projected": { "sources": [{ "configMap": { "name": "ca" } }] } },
            { "name": "x", "persistentVolumeClaim": { "claimName": "data" } }],
        "containers": [{ "env": [{ "name": "E", "valueFrom": { "secretKeyRef": { "name": "env", "key": "k" } } }],
            "envFrom": [{ "configMapRef": { "name": "from" } }] }] } }));
    for (name, claim) in [("pv", "data"), ("other", "not-used")] {
        let reference = json!({ "namespace": "a", "name": claim });
        let secret = |of: &str| json!({ "namespace": "drivers", "name": format!("{of}-{name}") });
        let csi = json!({ "nodeStageSecretRef": secret("stage"), "controllerExpandSecretRef": secret("grow") });
        index.put_volume(&json!({ "metadata": { "name": name }, "spec": { "claimRef": reference, "csi": csi } }));
    }
    index
}

fn check(node: &str, method: &str, path: &str, query: &[(&str, &str)], expect: Option<&str>) {
    let index = index();
    let rules = static_rules();
    let user = User::node(node);
    let info = RequestInfo::parse(method, path, query);
    let result = NodeAuthorizer { index: &index, rules: &rules }.authorize(&info.attributes(&user));
    let denial = (!result.is_allowed()).then_some(result.reason.as_str());
    assert_eq!(denial, expect, "{node} {method} {path}");
}

#[test]
fn kubelet_reads_only_what_its_pods_use() {
    let unrelated = Some("no relationship found between node 'n2' and this object");
    for path in ["secrets/vol", "secrets/pull", "secrets/env", "configmaps/ca", "configmaps/from", "pods/p"] {
        check("n1", "GET", &format!("/api/v1/namespaces/a/{path}"), &[], None);
        check("n2", "GET", &format!("/api/v1/namespaces/a/{path}"), &[], unrelated);
    }
    check("n1", "GET", "/api/v1/namespaces/a/persistentvolumeclaims/data", &[], None);
    check("n1", "GET", "/api/v1/persistentvolumes/pv", &[], None);
    check("n2", "GET", "/api/v1/persistentvolumes/pv", &[], unrelated);
    let expect = Some("no relationship found between node 'n1' and this object");
    check("n1", "GET", "/api/v1/persistentvolumes/other", &[], expect);
    check("n1", "GET", "/api/v1/persistentvolumes", &[], Some("can only get individual resources of this type"));
    check("n1", "GET", "/api/v1/namespaces/drivers/secrets/stage-pv", &[], None);
    for secret in ["grow-pv", "stage-other"] {
        let expect = Some("no relationship found between node 'n1' and this object");
        check("n1", "GET", &format!("/api/v1/namespaces/drivers/secrets/{secret}"), &[], expect);
    }
    check("n1", "PATCH", "/api/v1/namespaces/a/persistentvolumeclaims/data/status", &[], None);
    check("n2", "PATCH", "/api/v1/namespaces/a/persistentvolumeclaims/data/status", &[], unrelated);
    check("n1", "PUT", "/apis/storage.k8s.io/v1/csinodes/n1", &[], None);
    let foreign = Some("can only access CSINode with the same name as the requesting node");
    check("n2", "PUT", "/apis/storage.k8s.io/v1/csinodes/n1", &[], foreign);
    let named = Some("can only read namespaced object of this type");
    check("n1", "GET", "/api/v1/secrets", &[], named);
    check("n1", "GET", "/api/v1/namespaces/a/secrets", &[("fieldSelector", "metadata.name=vol"), ("watch", "1")], None);
    check("n1", "PUT", "/api/v1/namespaces/a/secrets/vol", &[], Some("can only read resources of this type"));
    check("n1", "POST", "/api/v1/namespaces/a/serviceaccounts/sa/token", &[], None);
    check("n2", "POST", "/api/v1/namespaces/a/serviceaccounts/sa/token", &[], unrelated);
    check("n1", "GET", "/api/v1/pods", &[("fieldSelector", "spec.nodeName=n1")], None);
    let selector = Some("can only list/watch pods with spec.nodeName field selector");
    check("n1", "GET", "/api/v1/pods", &[], selector);
    check("n1", "GET", "/api/v1/nodes/n1", &[], None);
    check("n1", "GET", "/api/v1/nodes/n2", &[], Some("node 'n1' cannot read 'n2', only its own Node object"));
    check("n1", "PATCH", "/api/v1/nodes/n1/status", &[], None);
    check("n1", "GET", "/api/v1/services", &[], None);
    check("n1", "DELETE", "/api/v1/nodes/n1", &[], Some(""));
    let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n1";
    check("n1", "PUT", lease, &[], None);
    check("n2", "PUT", lease, &[], Some("can only access node lease with the same name as the requesting node"));
}

#[test]
fn only_the_built_in_kubelet_watches_the_volumes_of_its_pods() {
    let index = index();
    let authorizer = NodeAuthorizer { index: &index, rules: &[] };
    let user = User::node("n1");

    let cases = [
        ("/api/v1/persistentvolumes", "metadata.name=pv", true),
        ("/api/v1/persistentvolumes", "metadata.name=other", false),
        ("/api/v1/persistentvolumes", "", false),
        ("/api/v1/namespaces/a/persistentvolumeclaims", "metadata.name=data", true),
    ];
    for (path, selector, is_allowed) in cases {
        let info = RequestInfo::parse("GET", path, &[("fieldSelector", selector), ("watch", "1")]);
        let request = info.attributes(&user);

        assert!(!authorizer.authorize(&request).is_allowed(), "{path} {selector}");
        assert_eq!(authorizer.authorize(&for_built_in_kubelet(&request)).is_allowed(), is_allowed, "{path} {selector}");
    }
}

#[test]
fn removing_pod_removes_its_references() {
    let mut index = index();
    assert!(index.uses_volume("n1", "pv"));
    index.remove("a", "p");
    assert!(!index.uses_volume("n1", "pv"));
    assert!(!index.uses("n1", "secrets", "a", "vol"));
}

fn write(group: &str, path: [&str; 4], operation: Operation, new: Value, old: Value, expect: Option<&str>) {
    let [resource, subresource, namespace, name] = path;
    let some = |value| (value != &Value::Null).then_some(value);
    let new = some(&new);
    let old = some(&old);
    let write = Write { operation, group, resource, subresource, namespace, name, new, old, node_uid: Some("u") };
    let got = restrict(&User::node("n1"), &write, &index()).err().map(|error| error.to_string());
    assert_eq!(got.as_deref(), expect, "{path:?}");
    assert_eq!(restrict(&User::new("ann", &[]), &write, &index()), Ok(()));
}

#[test]
fn kubelet_writes_only_its_own_node() {
    let node = |name: &str, labels: Value| json!({ "metadata": { "name": name, "labels": labels } });
    let path = ["nodes", "", "", "n1"];
    let hostname = json!({ "kubernetes.io/hostname": "n1", "example.com/x": "1" });
    write("", path, Operation::Create, node("n1", hostname), Value::Null, None);
    let other = Some(r#"node "n1" is not allowed to modify node "n2""#);
    write("", ["nodes", "", "", "n2"], Operation::Update, node("n2", json!({})), node("n2", json!({})), other);
    let role = json!({ "node-role.kubernetes.io/voter": "" });
    let set = Some(r#"node "n1" is not allowed to set the following labels: node-role.kubernetes.io/voter"#);
    write("", path, Operation::Create, node("n1", role.clone()), Value::Null, set);
    let modify = Some("is not allowed to modify labels: node-role.kubernetes.io/voter");
    write("", path, Operation::Update, node("n1", role.clone()), node("n1", json!({})), modify);
    write("", path, Operation::Update, node("n1", role.clone()), node("n1", role), None);
    let tainted = json!({ "metadata": { "name": "n1" }, "spec": { "taints": [{ "key": "a" }] } });
    let taints = Some(r#"node "n1" is not allowed to modify taints"#);
    write("", path, Operation::Update, node("n1", json!({})), tainted, taints);
}

#[test]
fn kubelet_cannot_change_the_backup_target() {
    const LABEL: &str = api::kinds::node::BACKUP_TARGET;
    let plain = || json!({ "metadata": { "name": "n1" } });
    let labelled = |value: &str| json!({ "metadata": { "name": "n1", "labels": { LABEL: value } } });

    let set = format!(r#"node "n1" is not allowed to set the following labels: {LABEL}"#);
    let modify = format!("is not allowed to modify labels: {LABEL}");
    let delete = format!(r#"node "n1" is not allowed to delete a node with the label {LABEL}"#);
    let cases = [
        (Operation::Create, "", Value::Null, labelled("true"), Some(&set)),
        (Operation::Update, "", plain(), labelled("true"), Some(&modify)),
        (Operation::Update, "", labelled("false"), plain(), Some(&modify)),
        (Operation::Update, "status", labelled("false"), labelled("true"), Some(&modify)),
        (Operation::Update, "status", labelled("true"), labelled("true"), None),
        (Operation::Delete, "", labelled("false"), Value::Null, Some(&delete)),
        (Operation::Delete, "", plain(), Value::Null, None),
    ];

    for (operation, subresource, old, new, expected) in cases {
        write("", ["nodes", subresource, "", "n1"], operation, new, old, expected.map(String::as_str));
    }
}

#[test]
fn kubelet_updates_only_expansion_status_of_claims() {
    let claim = |size: &str, phase: &str| json!({ "status": { "capacity": { "storage": size }, "phase": phase } });
    let path = ["persistentvolumeclaims", "status", "a", "data"];
    write("", path, Operation::Update, claim("2Gi", "Bound"), claim("1Gi", "Bound"), None);
    let other = Some(r#"node "n1" is not allowed to update fields other than status.quantity and status.conditions"#);
    write("", path, Operation::Update, claim("1Gi", "Lost"), claim("1Gi", "Bound"), other);
}

#[test]
fn kubelet_writes_only_for_its_own_pods() {
    let on = |node: &str| json!({ "metadata": { "name": "p" }, "spec": { "nodeName": node } });
    let status = ["pods", "status", "a", "p"];
    write("", status, Operation::Update, on("n1"), on("n1"), None);
    let foreign = Some(r#"node "n1" can only update pod status for pods with spec.nodeName set to itself"#);
    write("", status, Operation::Update, on("n2"), on("n2"), foreign);
    let mirror =
        Some(r#"pod does not have "kubernetes.io/config.mirror" annotation, node "n1" can only create mirror pods"#);
    write("", ["pods", "", "a", "p"], Operation::Create, on("n1"), Value::Null, mirror);
    let token = ["serviceaccounts", "token", "a", "sa"];
    let bound = |name: &str| json!({ "spec": { "boundObjectRef": { "apiVersion": "v1", "kind": "Pod", "name": name, "uid": "u" } } });
    write("", token, Operation::Create, bound("p"), Value::Null, None);
    let elsewhere = Some("node requested token bound to a pod scheduled on a different node");
    write("", token, Operation::Create, bound("q"), Value::Null, elsewhere);
    write("", token, Operation::Create, json!({}), Value::Null, Some("node requested token not bound to a pod"));
}

#[test]
fn kubelet_cannot_change_the_extended_resource_claim_of_a_pod() {
    let pod = |claim: Option<&str>| {
        let mut pod = json!({ "metadata": { "name": "p" }, "spec": { "nodeName": "n1" }, "status": {} });
        if let Some(claim) = claim {
            pod["status"]["extendedResourceClaimStatus"] = json!({ "resourceClaimName": claim });
        }
        pod
    };

    let denied = Some(r#"node "n1" cannot update extended resource claim status"#);
    let cases = [
        (None, Some("a"), denied),
        (Some("a"), Some("b"), denied),
        (Some("a"), None, denied),
        (Some("a"), Some("a"), None),
    ];
    for (old, new, expected) in cases {
        write("", ["pods", "status", "a", "p"], Operation::Update, pod(new), pod(old), expected);
    }
}
