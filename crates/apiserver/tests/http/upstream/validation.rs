//! What is accepted, and what the server then fills in.

use super::*;

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

#[tokio::test]
async fn creates() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let core = |resource: &str| format!("{CORE}/{resource}");
    let leases = || "/apis/coordination.k8s.io/v1/namespaces/default/leases".to_owned();
    let lease = |time: &str| json!({ "spec": { "renewTime": format!("2001-02-03T04:05:06{time}") } });
    let user = |name: &str| json!({ "template": template(json!({ "securityContext": { "windowsOptions": { "runAsUserName": name } } })) });
    let image_volume = template(json!({ "volumes": [{ "name": "a", "image": {} }] }));
    let mut relative_image = template(json!({}));
    relative_image["spec"]["containers"][0]["image"] = "../a".into();
    let request =
        json!({ "name": "a", "exactly": { "deviceClassName": "a", "capacity": { "requests": { "a": "1500u" } } } });
    let review =
        json!({ "metadata": { "namespace": "a", "uid": "a" }, "spec": { "user": "a", "resourceAttributes": {} } });
    let backend = json!({ "service": { "name": "1a", "port": { "number": 80 } } });
    let flow_schema = |url: &str| {
        let rule = json!({ "subjects": [{ "kind": "User", "user": { "name": "a" } }],
            "nonResourceRules": [{ "verbs": ["*"], "nonResourceURLs": [url] }] });
        json!({ "spec": { "priorityLevelConfiguration": { "name": "a" }, "rules": [rule] } })
    };
    let flow_schemas = || "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas".to_owned();
    let is_invalid = || ("/reason", json!("Invalid"));
    let cases: Vec<(String, Value, u16, Expected)> = vec![
        (leases(), lease(".000001+01:00"), 201, ("/spec/renewTime", json!("2001-02-03T03:05:06.000001Z"))),
        (leases(), lease("Z"), 400, ("/reason", json!("BadRequest"))),
        (leases(), lease(".123456789Z"), 400, ("/reason", json!("BadRequest"))),
        (
            "/apis/networking.k8s.io/v1/namespaces/default/ingresses".into(),
            json!({ "spec": { "defaultBackend": backend } }),
            201,
            ("/spec/defaultBackend/service/name", json!("1a")),
        ),
        (
            "/apis/networking.k8s.io/v1/servicecidrs".into(),
            json!({ "spec": { "cidrs": ["198.51.100.0/24"] }, "status": { "conditions": [] } }),
            201,
            ("/status", json!({})),
        ),
        (
            "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims".into(),
            json!({}),
            201,
            ("/spec/devices", json!({})),
        ),
        (flow_schemas(), flow_schema("/a/*"), 201, ("/kind", json!("FlowSchema"))),
        (flow_schemas(), flow_schema("/a*"), 422, is_invalid()),
        (flow_schemas(), flow_schema("a"), 422, is_invalid()),
        (core("configmaps"), json!({ "metadata": { "generation": 7 } }), 201, ("/metadata/generation", json!(7))),
        (core("configmaps"), json!({ "metadata": { "generation": -1 } }), 422, is_invalid()),
        (core("podtemplates"), user("Example.com\\a b"), 201, ("/metadata/generation", json!(1))),
        (core("podtemplates"), user("../a"), 422, is_invalid()),
        (core("podtemplates"), user(".a\\b"), 422, is_invalid()),
        (core("podtemplates"), json!({ "template": image_volume }), 201, ("/kind", json!("PodTemplate"))),
        (core("pods"), image_volume, 422, ("/details/causes/0/field", json!("spec.volumes[0].image.reference"))),
        (
            core("podtemplates"),
            json!({ "template": relative_image }),
            201,
            ("/template/spec/containers/0/imagePullPolicy", json!("IfNotPresent")),
        ),
        (
            "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims".into(),
            json!({ "spec": { "devices": { "requests": [request] } } }),
            201,
            ("/spec/devices/requests/0/exactly/capacity/requests/a", json!("1500u")),
        ),
    ];
    for (path, object, code, expected) in cases {
        assert_field(&create(&mut admin, &format!("{path}?dryRun=All"), object, code).await.0, &expected);
    }
    check(&mut admin, http_request("POST /apis/authorization.k8s.io/v1/subjectaccessreviews").json(&review), 201, "")
        .await;
}

