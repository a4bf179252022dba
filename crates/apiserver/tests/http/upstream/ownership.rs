//! Field ownership and server-side apply.

use super::*;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

/// Returns each entry as `manager/operation/subresource`.
fn managers(object: &Value) -> Vec<String> {
    let name = |entry: &Value| {
        ["manager", "operation", "subresource"].map(|field| entry[field].as_str().unwrap_or_default()).join("/")
    };
    object["metadata"]["managedFields"].as_array().into_iter().flatten().map(name).collect()
}

#[tokio::test]
async fn null_clears_only_a_field_that_is_owned_as_a_whole() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let taints = json!([{ "key": "a", "effect": "NoSchedule" }]);
    let node = json!({ "metadata": { "labels": { "a": "b" } }, "spec": { "unschedulable": true, "taints": taints } });
    create(&mut admin, "/api/v1/nodes", node, 201).await;
    let config = json!({ "apiVersion": "v1", "kind": "Node",
        "metadata": { "name": "a", "labels": null, "resourceVersion": null, "creationTimestamp": null },
        "spec": { "unschedulable": null, "taints": null } });
    patch(&mut admin, "/api/v1/nodes/a?fieldManager=me", APPLY, &config, 409).await;
    let node = patch(&mut admin, "/api/v1/nodes/a?fieldManager=me&force=true", APPLY, &config, 200).await;
    assert_field(&node, &("/spec", json!({})));
    assert_field(&node, &("/metadata/labels", json!({ "a": "b" })));

    let map = json!({ "type": "object", "nullable": true, "additionalProperties": { "type": "string" } });
    define(&mut admin, json!([version("v1", true, json!({ "map": map }))])).await;
    create(&mut admin, "/apis/example.com/v1/notes", json!({ "map": { "a": "b" } }), 201).await;
    let config = json!({ "apiVersion": "example.com/v1", "kind": "Note", "metadata": { "name": "a" }, "map": null });
    let note = patch(&mut admin, "/apis/example.com/v1/notes/a?fieldManager=me", APPLY, &config, 200).await;
    assert_field(&note, &("/map", json!({ "a": "b" })));
}

#[tokio::test]
async fn the_spec_of_a_certificate_request_has_no_manager() {
    use base64::Engine as _;
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let key = rcgen::KeyPair::generate().unwrap();
    let pem = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
    let request = base64::engine::general_purpose::STANDARD.encode(pem);
    let object = json!({ "metadata": { "labels": { "a": "b" } },
        "spec": { "signerName": "example.com/a", "usages": ["client auth"], "request": request } });
    let (created, _) = create(&mut admin, "/apis/certificates.k8s.io/v1/certificatesigningrequests", object, 201).await;
    let labels_only = json!({ "f:metadata": { "f:labels": { ".": {}, "f:a": {} } } });
    assert_field(&created, &("/metadata/managedFields/0/fieldsV1", labels_only));
}

#[tokio::test]
async fn rejected_configurations() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    for (field, value, code) in [("ownerReferences", json!([null]), 500), ("managedFields", json!([]), 400)] {
        let mut config = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "a" } });
        config["metadata"][field] = value;
        patch(&mut admin, &format!("{CORE}/configmaps/a?fieldManager=me"), APPLY, &config, code).await;
    }
}

#[tokio::test]
async fn cleared_entries_stay_cleared_until_the_next_apply() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    create(&mut admin, &format!("{CORE}/configmaps"), json!({ "data": { "a": "1" } }), 201).await;
    let path = format!("{CORE}/configmaps/a?fieldManager=me");
    for change in [json!({ "metadata": { "managedFields": [{}] } }), json!({ "data": { "b": "1" } })] {
        assert!(managers(&patch(&mut admin, &path, MERGE, &change, 200).await).is_empty());
    }
    let config =
        |data: Value| json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "a" }, "data": data });
    let status = patch(&mut admin, &path, APPLY, &config(json!({ "a": "2" })), 409).await;
    assert!(status["message"].as_str().unwrap().contains("before-first-apply"), "{status}");
    let applied = patch(&mut admin, &path, APPLY, &config(json!({ "c": "1" })), 200).await;
    assert_eq!(managers(&applied), ["me/Apply/", "before-first-apply/Update/"]);
}

#[tokio::test]
async fn applying_a_scale_conflicts_with_the_owner_of_replicas() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let spec = json!({ "replicas": 2, "selector": { "matchLabels": { "a": "b" } }, "template": template(json!({})) });
    create(&mut admin, &format!("{DEPLOYMENTS}?fieldManager=creator"), json!({ "spec": spec }), 201).await;
    let scale = |replicas: u32| json!({ "apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": { "name": "a" }, "spec": { "replicas": replicas } });
    let path = format!("{DEPLOYMENTS}/a/scale?fieldManager=me");
    patch(&mut admin, &path, APPLY, &scale(3), 409).await;
    let scaled = patch(&mut admin, &format!("{path}&force=true"), APPLY, &scale(3), 200).await;
    assert_field(&scaled, &("/spec/replicas", json!(3)));
    patch(&mut admin, &path, APPLY, &scale(0), 200).await;
    let deployment = check(&mut admin, http_request(&format!("GET {DEPLOYMENTS}/a")), 200, "").await.json();
    assert_eq!(managers(&deployment), ["me/Apply/scale", "creator/Update/"]);
    assert_field(&deployment, &("/metadata/managedFields/0/fieldsV1", json!({ "f:spec": { "f:replicas": {} } })));
    assert_field(&deployment, &("/spec/replicas", json!(0)));
    assert_field(&deployment, &("/spec/selector/matchLabels/a", json!("b")));
}
