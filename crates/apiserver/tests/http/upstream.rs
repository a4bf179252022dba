//! Requests for which `cargo xtask compare` found a difference from kube-apiserver, with kube-apiserver's result.

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::custom::{define, version};
use crate::wire::{Connection, Protocol, check, http_request};

const CORE: &str = "/api/v1/namespaces/default";
const APPLY: &str = "application/apply-patch+yaml";
const MERGE: &str = "application/merge-patch+json";

/// The field at a JSON pointer has this value. Null means that it is absent.
type Expected = (&'static str, Value);

fn template(mut spec: Value) -> Value {
    spec["containers"] = json!([{ "name": "a", "image": "${IMAGE}" }]);
    json!({ "metadata": { "labels": { "a": "b" } }, "spec": spec })
}

/// Creates an object named `a`, and returns the response body and warning.
async fn create(admin: &mut Connection, path: &str, mut object: Value, code: u16) -> (Value, String) {
    if object["metadata"]["generateName"].is_null() && object["metadata"]["name"].is_null() {
        object["metadata"]["name"] = "a".into();
    }
    let response = check(admin, http_request(&format!("POST {path}")).json(&object), code, "").await;
    (response.json(), response.header("warning").to_owned())
}

async fn patch(admin: &mut Connection, path: &str, media: &str, body: &Value, code: u16) -> Value {
    let request = http_request(&format!("PATCH {path}")).with("content-type", media).bytes(body.to_string());
    check(admin, request, code, "").await.json()
}

fn assert_field(object: &Value, (pointer, value): &Expected) {
    assert_eq!(object.pointer(pointer).unwrap_or(&Value::Null), value, "{pointer} in {object}");
}

#[tokio::test]
async fn creates() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let core = |resource: &str| format!("{CORE}/{resource}");
    let jobs = || "/apis/batch/v1/namespaces/default/jobs".to_owned();
    let crds = || "/apis/apiextensions.k8s.io/v1/customresourcedefinitions".to_owned();
    let job = |metadata: Value| json!({ "metadata": metadata, "spec": { "template": template(json!({ "restartPolicy": "Never" })) } });
    let owner = json!({ "apiVersion": "v1", "kind": "A", "name": "a", "uid": "a" });
    let mut only_version = version("v1", true, json!({}));
    only_version["subresources"] = json!({});
    let webhook =
        json!({ "clientConfig": { "service": { "namespace": "a", "name": "a" } }, "conversionReviewVersions": ["v1"] });
    let crd = json!({ "metadata": { "name": "as.example.com" }, "spec": {
        "group": "example.com", "scope": "Cluster", "names": { "plural": "as", "kind": "A" }, "versions": [only_version],
        "preserveUnknownFields": false, "conversion": { "strategy": "Webhook", "webhook": webhook },
    } });
    let set = json!({ "spec": { "selector": { "matchLabels": { "a": "b" } }, "template": template(json!({ "hostname": "A" })) } });
    let pod_template = |spec: Value| json!({ "template": template(spec) });
    let rejected = |field: &str| ("/details/causes/0/field", json!(field));
    let mut nullable = crd.clone();
    nullable["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["nullable"] = true.into();
    let cases: Vec<(String, Value, u16, Expected)> = vec![
        (crds(), nullable, 422, rejected("spec.validation.openAPIV3Schema.nullable")),
        (crds(), crd.clone(), 201, ("/spec/versions/0/subresources", json!({}))),
        (crds(), crd.clone(), 201, ("/spec/preserveUnknownFields", Value::Null)),
        (crds(), crd, 201, ("/spec/conversion/webhook/clientConfig/service/port", json!(443))),
        (core("secrets"), json!({ "data": { "a": "YW\nJj\r\nZR==\n" } }), 201, ("/data/a", json!("YWJjZQ=="))),
        (core("secrets"), json!({ "data": { "a": "YQ" } }), 400, ("/reason", json!("BadRequest"))),
        (
            core("configmaps"),
            json!({ "metadata": { "ownerReferences": [owner, owner] } }),
            201,
            ("/metadata/ownerReferences/1", Value::Null),
        ),
        (
            core("serviceaccounts"),
            json!({ "secrets": [{ "name": "a", "uid": "a" }] }),
            201,
            ("/secrets", json!([{ "name": "a" }])),
        ),
        (
            core("podtemplates"),
            pod_template(json!({})),
            201,
            ("/template/spec/containers/0/imagePullPolicy", json!("IfNotPresent")),
        ),
        (
            core("podtemplates"),
            pod_template(json!({ "schedulingGroup": {} })),
            201,
            ("/template/spec/schedulingGroup", Value::Null),
        ),
        (
            core("podtemplates"),
            pod_template(json!({ "runtimeClassName": "" })),
            422,
            rejected("template.spec.runtimeClassName"),
        ),
        (jobs(), job(json!({})), 201, ("/metadata/labels/job-name", json!("a"))),
        (jobs(), job(json!({ "labels": { "a": "b" } })), 201, ("/metadata/labels", json!({ "a": "b" }))),
        (jobs(), job(json!({ "generateName": "a-" })), 201, ("/kind", json!("Job"))),
        (
            "/apis/apps/v1/namespaces/default/statefulsets".into(),
            set,
            201,
            ("/spec/template/spec/hostname", json!("A")),
        ),
        (
            "/api/v1/nodes".into(),
            json!({ "status": { "capacity": { "cpu": "1" } } }),
            201,
            ("/status/allocatable/cpu", json!("1")),
        ),
        ("/apis/storage.k8s.io/v1/csidrivers".into(), json!({}), 201, ("/metadata/generation", Value::Null)),
    ];
    for (path, object, code, expected) in cases {
        let (created, warning) = create(&mut admin, &format!("{path}?dryRun=All"), object, code).await;
        assert_field(&created, &expected);
        assert_eq!(warning, "", "{created}");
    }
}

#[tokio::test]
async fn service_warnings() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let path = format!("{CORE}/services?dryRun=All");
    for (mut spec, expected) in
        [(json!({ "clusterIP": "None" }), false), (json!({ "externalIPs": ["192.0.2.1"] }), true)]
    {
        spec["ports"] = json!([{ "port": 80 }]);
        let (service, warning) = create(&mut admin, &path, json!({ "spec": spec }), 201).await;
        assert_eq!(!warning.is_empty(), expected, "{service}: {warning}");
    }
}

