//! Checks that remembered steps give the same results as repeated ones, and that they keep objects shared.

use api_json::json;

use super::*;
use crate::kinds::Kind;
use crate::kinds::deployment::DEPLOYMENT;
use crate::kinds::pod::POD;

fn spec() -> Value {
    let container = json!({
        "name": "a",
        "image": "a:1",
        "ports": [{"containerPort": 80}],
        "resources": {"limits": {"cpu": "0.5"}},
        "readinessProbe": {"httpGet": {"port": 80}},
    });
    json!({"containers": [container], "volumes": [{"name": "v"}]})
}

fn pod() -> Value {
    json!({"metadata": {"name": "a"}, "spec": spec(), "status": {"phase": "Pending"}})
}

/// Runs the steps of a write that remember their results.
fn normalize(kind: &Kind, object: &mut Value) -> Vec<String> {
    let warnings = kind.conform(object).unwrap();
    crate::gates::drop_disabled(kind, object, None);
    kind.default(object);
    warnings
}

fn without_notes(object: &Value) -> Value {
    serde_json::from_str(&object.to_string()).unwrap()
}

#[test]
fn change_to_a_normalized_object_is_normalized() {
    let changes = [
        ("/spec", "hostNetwork", json!(true)),
        ("/spec", "dnsPolicy", json!("")),
        ("/spec", "unknown", json!(1)),
        ("/spec/containers/0", "imagePullPolicy", json!(null)),
        ("/spec/containers/0", "lifecycle", json!({"stopSignal": "SIGINT"})),
        ("/spec/containers/0/ports/0", "protocol", json!(null)),
        ("/spec/containers/0/resources/limits", "memory", json!(1024)),
        ("/spec/containers/0/resources/limits", "cpu", json!("100u")),
        ("/spec/containers/0/readinessProbe/httpGet", "path", json!("")),
        ("/spec/volumes/0", "emptyDir", json!(null)),
        ("/status", "podIP", json!("10.0.0.1")),
    ];
    for (owner, field, value) in changes {
        let mut object = pod();
        (0..3).for_each(|_| _ = normalize(&POD, &mut object));
        object.pointer_mut(owner).unwrap()[field] = value;
        let mut fresh = without_notes(&object);
        assert_eq!(normalize(&POD, &mut object), normalize(&POD, &mut fresh), "{owner}/{field}");
        assert_eq!(object, fresh, "{owner}/{field}");
    }
}

#[test]
fn pod_from_a_normalized_template_gets_its_own_defaults() {
    let mut deployment = json!({"spec": {"template": {"spec": spec()}}});
    (0..3).for_each(|_| _ = normalize(&DEPLOYMENT, &mut deployment));

    let mut pod = deployment["spec"]["template"].clone();
    let mut fresh = without_notes(&pod);
    normalize(&POD, &mut pod);
    normalize(&POD, &mut fresh);
    assert_eq!(pod, fresh);
    assert_eq!(pod["spec"]["containers"][0]["resources"]["requests"]["cpu"], "500m");
}

#[test]
fn status_change_leaves_the_spec_shared() {
    for (kind, mut old) in [(&POD, pod()), (&DEPLOYMENT, json!({"spec": {"template": {"spec": spec()}}}))] {
        normalize(kind, &mut old);
        let mut new = old.clone();
        new["status"]["observedGeneration"] = json!(2);
        normalize(kind, &mut new);
        assert!(new["spec"].as_object().unwrap().is_same(old["spec"].as_object().unwrap()), "{}", kind.kind());
    }
}

#[test]
fn object_that_conforms_to_one_type_is_checked_for_another() {
    let mut object = pod();
    (0..2).for_each(|_| _ = normalize(&POD, &mut object));
    assert!(normalize(&DEPLOYMENT, &mut object).contains(&r#"unknown field "spec.containers""#.to_owned()));
}

#[test]
fn remembered_size_is_exact_on_both_sides_of_its_limits() {
    for (depth, count) in [(2, 0), (3, 1), (31, 2047), (32, 5), (5, 2048), (90, 70_000)] {
        let mut value = json!({"list": vec![json!({}); count]});
        for _ in if count == 0 { 2..depth } else { 3..depth } {
            value = json!({"inner": value});
        }
        for size in [Size::of(&value), Size::of(&value)] {
            assert_eq!((size.depth, size.list_objects), (depth, count));
        }
    }
}
