//! Consistency checks of the kind registry, and tests of the smaller kinds.

use api_json::json;

use super::*;

#[test]
fn every_kind_has_a_group_and_unique_names() {
    for row in KINDS {
        let group = group(row.group()).expect("group is listed");
        assert!(group.versions.contains(&row.version()), "{} {}", row.group(), row.version());
        let found = by_resource(row.group(), row.version(), row.plural()).expect("found by resource");
        assert!(found.is(row), "{}", row.plural());
        assert!(by_kind(row.group(), row.version(), row.kind()).expect("found by kind").is(row));
        assert!(row.verbs().is_sorted(), "{}", row.plural());
    }
}

#[test]
fn versions_share_prefix_only_with_storage_version() {
    for row in KINDS.iter().filter(|row| row.is_stored()) {
        let prefix = |row: &'static Kind| row.storage_prefix();
        let stored = row.stored();
        assert_eq!(prefix(row), prefix(stored));
        let sharing = KINDS.iter().filter(|other| prefix(other) == prefix(row));
        assert!(sharing.clone().all(|other| other.stored().is(stored)), "{}", row.plural());
    }
}

#[test]
fn human_durations_match_kubectl() {
    let check = |seconds: i64, expect: &str| assert_eq!(columns::human_duration(seconds * 1000), expect, "{seconds}");
    check(-2, "<invalid>");
    check(-1, "0s");
    check(0, "0s");
    check(119, "119s");
    check(120, "2m");
    check(125, "2m5s");
    check(599, "9m59s");
    check(600, "10m");
    check(179 * 60, "179m");
    check(3 * 3600, "3h");
    check(7 * 3600 + 59 * 60, "7h59m");
    check(8 * 3600 + 60, "8h");
    check(47 * 3600, "47h");
    check(48 * 3600, "2d");
    check(49 * 3600, "2d1h");
    check(8 * 86400, "8d");
    check(729 * 86400, "729d");
    check(730 * 86400, "2y");
    check(731 * 86400, "2y1d");
    check(8 * 365 * 86400, "8y");
}

fn validate(kind: &Kind, mut object: Value, expect: &[&str]) {
    (kind.hooks().default)(&mut object);
    let mut errors = Errors::new();
    (kind.hooks().validate)(&object, &mut errors);
    let got: Vec<String> = errors.0.iter().map(ToString::to_string).collect();
    assert_eq!(got, expect, "{object}");
}

fn update(kind: &Kind, old: Value, new: Value, expect: &[&str]) {
    let mut errors = Errors::new();
    (kind.hooks().validate_update)(&new, &old, &mut errors);
    let got: Vec<String> = errors.0.iter().map(ToString::to_string).collect();
    assert_eq!(got, expect, "{new}");
}

#[test]
fn validates_config_map_keys_and_size() {
    let kind = &config_map::CONFIG_MAP;
    validate(kind, json!({ "data": { "a": "1" }, "binaryData": { "b": "AA==" } }), &[]);
    validate(
        kind,
        json!({ "data": { "a": "1" }, "binaryData": { "a": "AA==" } }),
        &[
            r#"data[a]: Invalid value: "a": duplicate of key present in binaryData"#,
            r#"binaryData[a]: Invalid value: "a": duplicate of key present in data"#,
        ],
    );
    let big = "x".repeat(1024 * 1024);
    validate(kind, json!({ "data": { "a": big } }), &[]);
    validate(kind, json!({ "data": { "a": big, "b": "x" } }), &["[]: Too long: may not be more than 1048576 bytes"]);

    let frozen = json!({ "immutable": true, "data": { "a": "1" } });
    update(kind, frozen.clone(), frozen.clone(), &[]);
    update(
        kind,
        frozen,
        json!({ "data": { "a": "2" } }),
        &[
            "immutable: Forbidden: field is immutable when `immutable` is set",
            "data: Forbidden: field is immutable when `immutable` is set",
        ],
    );
}

