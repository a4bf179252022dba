//! Validation of Job updates.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/controllers/job/#mutable-scheduling-directives> and
//! <https://kubernetes.io/docs/concepts/workloads/controllers/job/#elastic-indexed-jobs>.

use api_json::{Map, Value};

use super::super::read::{is_true, text};
use super::super::workload::{SPEC, count};
use super::{has_condition, is_indexed, validate};
use crate::field::Errors;

/// Immutable spec fields, in validation order. The template is checked separately.
const IMMUTABLE_FIELDS: &[&str] =
    &["completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"];

/// Scheduling directives of the pod template, which may change while the Job has no pods.
const DIRECTIVES: &[&str] = &["nodeSelector", "tolerations", "schedulingGates"];

const IMMUTABLE: &str = "field is immutable";

/// Validates an update. As upstream, the spec is validated again, so its errors are reported twice.
pub(super) fn check(new: &Value, old: &Value, errors: &mut Errors) {
    validate::whole_spec(new, errors);
    completions(new, old, errors);
    check_immutable(new, old, "selector", errors);
    template(new, old, errors);
    for name in IMMUTABLE_FIELDS {
        check_immutable(new, old, name, errors);
    }
}

fn field(job: &Value, name: &str) -> Value {
    job.pointer(&format!("/spec/{name}")).cloned().unwrap_or_default()
}

fn check_immutable(new: &Value, old: &Value, name: &str, errors: &mut Errors) {
    let after = field(new, name);
    let before = field(old, name);
    if after != before {
        errors.invalid(&SPEC.child(name), after, IMMUTABLE);
    }
}

/// `completions` is immutable, except that an Indexed Job may change it together with `parallelism`.
fn completions(new: &Value, old: &Value, errors: &mut Errors) {
    if !is_indexed(new) {
        return check_immutable(new, old, "completions", errors);
    }
    let requested = field(new, "completions");
    if requested != field(old, "completions") && !requested.is_null() && requested != field(new, "parallelism") {
        errors.invalid(&SPEC.child("completions"), requested, "can only be modified in tandem with spec.parallelism");
    }
}

/// The template is immutable, except for scheduling directives and resources while a suspended Job has no active pods.
fn template(new: &Value, old: &Value, errors: &mut Errors) {
    let after = field(new, "template");
    let mut before = field(old, "template");

    let is_idle = text(old, "/status/startTime").is_empty() || has_condition(old, "Suspended");
    if is_true(old, "/spec/suspend") && is_idle && count(old, "/status/active") == 0 {
        copy_mutable(&mut before, &after);
    }

    if after != before {
        errors.invalid(&SPEC.child("template"), after, IMMUTABLE);
    }
}

/// Copies the mutable fields of the new template into the old one.
fn copy_mutable(before: &mut Value, after: &Value) {
    let part =
        |template: &Value, name: &str| template.get(name).and_then(Value::as_object).cloned().unwrap_or_default();
    let mut metadata = part(before, "metadata");
    let mut spec = part(before, "spec");
    let new_metadata = part(after, "metadata");
    let new_spec = part(after, "spec");

    ["labels", "annotations"].iter().for_each(|name| copy_field(&mut metadata, &new_metadata, name));
    DIRECTIVES.iter().for_each(|name| copy_field(&mut spec, &new_spec, name));
    affinity(&mut spec, &new_spec);
    for list in ["containers", "initContainers"] {
        resources(&mut spec, &new_spec, list);
    }

    if after.get("metadata").is_some() || !metadata.is_empty() {
        before["metadata"] = metadata.into();
    }
    before["spec"] = spec.into();
}

fn copy_field(old: &mut Map, new: &Map, name: &str) {
    match new.get(name) {
        Some(value) => _ = old.insert(name, value.clone()),
        None => _ = old.remove(name),
    }
}

/// Copies the node affinity. Other affinities are immutable.
fn affinity(old: &mut Map, new: &Map) {
    let of = |spec: &Map| spec.get("affinity").and_then(Value::as_object).cloned();
    let given = of(old);
    let requested = of(new);
    let mut merged = given.unwrap_or_default();
    copy_field(&mut merged, requested.as_ref().unwrap_or(&Map::new()), "nodeAffinity");

    if merged.is_empty() && requested.is_none() {
        old.remove("affinity");
    } else {
        old.insert("affinity", merged.into());
    }
}

/// Copies the resources of each container in `list` from the new pod spec to the old one.
fn resources(old: &mut Map, new: &Map, list: &str) {
    let requested = new.get(list).and_then(Value::as_array);
    let old_containers = old.get_mut(list).and_then(Value::as_array_mut);
    for (container, requested) in old_containers.into_iter().flatten().zip(requested.into_iter().flatten()) {
        if let (Some(container), Some(requested)) = (container.as_object_mut(), requested.as_object()) {
            copy_field(container, requested, "resources");
        }
    }
}