#[tokio::test]
async fn rejected_updates() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let event = json!({ "eventTime": "2001-02-03T04:05:06.000000Z", "reportingController": "a", "reportingInstance": "a",
        "action": "a", "reason": "a", "type": "Normal" });
    let attachment = json!({ "spec": { "attacher": "a", "nodeName": "a", "source": { "persistentVolumeName": "a" } } });
    let cases = [
        ("/apis/node.k8s.io/v1/runtimeclasses", json!({ "handler": "a" }), "", json!({ "handler": "b" }), "handler"),
        ("/apis/storage.k8s.io/v1/volumeattachments", attachment, "", json!({ "spec": { "nodeName": "b" } }), "spec"),
        (
            "/apis/storage.k8s.io/v1/namespaces/default/csistoragecapacities",
            json!({ "storageClassName": "a" }),
            "",
            json!({ "storageClassName": "b" }),
            "storageClassName",
        ),
        ("/apis/events.k8s.io/v1/namespaces/default/events", event, "", json!({ "note": "b" }), "message"),
        ("/api/v1/namespaces", json!({}), "/status", json!({ "status": { "phase": "Terminating" } }), "status.Phase"),
    ];
    for (path, object, subresource, change, field) in cases {
        create(&mut admin, path, object, 201).await;
        let status = patch(&mut admin, &format!("{path}/a{subresource}"), MERGE, &change, 422).await;
        assert_field(&status, &("/details/causes/0/field", json!(field)));
        patch(
            &mut admin,
            &format!("{path}/a"),
            MERGE,
            &json!({ "kind": null, "metadata": { "labels": { "a": "b" } } }),
            200,
        )
        .await;
        patch(&mut admin, &format!("{path}/a"), MERGE, &json!({ "metadata": { "name": null } }), 400).await;
    }
}

#[tokio::test]
async fn applying_a_zero_clears_and_owns_the_field() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let taints = json!([{ "key": "a", "effect": "NoSchedule" }]);
    create(&mut admin, "/api/v1/nodes", json!({ "spec": { "unschedulable": true, "taints": taints } }), 201).await;
    let config = json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": "a", "resourceVersion": "" },
        "spec": { "unschedulable": false, "taints": [] } });
    let path = "/api/v1/nodes/a?fieldManager=me";
    patch(&mut admin, path, APPLY, &config, 409).await;
    let mut node = patch(&mut admin, &format!("{path}&force=true"), APPLY, &config, 200).await;
    assert_field(&node, &("/spec", json!({})));
    assert_field(
        &node,
        &("/metadata/managedFields/0/fieldsV1/f:spec", json!({ "f:taints": {}, "f:unschedulable": {} })),
    );
    // Applying it again later writes nothing.
    node["metadata"]["managedFields"][0]["time"] = "2001-02-03T04:05:06Z".into();
    let aged = check(&mut admin, http_request("PUT /api/v1/nodes/a").json(&node), 200, "2001").await.json();
    assert_eq!(patch(&mut admin, path, APPLY, &config, 200).await, aged);
}

#[tokio::test]
async fn custom_resources() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let list = json!({ "type": "array", "x-kubernetes-preserve-unknown-fields": true, "items": { "type": "object" } });
    let stored = version("v1", true, json!({ "list": list, "a": { "type": "string", "default": "b" } }));
    define(&mut admin, json!([stored, version("v2", false, json!({ "list": list, "a": { "type": "string" } }))])).await;
    let note = json!({ "metadata": { "finalizers": ["a"] }, "list": [{ "any": 1 }] });
    let (note, warning) = create(&mut admin, "/apis/example.com/v2/notes", note, 201).await;
    assert_field(&note, &("/list/0/any", json!(1)));
    assert_field(&note, &("/a", json!("b")));
    assert!(warning.contains("prefer a domain-qualified finalizer name"), "{warning}");
}
