//! Tests of pod update validation.

use api_json::{Value, json};

use super::super::POD;
use super::super::tests::defaulted;
use crate::field::Errors;

fn pod(change: &Value) -> Value {
    let mut pod = json!({
        "metadata": { "name": "p", "namespace": "n", "resourceVersion": "1" },
        "spec": { "containers": [{ "name": "a", "image": "i:1" }], "restartPolicy": "Never" },
        "status": { "phase": "Running", "qosClass": "BestEffort" },
    });
    crate::patch::merge(&mut pod, change.to_string().as_bytes()).expect("a patch");
    defaulted(pod)
}

fn errors(part: &str, new: &Value, old: &Value) -> Vec<String> {
    let mut errors = Errors::new();
    super::part(part, new, old, &mut errors);
    errors.0.iter().map(ToString::to_string).collect()
}

/// Asserts the errors of applying the patch `after` to a pod built with the patch `before`.
fn check(part: &str, before: Value, after: Value, expect: &[&str]) {
    let old = pod(&before);
    let mut new = old.clone();
    crate::patch::merge(&mut new, after.to_string().as_bytes()).expect("a patch");
    assert_eq!(errors(part, &new, &old), expect, "{before} -> {after}");
}

#[test]
fn most_of_the_spec_is_immutable() {
    let spec = |before: Value, after: Value, expect: &[&str]| {
        check("", json!({ "spec": before }), json!({ "spec": after }), expect);
    };

    let mut other = pod(&json!({}))["spec"]["containers"].clone();
    other[0]["image"] = "i:2".into();
    spec(json!({}), json!({ "containers": other }), &[]);
    spec(json!({}), json!({ "activeDeadlineSeconds": 5 }), &[]);
    spec(json!({}), json!({ "tolerations": [{ "operator": "Exists" }] }), &[]);
    spec(
        json!({ "activeDeadlineSeconds": 5 }),
        json!({ "activeDeadlineSeconds": 6 }),
        &["spec.activeDeadlineSeconds: Invalid value: 6: must be less than or equal to previous value"],
    );
    spec(
        json!({ "activeDeadlineSeconds": 5 }),
        json!({ "activeDeadlineSeconds": null }),
        &["spec.activeDeadlineSeconds: Invalid value: null: must not update from a positive integer to nil value"],
    );
    spec(
        json!({ "tolerations": [{ "key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1 }] }),
        json!({ "tolerations": [{ "key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 2 }] }),
        &[],
    );
    spec(
        json!({ "tolerations": [{ "operator": "Exists" }] }),
        json!({ "tolerations": null }),
        &["spec.tolerations: Forbidden: existing toleration can not be modified except its tolerationSeconds"],
    );
    spec(
        json!({}),
        json!({ "containers": [] }),
        &["spec.containers: Forbidden: pod updates may not add or remove containers"],
    );
    spec(json!({ "schedulingGates": [{ "name": "g" }] }), json!({ "schedulingGates": null }), &[]);
    spec(
        json!({}),
        json!({ "schedulingGates": [{ "name": "g" }] }),
        &["spec.schedulingGates[0].name: Forbidden: only deletion is allowed, but found new scheduling gate 'g'"],
    );

    let gated = json!({ "schedulingGates": [{ "name": "g" }], "nodeSelector": { "a": "1" } });
    spec(gated.clone(), json!({ "nodeSelector": { "b": "2" } }), &[]);
    spec(
        gated,
        json!({ "nodeSelector": { "a": "2" } }),
        &[
            r#"spec.nodeSelector: Invalid value: {"a":"2"}: only additions to spec.nodeSelector are allowed (no mutations or deletions)"#,
        ],
    );
    spec(
        json!({}),
        json!({ "hostname": "h" }),
        &[
            "spec: Forbidden: pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)\n+ hostname: \"h\"",
        ],
    );
}

#[test]
fn status_cannot_regress() {
    let status = |before: Value, after: Value, expect: &[&str]| {
        check("status", json!({ "status": before }), json!({ "status": after }), expect);
    };
    let state = |state: Value| json!({ "containerStatuses": [{ "name": "a", "state": state }] });

    status(json!({}), json!({ "phase": "Succeeded" }), &[]);
    status(
        json!({}),
        json!({ "qosClass": "Guaranteed" }),
        &[r#"status.qosClass: Invalid value: "Guaranteed": field is immutable"#],
    );
    status(
        state(json!({ "terminated": { "exitCode": 1 } })),
        state(json!({ "running": {} })),
        &["status.containerStatuses[0].state: Forbidden: may not be transitioned to non-terminated state"],
    );

    let rule = json!({ "action": "RestartAllContainers", "exitCodes": { "operator": "In", "values": [5] } });
    let other = json!({ "name": "b", "image": "i", "restartPolicy": "Never", "restartPolicyRules": [rule] });
    let containers = json!([{ "name": "a", "image": "i" }, other]);
    let ended = state(json!({ "terminated": { "exitCode": 0 } }));
    let before = json!({ "spec": { "containers": containers }, "status": ended });
    check("status", before, json!({ "status": state(json!({ "running": {} })) }), &[]);

    status(
        json!({}),
        json!({ "podIPs": [{ "ip": "10.0.0.1" }, { "ip": "10.0.0.2" }] }),
        &[
            r#"status.podIPs: Invalid value: [{"ip":"10.0.0.1"},{"ip":"10.0.0.2"}]: may specify no more than one IP for each IP family"#,
        ],
    );
    status(json!({}), json!({ "podIPs": [{ "ip": "10.0.0.1" }, { "ip": "fd00::1" }] }), &[]);
}

#[test]
fn status_must_match_the_spec() {
    let resources = json!({ "limits": { "a.io/gpu": "1" }, "claims": [{ "name": "c", "request": "r" }] });
    let containers = json!([{ "name": "a", "image": "i", "resources": resources }]);
    let spec = json!({ "nodeName": "n", "containers": containers, "resourceClaims": [{ "name": "c" }] });
    let device = |name: &str, health: &str| {
        let devices = json!([{ "name": name, "resources": [{ "resourceID": "1", "health": health }] }]);
        json!([{ "name": "a", "allocatedResourcesStatus": devices }])
    };
    let mapping = |container: &str, resource: &str| {
        let mappings = json!([{ "containerName": container, "resourceName": resource, "requestName": "r" }]);
        json!({ "resourceClaimName": "c", "requestMappings": mappings })
    };

    let rows = [
        ("containerStatuses", device("a.io/gpu", "Healthy"), ""),
        ("containerStatuses", device("claim:c/r", "Unknown"), ""),
        ("containerStatuses", device("claim:c", "Healthy"), "[0].allocatedResourcesStatus[0].name"),
        ("containerStatuses", device("a.io/nic", "Healthy"), "[0].allocatedResourcesStatus[0].name"),
        ("containerStatuses", device("a.io/gpu", ""), "[0].allocatedResourcesStatus[0].resources[0].health"),
        ("ephemeralContainerStatuses", device("a.io/gpu", "Healthy"), "[0].allocatedResourcesStatus"),
        ("initContainerStatuses", json!([{ "user": { "linux": { "uid": 0, "gid": -1 } } }]), "[0].user.linux.gid"),
        ("containerStatuses", json!([{ "user": { "linux": { "uid": 4_294_967_295_i64 } } }]), ""),
        ("containerStatuses", json!([{ "user": { "linux": { "uid": 4_294_967_296_i64 } } }]), "[0].user.linux.uid"),
        ("containerStatuses", json!([{ "user": { "linux": { "gid": 2_147_483_648_i64 } } }]), "[0].user.linux.gid"),
        ("resourceClaimStatuses", json!([{ "name": "c", "resourceClaimName": "d" }]), ""),
        ("resourceClaimStatuses", json!([{ "name": "other" }]), "[0].name"),
        ("resourceClaimStatuses", json!([{ "name": "c" }, { "name": "c" }]), "[1].name"),
        ("extendedResourceClaimStatus", mapping("a", "a.io/gpu"), ""),
        ("extendedResourceClaimStatus", mapping("b", "a.io/gpu"), ".requestMappings[0].containerName"),
        ("extendedResourceClaimStatus", mapping("a", "a.io/nic"), ".requestMappings[0].resourceName"),
        ("conditions", json!([{ "type": "Ready", "observedGeneration": -1 }]), "[0].observedGeneration"),
    ];

    for (field, value, wrong) in rows {
        let old = pod(&json!({ "spec": spec }));
        let new = pod(&json!({ "spec": spec, "status": { field: value } }));
        let found: Vec<_> =
            errors("status", &new, &old).iter().map(|one| one.split(": ").next().unwrap().to_owned()).collect();
        assert_eq!(found, Vec::from_iter((!wrong.is_empty()).then(|| format!("status.{field}{wrong}"))), "{value}");
        assert_eq!(errors("status", &new, &new), [""; 0], "a stored error does not block updates: {value}");
    }

    let bound = "status.nominatedNodeName: Forbidden: may not be set on pods that are already bound to a node";
    check("status", json!({ "spec": spec }), json!({ "status": { "nominatedNodeName": "m" } }), &[bound]);
}

#[test]
fn ephemeral_containers_can_only_be_added() {
    let with = |list: Value| json!({ "spec": { "ephemeralContainers": list } });
    let one = json!({ "name": "e", "image": "i" });
    check("ephemeralcontainers", json!({}), with(json!([one])), &[]);
    check(
        "ephemeralcontainers",
        with(json!([one])),
        with(json!([])),
        &["spec.ephemeralContainers: Forbidden: existing ephemeral containers \"e\" may not be removed\n"],
    );
    check(
        "ephemeralcontainers",
        json!({ "metadata": { "annotations": { "kubernetes.io/config.mirror": "x" } } }),
        with(json!([one])),
        &["[]: Forbidden: static pods do not support ephemeral containers"],
    );
}

#[test]
fn resize_keeps_qos_class() {
    let with = |requests: Value| json!({ "spec": { "containers": [{ "name": "a", "image": "i:1", "resources": { "requests": requests } }] }, "status": { "qosClass": "Burstable" } });
    let old = pod(&with(json!({ "cpu": "1" })));
    let new = pod(&with(json!({ "cpu": "2" })));
    assert_eq!(errors("resize", &new, &old), [""; 0]);

    let none = pod(&with(json!({ "memory": "1Gi" })));
    assert_eq!(
        errors("resize", &none, &old),
        ["spec.containers[0].resources.requests: Forbidden: resource requests cannot be removed"],
    );

    let guaranteed = json!({ "spec": { "containers": [{ "name": "a", "image": "i:1", "resources": { "limits": { "cpu": "1", "memory": "1Gi" } } }] }, "status": { "qosClass": "Burstable" } });
    let messages = errors("resize", &pod(&guaranteed), &old);
    assert_eq!(
        messages[0],
        r#"spec: Invalid value: "Burstable": Pod QOS Class may not change as a result of resizing"#
    );
}

#[test]
fn resize_changes_only_cpu_and_memory() {
    let sized = |name: &str| json!({ "name": name, "image": "i:1", "resources": { "requests": { "cpu": "1" } } });
    let old = pod(&json!({
        "spec": {
            "resources": { "requests": { "cpu": "4" } },
            "initContainers": [sized("i")], "containers": [sized("a"), sized("b")],
        },
        "status": { "qosClass": "Burstable" },
    }));

    let check = |pointer: &str, value: Value, expect: &[&str]| {
        let mut new = old.clone();
        *new.pointer_mut(pointer).expect("a field") = value.clone();
        new["spec"].as_object_mut().expect("a spec").retain(|_, field| !field.is_null());
        POD.prepare_subresource_update(POD.subresource("resize").expect("a subresource"), &mut new, &old);
        assert_eq!(errors("resize", &new, &old), expect, "{pointer}");
        assert!(!expect.is_empty() || new.pointer(pointer) == Some(&value), "{pointer} is not reset");
    };

    check("/spec/initContainers/0/resources/requests/cpu", "2".into(), &[]);
    check("/spec/resources/requests", json!({ "cpu": "3", "memory": "1Gi" }), &[]);
    check(
        "/spec/resources",
        json!({}),
        &["spec.resources.requests: Forbidden: pod-level resource requests cannot be removed"],
    );
    check(
        "/spec/resources/requests",
        json!({ "memory": "1Gi", "hugepages-2Mi": "2Mi" }),
        &["spec: Forbidden: only cpu and memory resources are mutable at pod-level"],
    );
    check(
        "/spec/containers/1/name",
        "c".into(),
        &["spec.containers[1].name: Forbidden: containers may not be renamed or reordered on resize"],
    );
    check(
        "/spec/initContainers",
        Value::Null,
        &["spec.initContainers: Forbidden: initContainers may not be added or removed on resize"],
    );
    check(
        "/spec/initContainers/0/resources/requests",
        json!({ "cpu": "1", "ephemeral-storage": "1Gi" }),
        &[
            "spec.initContainers[0]: Forbidden: only cpu and memory resources for init or sidecar containers are mutable",
        ],
    );
    check(
        "/spec/containers/0/resources",
        json!({ "requests": { "cpu": "1" }, "claims": [{ "name": "gpu" }] }),
        &["spec: Forbidden: only cpu and memory resources are mutable"],
    );
}

#[test]
fn pod_level_requests_bound_only_their_resources() {
    let resources = json!({ "requests": { "cpu": "1", "memory": "1Gi", "ephemeral-storage": "1Gi" } });
    let containers = json!([{ "name": "a", "image": "i:1", "resources": resources }]);
    let pod = pod(&json!({ "spec": { "resources": { "requests": { "cpu": "1" } }, "containers": containers } }));

    let mut errors = Errors::new();
    (POD.hooks().validate)(&pod, &mut errors);
    assert!(errors.is_empty(), "{errors:?}");
}

#[test]
fn defaults_negative_grace_period() {
    let pod = pod(&json!({ "spec": { "terminationGracePeriodSeconds": -5 } }));
    assert_eq!(pod["spec"]["terminationGracePeriodSeconds"], 1);
}

#[test]
fn subresources_change_only_their_fields() {
    let old = pod(&json!({}));
    let mut new = pod(
        &json!({ "spec": { "hostname": "h", "ephemeralContainers": [{ "name": "e", "image": "i" }] }, "status": { "phase": "Failed" } }),
    );
    POD.prepare_subresource_update(POD.subresource("ephemeralcontainers").expect("a subresource"), &mut new, &old);
    assert_eq!((&new["spec"]["hostname"], &new["status"]["phase"]), (&Value::Null, &json!("Running")));
    assert_eq!(new["spec"]["ephemeralContainers"][0]["name"], "e");

    let mut new = pod(&json!({ "spec": { "nodeName": "n" }, "status": { "phase": "Failed", "qosClass": null } }));
    POD.prepare_subresource_update(POD.subresource("status").expect("a subresource"), &mut new, &old);
    assert_eq!(new["spec"], old["spec"]);
    assert_eq!(new["status"], json!({ "phase": "Failed", "qosClass": "BestEffort" }));
}

#[test]
fn new_pod_has_stricter_rules_than_stored_one() {
    let check = |spec: Value, expect: &[&str]| {
        let pod = pod(&json!({ "spec": spec }));
        let fields = |old: Option<&Value>| {
            let mut errors = Errors::new();
            POD.validate(&pod, old, &mut errors);
            errors.0.into_iter().map(|error| error.field).collect::<Vec<_>>()
        };
        assert_eq!(fields(None), expect, "{spec}");
        assert_eq!(fields(Some(&pod)), [""; 0], "{spec}");
    };

    let field = ["spec.hostnameOverride"];
    check(json!({ "hostnameOverride": "a.b" }), &[]);
    check(json!({ "hostnameOverride": "Not_DNS" }), &field);
    check(json!({ "hostnameOverride": "a".repeat(65) }), &field);
    check(json!({ "hostnameOverride": "a", "hostNetwork": true }), &field);
    check(json!({ "hostnameOverride": "a", "setHostnameAsFQDN": true }), &field);

    let policy = json!([{ "resourceName": "cpu", "restartPolicy": "RestartContainer" }]);
    check(
        json!({ "restartPolicy": "Always", "initContainers": [{ "name": "i", "image": "i", "resizePolicy": policy }] }),
        &["spec.initContainers[0].resizePolicy[0].restartPolicy"],
    );
}

#[test]
fn app_armor_and_mirror_annotations_are_immutable() {
    let app_armor = "container.apparmor.security.beta.kubernetes.io/a";
    for (key, what) in [(app_armor, "AppArmor annotations"), (super::validate::MIRROR, "mirror pod annotation")] {
        let annotated = |value: Value| json!({ "metadata": { "annotations": { key: value } } });
        let added = format!("metadata.annotations[{key}]: Forbidden: may not add {what}");
        let changed = format!("metadata.annotations[{key}]: Forbidden: may not remove or update {what}");

        for part in ["", "status"] {
            check(part, annotated("runtime/default".into()), json!({}), &[]);
            check(part, json!({}), annotated("unconfined".into()), &[&added]);
            check(part, annotated("runtime/default".into()), annotated("unconfined".into()), &[&changed]);
            check(part, annotated("runtime/default".into()), annotated(Value::Null), &[&changed]);
        }
    }
}