#[tokio::test]
async fn updates() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let attachment = json!({ "spec": { "attacher": "a", "nodeName": "a", "source": { "persistentVolumeName": "a" } } });
    let api_service = json!({ "metadata": { "name": "v1.example.com" },
        "spec": { "group": "example.com", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1 } });
    let event = json!({ "eventTime": "2001-02-03T04:05:06.000000Z", "reportingController": "a", "reportingInstance": "a",
        "action": "a", "reason": "a", "type": "Normal" });
    let rejected = |field: &str| (422, ("/details/causes/0/field", json!(field)));
    let cases = [
        (
            "/apis/storage.k8s.io/v1/volumeattachments",
            attachment,
            "a/status",
            json!({ "status": { "attachError": { "errorCode": -1 } } }),
            rejected("status.attachError.errorCode"),
        ),
        (
            "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
            json!({}),
            "a",
            json!({ "metadata": { "finalizers": ["a b"] } }),
            rejected("metadata.finalizers"),
        ),
        (
            "/api/v1/namespaces/default/secrets",
            json!({}),
            "a",
            json!({ "apiVersion": "" }),
            (400, ("/reason", json!("BadRequest"))),
        ),
        ("/apis/events.k8s.io/v1/namespaces/default/events", event, "a", json!({ "related": {} }), rejected("related")),
        (
            "/apis/apiregistration.k8s.io/v1/apiservices",
            api_service,
            "v1.example.com",
            json!({ "spec": { "versionPriority": 2 } }),
            (200, ("/metadata/generation", Value::Null)),
        ),
        (
            "/apis/policy/v1/namespaces/default/poddisruptionbudgets",
            json!({}),
            "a/status",
            json!({ "status": { "currentHealthy": null } }),
            (200, ("/status/currentHealthy", json!(0))),
        ),
    ];
    for (path, object, name, change, (code, expected)) in cases {
        create(&mut admin, path, object, 201).await;
        assert_field(&patch(&mut admin, &format!("{path}/{name}"), MERGE, &change, code).await, &expected);
    }
}

#[tokio::test]
async fn a_volume_keeps_the_time_of_its_last_phase_change() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let spec =
        json!({ "capacity": { "storage": "1" }, "accessModes": ["ReadWriteOnce"], "hostPath": { "path": "/a" } });
    let (created, _) = create(&mut admin, "/api/v1/persistentvolumes", json!({ "spec": spec }), 201).await;
    let change = json!({ "status": { "lastPhaseTransitionTime": null } });
    let patched = patch(&mut admin, "/api/v1/persistentvolumes/a/status", MERGE, &change, 200).await;
    assert!(created["status"]["lastPhaseTransitionTime"].is_string());
    assert_eq!(patched["status"], created["status"]);
}

#[tokio::test]
async fn replicas_of_custom_resources_must_fit_a_scale() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let untyped = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    let mut scalable = version("v1", true, json!({ "spec": untyped }));
    scalable["subresources"] =
        json!({ "scale": { "specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size" } });
    define(&mut admin, json!([scalable])).await;
    for (size, code) in [(json!(0), 201), (json!(-1), 422), (json!(u32::MAX), 422), (json!("1"), 422)] {
        create(&mut admin, "/apis/example.com/v1/notes?dryRun=All", json!({ "spec": { "size": size } }), code).await;
    }
}

#[tokio::test]
async fn first_deletion_of_a_crd_only_starts_its_cleanup() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    define(&mut admin, json!([version("v1", true, json!({}))])).await;
    let request = http_request(&format!("DELETE {CRDS}/notes.example.com?propagationPolicy=Foreground&dryRun=All"));
    let crd = check(&mut admin, request, 200, "deletionTimestamp").await.json();
    assert_field(&crd, &("/metadata/finalizers", json!(["customresourcecleanup.apiextensions.k8s.io"])));
    assert_field(&crd, &("/metadata/generation", json!(1)));
}