#[test]
fn secrets_require_keys_of_their_type() {
    let kind = &secret::SECRET;
    let mut object = json!({ "stringData": { "a": "hi" } });
    (kind.hooks().default)(&mut object);
    assert_eq!(object, json!({ "type": "Opaque", "data": { "a": "aGk=" } }));

    validate(
        kind,
        json!({ "type": "kubernetes.io/tls" }),
        &["data[tls.crt]: Required value", "data[tls.key]: Required value"],
    );
    validate(kind, json!({ "type": "kubernetes.io/basic-auth", "stringData": { "username": "x" } }), &[]);
    validate(kind, json!({ "type": "kubernetes.io/ssh-auth" }), &["data[ssh-privatekey]: Required value"]);
    validate(
        kind,
        json!({ "type": "kubernetes.io/dockerconfigjson", "stringData": { ".dockerconfigjson": "{" } }),
        &[r#"data[.dockerconfigjson]: Invalid value: "<secret contents redacted>": unexpected end of JSON input"#],
    );

    let config = |text: &str| json!({ "type": "kubernetes.io/dockercfg", "stringData": { ".dockercfg": text } });
    let messages = |why: &str| format!(r#"data[.dockercfg]: Invalid value: "<secret contents redacted>": {why}"#);
    validate(kind, config(r#"{ "anything": 1 }"#), &[]);
    validate(kind, config("null"), &[]);
    let list = messages("json: cannot unmarshal array into Go value of type map[string]interface {}");
    validate(kind, config("[]"), &[&list]);
    validate(kind, config("{no}"), &[&messages("invalid JSON")]);

    update(kind, json!({ "type": "a" }), json!({ "type": "b" }), &[r#"type: Invalid value: "b": field is immutable"#]);
}

#[test]
fn validates_roles_and_bindings() {
    validate(
        &rbac::ROLE,
        json!({ "rules": [{ "nonResourceURLs": ["/x"], "verbs": ["get"] }, {}] }),
        &[
            r#"rules[0].nonResourceURLs: Invalid value: ["/x"]: namespaced rules cannot apply to non-resource URLs"#,
            "rules[1].verbs: Required value: verbs must contain at least one value",
            "rules[1].apiGroups: Required value: resource rules must supply at least one api group",
            "rules[1].resources: Required value: resource rules must supply at least one resource",
        ],
    );

    let role = json!({ "kind": "ClusterRole", "name": "r" });
    let subjects = json!([{ "kind": "User", "name": "u" }, { "kind": "ServiceAccount", "name": "s" }]);
    validate(&rbac::ROLE_BINDING, json!({ "roleRef": role, "subjects": subjects }), &[]);
    validate(
        &rbac::CLUSTER_ROLE_BINDING,
        json!({ "roleRef": role, "subjects": subjects }),
        &["subjects[1].namespace: Required value"],
    );
    validate(
        &rbac::CLUSTER_ROLE_BINDING,
        json!({ "roleRef": { "kind": "Role", "name": "r" } }),
        &[r#"roleRef.kind: Unsupported value: "Role": supported values: "ClusterRole""#],
    );
    update(
        &rbac::ROLE_BINDING,
        json!({ "roleRef": { "name": "a" } }),
        json!({ "roleRef": { "name": "b" } }),
        &[r#"roleRef: Invalid value: {"name":"b"}: cannot change roleRef"#],
    );
}

#[test]
fn new_namespace_is_active_with_finalizer() {
    let kind = &namespace::NAMESPACE;
    let now = Timestamp::UNIX_EPOCH;
    let mut object = json!({ "metadata": { "name": "a" }, "status": { "phase": "Odd" } });
    (kind.hooks().prepare_create)(&mut object, &Ctx { now });
    assert_eq!(
        object,
        json!({ "metadata": { "name": "a", "labels": { "kubernetes.io/metadata.name": "a" } },
        "spec": { "finalizers": ["kubernetes"] }, "status": { "phase": "Active" } })
    );

    validate(
        kind,
        json!({ "spec": { "finalizers": ["x"] } }),
        &[
            r#"spec.finalizers: Invalid value: "x": name is neither a standard finalizer name nor is it fully qualified"#,
        ],
    );
}

#[test]
fn event_namespace_matches_involved_object() {
    let event = |about: &str| json!({ "metadata": { "namespace": "a" }, "involvedObject": { "namespace": about } });
    validate(&event::CORE_EVENT, event("a"), &[]);
    validate(
        &event::CORE_EVENT,
        event("b"),
        &[r#"involvedObject.namespace: Invalid value: "b": does not match event.namespace"#],
    );
}

#[test]
fn validates_leases_and_keeps_coordinated_fields() {
    let kind = &lease::LEASE;
    validate(
        kind,
        json!({ "spec": { "leaseDurationSeconds": 0, "leaseTransitions": -1, "holderIdentity": "" } }),
        &[
            "spec.leaseDurationSeconds: Invalid value: 0: must be greater than 0",
            "spec.leaseTransitions: Invalid value: -1: must be greater than or equal to 0",
        ],
    );

    let lease = |strategy: &str| json!({ "spec": { "strategy": strategy, "preferredHolder": "a" } });
    validate(kind, lease("OldestEmulationVersion"), &[]);
    validate(kind, lease("example.com/mine"), &[]);
    validate(
        kind,
        lease("Newest"),
        &[r#"spec.strategy.strategy: Unsupported value: "Newest": supported values: "OldestEmulationVersion""#],
    );
    validate(
        kind,
        json!({ "spec": { "preferredHolder": "a" } }),
        &["spec.preferredHolder: Forbidden: may only be specified if `strategy` is defined"],
    );

    let now = "2026-01-01T00:10:00Z".parse().expect("a time");
    let mut made = lease("OldestEmulationVersion");
    (kind.hooks().prepare_create)(&mut made, &Ctx { now });
    assert_eq!(made, json!({ "spec": {} }));

    let mut changed = lease("example.com/mine");
    (kind.hooks().prepare_update)(&mut changed, &lease("OldestEmulationVersion"));
    assert_eq!(changed, lease("example.com/mine"));
}

#[test]
fn events_are_the_same_in_both_versions() {
    let served =
        json!({ "apiVersion": "events.k8s.io/v1", "regarding": { "kind": "Pod" }, "note": "n", "deprecatedCount": 2 });
    let mut object = served.clone();
    event::EVENT.to_storage(&mut object);
    assert_eq!(object, json!({ "apiVersion": "v1", "involvedObject": { "kind": "Pod" }, "message": "n", "count": 2 }));

    event::EVENT.from_storage(&mut object);
    assert_eq!(object, served);
}

#[test]
fn events_serialize_unset_times() {
    let mut event = json!({ "eventTime": "2026-01-01T00:00:00.000000Z", "regarding": { "kind": "Pod" } });
    event::EVENT.default(&mut event);
    event::EVENT.to_storage(&mut event);
    assert_eq!((event.get("lastTimestamp"), event.get("firstTimestamp")), (Some(&Value::Null), Some(&Value::Null)));

    event::CORE_EVENT.default(&mut event);
    assert_eq!((&event["eventTime"], &event["source"]), (&json!("2026-01-01T00:00:00.000000Z"), &json!({})));
}

#[test]
fn table_matches_kubectl() {
    let check = |kind: &Kind, object: Value, expect: Value| {
        let now = "2026-01-01T00:10:00Z".parse().expect("a time");
        let cells: Vec<Value> = kind.columns().iter().map(|column| (column.cell)(&object, now)).collect();
        assert_eq!(Value::from(cells), expect);
    };

    let meta = json!({ "name": "x", "creationTimestamp": "2026-01-01T00:00:00Z" });
    check(&config_map::CONFIG_MAP, json!({ "metadata": meta, "data": { "a": "" } }), json!(["x", 1, "10m"]));
    check(&service_account::SERVICE_ACCOUNT, json!({ "metadata": meta }), json!(["x", "10m"]));
    let parent = json!({ "parentRef": { "resource": "nodes", "name": "a" } });
    check(&ip_address::IP_ADDRESS, json!({ "metadata": meta, "spec": parent }), json!(["x", "nodes/a"]));

    let binding = by_kind("admissionregistration.k8s.io", "v1", "ValidatingAdmissionPolicyBinding").expect("built in");
    for (reference, cell) in
        [(json!({ "name": "a" }), "*/a"), (json!({ "selector": { "matchLabels": { "a": "b" } } }), "a=b")]
    {
        let spec = json!({ "policyName": "p", "paramRef": reference });
        check(binding, json!({ "metadata": meta, "spec": spec }), json!(["x", "p", cell, "10m"]));
    }
    check(
        &node::NODE,
        json!({ "metadata": { "name": "x", "labels": { "node-role.kubernetes.io/voter": "" } },
            "spec": { "unschedulable": true },
            "status": { "conditions": [{ "type": "Ready", "status": "True" }], "nodeInfo": { "kubeletVersion": "v1" },
                "addresses": [{ "type": "InternalIP", "address": "10.0.0.1" }] } }),
        json!([
            "x",
            "Ready,SchedulingDisabled",
            "voter",
            "<unknown>",
            "v1",
            "10.0.0.1",
            "<none>",
            "<unknown>",
            "<unknown>",
            "<unknown>"
        ]),
    );
    check(
        &event::CORE_EVENT,
        json!({ "metadata": { "name": "x" }, "type": "Normal", "reason": "R", "message": " m\n", "count": 3,
            "involvedObject": { "kind": "Pod", "name": "p" }, "lastTimestamp": "2026-01-01T00:09:00Z",
            "source": { "component": "c", "host": "h" } }),
        json!(["60s", "Normal", "R", "pod/p", "", "c, h", "m", "<unknown>", 3, "x"]),
    );
}

#[test]
fn columns_match_upstream() {
    let check = |kind: &Kind, expect: &[(&str, &str)]| {
        let columns: Vec<(&str, &str)> = kind.columns().iter().map(|column| (column.name, column.r#type)).collect();
        assert_eq!(columns, expect, "{}", kind.kind());
    };

    let created = &[("Name", "string"), ("Created At", "date")];
    check(&limit_range::LIMIT_RANGE, created);
    check(&csi_storage_capacity::CSI_STORAGE_CAPACITY, created);
    check(&ip_address::IP_ADDRESS, &[("Name", "string"), ("ParentRef", "string")]);
    check(&webhook_configuration::MUTATING, &[("Name", "string"), ("Webhooks", "integer"), ("Age", "string")]);

    let templates = ["Name", "Containers", "Images", "Pod Labels"].map(|name| (name, "string"));
    check(&pod_template::POD_TEMPLATE, &templates);
    let scalers =
        ["Name", "Reference", "Targets", "MinPods", "MaxPods", "Replicas", "Age"].map(|name| (name, "string"));
    check(&horizontal_pod_autoscaler::HORIZONTAL_POD_AUTOSCALER, &scalers);
}

/// Decodes an object as the API server does, and returns the fields that validation rejects.
fn rejected_fields(kind: &Kind, mut object: Value) -> Vec<String> {
    kind.conform(&mut object).expect("the object has the right types");
    kind.default(&mut object);

    let mut errors = Errors::new();
    kind.validate(&object, None, &mut errors);
    errors.0.into_iter().map(|error| error.field).collect()
}

#[test]
fn validates_status_written_by_other_controllers() {
    let conditions = |condition: Value| json!({ "conditions": [condition] });
    let standard = json!({ "type": "A", "status": "True", "lastTransitionTime": "2001-02-03T04:05:06Z" });
    let warning = json!({ "typeChecking": { "expressionWarnings": [{ "fieldRef": " ", "warning": "w" }] } });
    let policy = &admission_policy::VALIDATING_ADMISSION_POLICY;
    let crd = &custom_resource_definition::CUSTOM_RESOURCE_DEFINITION;
    let rows = [
        (&api_service::API_SERVICE, conditions(json!({ "type": "A", "status": "Yes" })), "conditions[0].status"),
        (&flow_control::FLOW_SCHEMA, conditions(json!({ "status": "True" })), "conditions[0].type"),
        (&flow_control::PRIORITY_LEVEL_CONFIGURATION, conditions(json!({})), "conditions[0].type"),
        (policy, conditions(standard), "conditions[0].reason"),
        (policy, warning, "typeChecking.expressionWarnings[0].fieldRef"),
        (crd, json!({ "acceptedNames": { "kind": "", "plural": "Tabs" } }), "acceptedNames.plural"),
    ];

    for (kind, status, field) in rows {
        let mut found = rejected_fields(kind, json!({ "status": status }));
        found.retain(|field| field.starts_with("status"));
        assert_eq!(found, [format!("status.{field}")], "{}", kind.kind());
    }
}

#[test]
fn device_attribute_may_be_an_empty_string() {
    let pool = json!({ "name": "p", "generation": 1, "resourceSliceCount": 1 });
    let devices = json!([{ "name": "d", "attributes": { "serial": { "string": "" } } }]);
    let slice = json!({ "spec": { "driver": "a.example.com", "pool": pool, "allNodes": true, "devices": devices } });
    assert_eq!(rejected_fields(&resource_slice::RESOURCE_SLICE, slice), [""; 0]);
}

#[test]
fn limit_range_without_a_name_is_named_after_its_uid() {
    let mut range = json!({ "metadata": { "uid": "u" } });
    (limit_range::LIMIT_RANGE.hooks().prepare_create)(&mut range, &Ctx { now: Timestamp::UNIX_EPOCH });
    assert_eq!(meta::name(&range), "u");
}

#[test]
fn rejects_invalid_annotations_and_inline_volumes() {
    let check = |kind: &Kind, object: Value, expected: &[&str]| {
        let mut errors = Errors::new();
        (kind.hooks().validate_ratcheted)(&object, &mut errors);
        assert_eq!(errors.0.iter().map(|error| error.field.as_str()).collect::<Vec<_>>(), expected, "{object}");
    };
    let annotated = |key: &str, value: &str| json!({ "metadata": { "annotations": { key: value } } });

    let key = "scheduler.alpha.kubernetes.io/tolerations";
    check(&pod::POD, annotated(key, r#"[{"key":"a","operator":"Exists"}]"#), &[]);
    check(&pod::POD, annotated(key, "["), &["metadata.annotations"]);
    check(&pod::POD, annotated(key, r#"[{"key":1}]"#), &["metadata.annotations"]);
    check(&pod::POD, annotated(key, "[{}]"), &[&format!("metadata.annotations.{key}[0].operator")]);

    let key = "scheduler.alpha.kubernetes.io/taints";
    check(&node::NODE, annotated(key, r#"[{"key":"a","effect":"NoSchedule"}]"#), &[]);
    check(&node::NODE, annotated(key, r#"[{"key":"a"}]"#), &[&format!("metadata.annotations.{key}[0].effect")]);

    let key = "scheduler.alpha.kubernetes.io/preferAvoidPods";
    let avoided = r#"{"preferAvoidPods":[{"podSignature":{"podController":{"controller":true}}},{}]}"#;
    check(&node::NODE, annotated(key, avoided), &[&format!("metadata.annotations.{key}[1].PodSignature")]);
    check(&node::NODE, annotated(key, "[]"), &["metadata.annotations.AvoidPods"]);

    let kind = &custom_resource_definition::CUSTOM_RESOURCE_DEFINITION;
    let approved = |value: &str| {
        let mut definition = annotated("api-approved.kubernetes.io", value);
        definition["spec"] = json!({ "group": "a.k8s.io" });
        definition
    };
    check(kind, approved("https://example.com/pull/1"), &[]);
    check(kind, approved("unapproved, a test"), &[]);
    check(kind, approved("yes"), &["metadata.annotations[api-approved.kubernetes.io]"]);

    let kind = &volume_attachment::VOLUME_ATTACHMENT;
    let inline = |spec: Value| json!({ "spec": { "source": { "inlineVolumeSpec": spec } } });
    let path = |field: &str| format!("spec.source.inlineVolumeSpec.{field}");
    let csi = json!({ "driver": "example.com", "volumeHandle": "a" });
    check(kind, inline(json!({ "csi": csi, "accessModes": ["ReadWriteOnce"] })), &[]);
    check(
        kind,
        inline(json!({ "hostPath": { "path": "/" }, "volumeMode": "Block" })),
        &[&path("csi"), &path("hostPath"), &path("volumeMode"), &path("accessModes")],
    );
}
