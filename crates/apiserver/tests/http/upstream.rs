//! Requests for which `cargo xtask compare` found a difference from kube-apiserver, with kube-apiserver's result.

use api_json::{Value, json};

use crate::cluster::Cluster;
use crate::custom::{define, version};
use crate::wire::{Connection, Protocol, check, http_request};

mod certificates;
mod dependent_fields;
mod devices;
mod ownership;
mod storage_migration;
mod subresources;
mod validation;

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
    let job = |metadata: Value| json!({ "metadata": metadata, "spec": { "template": template(json!({ "restartPolicy": "Never" })) } });
    let set = json!({ "spec": { "selector": { "matchLabels": { "a": "b" } }, "template": template(json!({ "hostname": "A" })) } });
    let pod_template = |spec: Value| json!({ "template": template(spec) });
    let rejected = |field: &str| ("/details/causes/0/field", json!(field));
    let cases: Vec<(String, Value, u16, Expected)> = vec![
        (core("secrets"), json!({ "data": { "a": "YW\nJj\r\nZR==\n" } }), 201, ("/data/a", json!("YWJjZQ=="))),
        (core("secrets"), json!({ "data": { "a": "YQ" } }), 400, ("/reason", json!("BadRequest"))),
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
async fn creates_of_crds() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All";
    let mut only_version = version("v1", true, json!({}));
    only_version["subresources"] = json!({});
    let webhook =
        json!({ "clientConfig": { "service": { "namespace": "a", "name": "a" } }, "conversionReviewVersions": ["v1"] });
    let crd = json!({ "metadata": { "name": "as.example.com" }, "spec": {
        "group": "example.com", "scope": "Cluster", "names": { "plural": "as", "kind": "A" }, "versions": [only_version],
        "preserveUnknownFields": false, "conversion": { "strategy": "Webhook", "webhook": webhook },
    } });
    let (created, warning) = create(&mut admin, path, crd.clone(), 201).await;
    assert_field(&created, &("/spec/versions/0/subresources", json!({})));
    assert_field(&created, &("/spec/preserveUnknownFields", Value::Null));
    assert_field(&created, &("/spec/conversion/webhook/clientConfig/service/port", json!(443)));
    assert_eq!(warning, "");
    let with = |keyword: &str, value: Value| {
        let mut crd = crd.clone();
        crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"][keyword] = value;
        crd
    };
    for (keyword, value, field) in [
        ("nullable", json!(true), ".nullable"),
        ("$schema", json!("a"), ""),
        ("x-kubernetes-list-type", json!("atomic"), ".type"),
    ] {
        let (status, _) = create(&mut admin, path, with(keyword, value), 422).await;
        assert_field(&status, &("/details/causes/0/field", json!(format!("spec.validation.openAPIV3Schema{field}"))));
    }
    for (json_type, expected) in [("integer", ""), ("string", r#"299 - "unrecognized format \"int64\"""#)] {
        let properties = json!({ "a": { "type": json_type, "format": "int64" } });
        assert_eq!(create(&mut admin, path, with("properties", properties), 201).await.1, expected);
    }
}

#[tokio::test]
async fn rejected_pod_templates() {
    const ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let windows = |options: Value| json!({ "securityContext": { "windowsOptions": options } });
    let spec = |spec: Value| json!({ "spec": spec });
    let annotated = |key: String, value: &str| json!({ "metadata": { "annotations": { key: value } } });
    let policy = json!([{ "resourceName": "cpu", "restartPolicy": "RestartContainer" }]);
    let cases = [
        (spec(json!({ "hostnameOverride": "A" })), "spec.hostnameOverride"),
        (
            spec(json!({ "initContainers": [{ "name": "b", "image": "b", "resizePolicy": policy }] })),
            "spec.initContainers[0].resizePolicy",
        ),
        (spec(json!({ "os": { "name": "windows" }, "hostPID": true })), "spec.hostPID"),
        (
            spec(json!({ "os": { "name": "windows" }, "securityContext": { "fsGroup": 1 } })),
            "spec.securityContext.fsGroup",
        ),
        (
            spec(json!({ "os": { "name": "linux" }, "securityContext": { "windowsOptions": {} } })),
            "spec.securityContext.windowsOptions",
        ),
        (spec(windows(json!({ "hostProcess": true }))), "spec.hostNetwork"),
        (spec(windows(json!({ "runAsUserName": "" }))), "spec.securityContext.windowsOptions.runAsUserName"),
        (annotated(format!("{ANNOTATION}b"), "unconfined"), "annotations[container.apparmor"),
        (annotated(format!("{ANNOTATION}a"), "default"), "annotations[container.apparmor"),
        (annotated("seccomp.security.alpha.kubernetes.io/pod".into(), "default"), "annotations.seccomp"),
    ];
    let object = json!({ "template": template(json!({})) });
    create(&mut admin, &format!("{CORE}/podtemplates"), object, 201).await;
    for (change, field) in cases {
        let change = json!({ "template": change });
        let status = patch(&mut admin, &format!("{CORE}/podtemplates/a"), MERGE, &change, 422).await;
        let found = status["details"]["causes"][0]["field"].as_str().unwrap();
        assert!(found.starts_with(&format!("template.{field}")), "{status}");
    }
}

#[tokio::test]
async fn rejected_creates() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let rule = json!({ "operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["a"] });
    let admission = |resource: &str| format!("/apis/admissionregistration.k8s.io/v1/{resource}");
    let namespaced = |group: &str, resource: &str| format!("/apis/{group}/v1/namespaces/default/{resource}");
    let policy = json!({ "spec": { "matchConstraints": { "resourceRules": [rule] }, "paramKind": { "apiVersion": "v1", "kind": "A" }, "validations": [{ "expression": "true" }] } });
    let policy = (admission("validatingadmissionpolicies"), policy);
    let webhook = json!({ "name": "a.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"], "clientConfig": { "service": { "namespace": "a", "name": "a" } } });
    let webhook = (admission("mutatingwebhookconfigurations"), json!({ "webhooks": [webhook] }));
    let service = (format!("{CORE}/services"), json!({ "spec": { "ports": [{ "port": 80 }] } }));
    let slice =
        json!({ "addressType": "IPv4", "endpoints": [{ "addresses": ["192.0.2.1"] }], "ports": [{ "port": 80 }] });
    let slice = (namespaced("discovery.k8s.io", "endpointslices"), slice);
    let event = json!({ "eventTime": "2001-02-03T04:05:06.000000Z", "reportingController": "a", "reportingInstance": "a",
        "action": "a", "reason": "a", "type": "Normal" });
    let event = (namespaced("events.k8s.io", "events"), event);
    let address =
        json!({ "metadata": { "name": "192.0.2.1" }, "spec": { "parentRef": { "resource": "a", "name": "a" } } });
    let address = ("/apis/networking.k8s.io/v1/ipaddresses".to_owned(), address);
    let class = ("/apis/scheduling.k8s.io/v1/priorityclasses".to_owned(), json!({ "value": 1 }));
    let cases = [
        (&policy, "/spec", "failurePolicy", json!("")),
        (&policy, "/spec/matchConstraints", "matchPolicy", json!("")),
        (&policy, "/spec/matchConstraints/resourceRules/0", "scope", json!("")),
        (&policy, "/spec/matchConstraints/resourceRules/0", "resourceNames", json!(["a", "a"])),
        (&policy, "/spec/matchConstraints/resourceRules/0", "resourceNames", json!(["a/b"])),
        (&policy, "/spec/paramKind", "apiVersion", json!("example.com/")),
        (&policy, "/spec/paramKind", "kind", json!("A.B")),
        (&policy, "/spec/validations/0", "reason", json!("")),
        (&webhook, "/webhooks/0", "admissionReviewVersions", json!(["v1", "v1"])),
        (&webhook, "/webhooks/0", "reinvocationPolicy", json!("Always")),
        (&service, "/spec", "internalTrafficPolicy", json!("")),
        (&service, "/spec", "ipFamilyPolicy", json!("")),
        (&slice, "/endpoints/0", "nodeName", json!("")),
        (&slice, "/ports/0", "protocol", json!("")),
        (&event, "", "deprecatedCount", json!(1)),
        (&address, "/spec/parentRef", "group", json!("a b")),
        (&class, "", "preemptionPolicy", json!("")),
    ];
    for ((path, valid), parent, field, value) in cases {
        let path = format!("{path}?dryRun=All");
        let mut object = valid.clone();
        create(&mut admin, &path, valid.clone(), 201).await;
        object.pointer_mut(parent).unwrap()[field] = value;
        let (status, _) = create(&mut admin, &path, object, 422).await;
        let found = status["details"]["causes"][0]["field"].as_str().unwrap();
        assert!(found.contains(&field.replace("deprecatedC", "c")), "{status}");
    }
}

#[tokio::test]
async fn metadata_of_new_objects() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let versioned = |version: &str| json!({ "metadata": { "generateName": "a-", "resourceVersion": version } });
    let owner = json!({ "apiVersion": "v1", "kind": "A", "name": "a", "uid": "a" });
    let cases = [
        ("", versioned("0"), 201, ""),
        ("", versioned("1"), 400, ""),
        ("?dryRun=All", versioned("1"), 201, ""),
        ("", json!({ "kind": true }), 400, ""),
        ("", json!({ "metadata": { "name": "A" }, "unknown": 1 }), 422, "unknown field"),
        ("", json!({ "metadata": { "ownerReferences": [owner, owner] } }), 201, "duplicate UID(s) observed: a"),
    ];
    for (query, object, code, expected) in cases {
        let (created, warning) = create(&mut admin, &format!("{CORE}/configmaps{query}"), object, code).await;
        assert!(warning.contains(expected) && warning.is_empty() == expected.is_empty(), "{created}: {warning}");
        assert_ne!(created["metadata"]["resourceVersion"], "0");
        assert_field(&created, &("/metadata/ownerReferences/1", Value::Null));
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

#[tokio::test]
async fn numbers_in_custom_resources() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let properties =
        json!({ "tenths": { "type": "number", "multipleOf": 0.1 }, "small": { "type": "integer", "format": "int32" } });
    define(&mut admin, json!([version("v1", true, properties)])).await;
    let cases = [
        (json!({ "tenths": 0.3, "small": i32::MAX }), 201),
        (json!({ "tenths": 0.35 }), 422),
        (json!({ "small": u32::MAX }), 422),
    ];
    for (note, code) in cases {
        create(&mut admin, "/apis/example.com/v1/notes?dryRun=All", note, code).await;
    }
}

#[tokio::test]
async fn applying_custom_resources() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let port = json!({ "type": "object", "required": ["port"],
        "properties": { "port": { "type": "integer" }, "protocol": { "type": "string", "default": "TCP" } } });
    let properties = json!({
        "ports": { "type": "array", "items": port, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["port", "protocol"] },
        "values": { "type": "object", "x-kubernetes-preserve-unknown-fields": true },
    });
    define(&mut admin, json!([version("v1", true, properties)])).await;
    let path = |manager: &str| format!("/apis/example.com/v1/notes/a?fieldManager={manager}");
    let config = |values: Value| {
        json!({ "apiVersion": "example.com/v1", "kind": "Note", "metadata": { "name": "a" },
        "ports": [{ "port": 80 }], "values": { "a": values } })
    };
    let steps = [
        ("one", json!({ "b": { "c": 1 }, "d": [1] }), 201, json!({ "b": { "c": 1 }, "d": [1] })),
        ("two", json!({ "e": 1 }), 200, json!({ "b": { "c": 1 }, "d": [1], "e": 1 })),
        ("one", json!({ "b": {} }), 200, json!({ "b": {}, "e": 1 })),
        ("one", json!({ "b": 1 }), 200, json!({ "b": 1, "e": 1 })),
    ];
    let mut note = Value::Null;
    for (manager, values, code, expected) in steps {
        note = patch(&mut admin, &path(manager), APPLY, &config(values), code).await;
        assert_field(&note, &("/values/a", expected));
        assert_field(&note, &("/ports", json!([{ "port": 80, "protocol": "TCP" }])));
    }
    patch(&mut admin, &path("one"), APPLY, &config(json!({ "e": 2 })), 409).await;
    // An earlier release recorded the untyped object as a whole, and the port without its default key.
    let mut entry = note["metadata"]["managedFields"][0].take();
    entry["manager"] = "one".into();
    entry["fieldsV1"] =
        json!({ "f:values": { "f:a": {} }, "f:ports": { r#"k:{"port":80}"#: { ".": {}, "f:port": {} } } });
    patch(&mut admin, &path("one"), MERGE, &json!({ "metadata": { "managedFields": [entry] } }), 200).await;
    let note = patch(&mut admin, &path("one"), APPLY, &config(json!({ "b": 2 })), 200).await;
    assert_field(&note, &("/values/a", json!({ "b": 2 })));
    assert_field(&note, &("/ports", json!([{ "port": 80, "protocol": "TCP" }])));
}

#[tokio::test]
async fn applying_a_volume_keeps_its_binding() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let spec = json!({ "capacity": { "storage": "1" }, "accessModes": ["ReadWriteOnce"], "hostPath": { "path": "/a" },
        "claimRef": { "namespace": "a", "name": "a" } });
    let config = json!({ "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": "a" }, "spec": spec });
    let path = "/api/v1/persistentvolumes/a?fieldManager=me";
    patch(&mut admin, path, APPLY, &config, 201).await;
    patch(&mut admin, "/api/v1/persistentvolumes/a", MERGE, &json!({ "spec": { "claimRef": { "uid": "a" } } }), 200)
        .await;
    assert_field(&patch(&mut admin, path, APPLY, &config, 200).await, &("/spec/claimRef/uid", json!("a")));
}

#[tokio::test]
async fn treats_zero_values_like_go() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let rejected = |field: &str| (422, ("/details/causes/0/field", json!(field)));
    let csi = json!({ "driver": "a", "volumeHandle": "a", "readOnly": false });
    let volume = json!({ "accessModes": ["ReadWriteOnce"], "capacity": { "storage": "1Gi" }, "csi": csi });
    let target = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": "a" });
    let scaler = json!({ "scaleTargetRef": target, "maxReplicas": 1, "behavior": { "scaleUp": { "policies": [] } } });
    let class = json!({ "controller": "example.com/a", "parameters": { "apiGroup": "", "kind": "A", "name": "a" } });
    let pod = template(json!({ "preemptionPolicy": "" }))["spec"].clone();
    let cases = [
        ("/api/v1/persistentvolumes", volume, (201, ("/spec/csi/readOnly", Value::Null))),
        (
            "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers",
            scaler,
            rejected("spec.behavior.scaleUp.policies"),
        ),
        ("/apis/networking.k8s.io/v1/ingressclasses", class, rejected("spec.parameters.apiGroup")),
        ("/api/v1/namespaces/default/pods", pod, (403, ("/reason", json!("Forbidden")))),
    ];
    for (path, spec, (code, expected)) in cases {
        assert_field(&create(&mut admin, path, json!({ "spec": spec }), code).await.0, &expected);
    }
}

#[tokio::test]
async fn records_the_managers_of_defaults_and_reviews() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let set = json!({ "spec": { "selector": { "matchLabels": { "a": "b" } }, "template": template(json!({})) } });
    let cases = [
        ("/apis/apps/v1/namespaces/default/daemonsets", set, "f:metadata"),
        ("/apis/authentication.k8s.io/v1/tokenreviews", json!({ "spec": { "token": "a" } }), "f:spec"),
    ];
    for (path, object, owned) in cases {
        let created = create(&mut admin, path, object, 201).await.0;
        assert!(created["metadata"]["managedFields"][0]["fieldsV1"][owned].is_object(), "{created}");
    }
}
