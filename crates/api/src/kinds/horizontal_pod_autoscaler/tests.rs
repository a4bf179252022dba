//! Tests of autoscaler defaults, validation, version conversion and Table cells.

use super::*;
use crate::kinds::read::{items, text};

fn defaulted(spec: Value) -> Value {
    let mut one = json!({ "apiVersion": "autoscaling/v2", "metadata": { "name": "a" }, "spec": spec });
    default(&mut one);
    one
}

fn target(name: &str) -> Value {
    json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": name })
}

#[test]
fn defaults_to_cpu_utilization() {
    let one = defaulted(json!({ "maxReplicas": 3, "scaleTargetRef": target("web"), "behavior": { "scaleDown": {} } }));
    assert_eq!(one["spec"]["minReplicas"], 1);
    assert_eq!(targets(&one), "cpu: <unknown>/80%");
    assert_eq!(one["spec"]["behavior"]["scaleUp"]["policies"][0]["value"], 4);
    assert!(one["spec"]["behavior"]["scaleDown"].get("stabilizationWindowSeconds").is_none());
}

#[test]
fn rejects_invalid_specs() {
    let check = |spec: Value, expect: &[&str]| {
        let mut errors = Errors::new();
        validate::autoscaler(&defaulted(spec), &mut errors);
        let messages: Vec<String> = errors.0.iter().map(ToString::to_string).collect();
        assert_eq!(messages, expect);
    };

    check(json!({ "maxReplicas": 1, "scaleTargetRef": target("web") }), &[]);
    check(
        json!({ "minReplicas": 2, "maxReplicas": 1, "scaleTargetRef": { "kind": "Deployment" } }),
        &[
            "spec.maxReplicas: Invalid value: 1: must be greater than or equal to `minReplicas`",
            "spec.scaleTargetRef.name: Required value",
            r#"spec.scaleTargetRef.apiVersion: Invalid value: "": apiVersion must specify API group"#,
        ],
    );

    let pods = json!({ "type": "Pods", "pods": { "metric": { "name": "rps" }, "target": { "type": "AverageValue" } } });
    check(
        json!({ "maxReplicas": 1, "scaleTargetRef": target("web"), "metrics": [pods] }),
        &["spec.metrics[0].pods.target.averageValue: Required value: must specify a positive target averageValue"],
    );
}

#[test]
fn zero_replicas_need_an_object_or_external_metric() {
    let value = json!({ "type": "Value", "value": "5" });
    let external = json!({ "type": "External", "external": { "metric": { "name": "a" }, "target": value } });
    let source = json!({ "describedObject": target("a"), "metric": { "name": "a" }, "target": value });
    let object = json!({ "type": "Object", "object": source });
    let forbidden = "spec.metrics: Forbidden: must specify at least one Object or External metric to support scaling \
                     to zero replicas";

    for (min, metrics, expect) in [
        (0, json!([external]), ""),
        (0, json!([cpu_metric(50), object]), ""),
        (0, json!([cpu_metric(50)]), forbidden),
        (-1, json!([external]), "spec.minReplicas: Invalid value: -1: must be greater than or equal to 0"),
    ] {
        let spec = json!({ "minReplicas": min, "maxReplicas": 1, "scaleTargetRef": target("web"), "metrics": metrics });
        let mut errors = Errors::new();
        validate::autoscaler(&defaulted(spec), &mut errors);
        assert_eq!(errors.0.iter().map(ToString::to_string).collect::<String>(), expect);
    }
}

#[test]
fn generation_counts_spec_changes_in_every_version() {
    let mut stored = defaulted(json!({ "maxReplicas": 3, "scaleTargetRef": target("web") }));
    prepare_create(&mut stored, &Ctx { now: Timestamp::UNIX_EPOCH });

    for kind in [&HORIZONTAL_POD_AUTOSCALER, &HORIZONTAL_POD_AUTOSCALER_V1] {
        for (change, generation) in [
            (json!({ "metadata": { "annotations": { "a": "b" } } }), 1),
            (json!({ "status": { "conditions": [{ "type": "AbleToScale", "status": "True" }] } }), 1),
            (json!({ "spec": { "maxReplicas": 4 } }), 2),
            (json!({ "spec": { "behavior": { "scaleUp": { "selectPolicy": "Min" } } } }), 2),
        ] {
            let mut old = stored.clone();
            let mut new = stored.clone();
            crate::patch::merge_parsed(&mut new, &change);
            kind.from_storage(&mut old);
            kind.from_storage(&mut new);

            (kind.hooks().prepare_update)(&mut new, &old);
            assert_eq!(crate::meta::generation(&new), generation, "{}: {change}", kind.version());
        }
    }
}

#[test]
fn v1_conversion_is_lossless() {
    let pods = json!({ "type": "Pods", "pods": { "metric": { "name": "rps" }, "target": { "type": "AverageValue", "averageValue": "5" } } });
    let spec =
        json!({ "maxReplicas": 3, "scaleTargetRef": target("web"), "metrics": [pods, cpu_metric(50)], "behavior": {} });
    let stored = defaulted(spec);

    let mut seen = stored.clone();
    HORIZONTAL_POD_AUTOSCALER_V1.from_storage(&mut seen);
    assert_eq!(seen["spec"]["targetCPUUtilizationPercentage"], 50);
    assert!(seen["spec"].get("metrics").is_none());
    assert_eq!(v1::targets(&seen), "<unknown>/5, cpu: <unknown>/50%");

    HORIZONTAL_POD_AUTOSCALER_V1.to_storage(&mut seen);
    assert_eq!(seen, stored);
}

#[test]
fn v1_has_defaults_and_validation_of_v2() {
    let kind = &HORIZONTAL_POD_AUTOSCALER_V1;
    let mut one = json!({ "metadata": { "name": "a" }, "spec": { "maxReplicas": 3, "scaleTargetRef": target("web") } });
    kind.default(&mut one);
    assert_eq!((&one["spec"]["minReplicas"], &one["spec"]["targetCPUUtilizationPercentage"]), (&json!(1), &json!(80)));

    one["spec"]["maxReplicas"] = 0.into();
    let mut errors = Errors::new();
    (kind.hooks().validate)(&one, &mut errors);
    assert_eq!(errors.0.len(), 2, "{errors:?}");

    kind.to_storage(&mut one);
    assert_eq!((text(&one, "/apiVersion"), items(&one, "/spec/metrics").len()), ("autoscaling/v2", 1));
    kind.from_storage(&mut one);
    assert_eq!(text(&one, "/apiVersion"), "autoscaling/v1");
}

#[test]
fn v2beta2_is_an_alias_of_v2() {
    let kind = &HORIZONTAL_POD_AUTOSCALER_V2BETA2;
    let mut one = json!({ "metadata": { "name": "a" }, "spec": { "maxReplicas": 3, "scaleTargetRef": target("web") } });
    kind.default(&mut one);

    let seen = one.clone();
    kind.to_storage(&mut one);
    assert_eq!((text(&one, "/apiVersion"), &one["spec"]), ("autoscaling/v2", &seen["spec"]));
    assert!((kind.hooks().warnings)(&seen)[0].contains("use autoscaling/v2"));
}
