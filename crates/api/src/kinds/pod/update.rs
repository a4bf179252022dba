//! Validation of updates to pods and their subresources.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/#pod-update-and-replacement> and
//! <https://kubernetes.io/docs/tasks/configure-pod-container/resize-container-resources/>.

use std::collections::HashSet;

use api_json::{Value, json};

use super::super::read::{entries, indexed, items, text, texts};
use super::{app_armor, validate};
use crate::field::{Errors, Path};
use crate::{gotext, meta};

mod reported;
mod resize;
mod status;

const SPEC: Path<'static> = Path::new("spec");

/// The mutable fields, as upstream's error message lists them.
const CHANGEABLE: &str = "`spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

/// The container lists whose images may change.
const CONTAINERS: [&str; 2] = ["containers", "initContainers"];

/// Maximum number of differences shown in a message.
const DIFFERENCES_MAX: usize = 16;

/// Validates an update of the main resource.
pub(super) fn spec(new: &Value, old: &Value, errors: &mut Errors) {
    annotations(new, old, errors);

    for list in CONTAINERS {
        // The checks below pair containers by position, so they need lists of equal length.
        if !check_same_length(new, old, list, errors) {
            return;
        }
    }
    if !deadline(new, old, errors) {
        return;
    }

    tolerations(new, old, errors);
    gates(new, old, errors);

    let comparable = without_permitted_changes(new, old, errors);
    let old_spec = old.get("spec").unwrap_or(&Value::Null);
    let new_spec = comparable.get("spec").unwrap_or(&Value::Null);
    if old_spec != new_spec {
        let why =
            format!("pod updates may not change fields other than {CHANGEABLE}\n{}", difference(old_spec, new_spec));
        errors.forbidden(&SPEC, why);
    }
}

/// Validates an update through the subresource `part`.
pub(super) fn part(part: &str, new: &Value, old: &Value, errors: &mut Errors) {
    match part {
        "status" => status::check(new, old, errors),
        "ephemeralcontainers" => ephemeral(new, old, errors),
        "resize" => resize::check(new, old, errors),
        _ => spec(new, old, errors),
    }
}

/// Checks that the mirror pod annotation and the AppArmor annotations are not added, removed or changed. Pod Security
/// evaluates an AppArmor annotation only on a new pod, but the node reads it at each start of the container.
fn annotations(new: &Value, old: &Value, errors: &mut Errors) {
    let metadata = Path::new("metadata");
    let path = metadata.child("annotations");
    let description = |key: &str| match key {
        validate::MIRROR => Some("mirror pod annotation"),
        _ => key.starts_with(app_armor::ANNOTATION).then_some("AppArmor annotations"),
    };

    for (key, value) in entries(old, "/metadata/annotations") {
        if let Some(what) = description(key).filter(|_| meta::annotation(new, key) != value.as_str()) {
            errors.forbidden(&path.key(key), format!("may not remove or update {what}"));
        }
    }
    for (key, _) in entries(new, "/metadata/annotations") {
        if let Some(what) = description(key).filter(|_| meta::annotation(old, key).is_none()) {
            errors.forbidden(&path.key(key), format!("may not add {what}"));
        }
    }
}

/// Checks that a container list keeps its length, and returns whether it does.
fn check_same_length(new: &Value, old: &Value, list: &str, errors: &mut Errors) -> bool {
    let pointer = format!("/spec/{list}");
    let path = SPEC.child(list);
    let after = items(new, &pointer).len();
    let before = items(old, &pointer).len();
    if after != before {
        errors.forbidden(&path, "pod updates may not add or remove containers");
    }
    after == before
}

/// `activeDeadlineSeconds` may be set or reduced. Returns whether to continue validating.
fn deadline(new: &Value, old: &Value, errors: &mut Errors) -> bool {
    let path = SPEC.child("activeDeadlineSeconds");
    let seconds = |pod: &Value| pod.pointer("/spec/activeDeadlineSeconds").and_then(Value::as_i64);

    match (seconds(new), seconds(old)) {
        (Some(after), _) if !(0..=i64::from(i32::MAX)).contains(&after) => {
            errors.invalid(&path, after, format!("must be between 0 and {}, inclusive", i32::MAX));
            false
        }
        (Some(after), Some(before)) if before < after => {
            errors.invalid(&path, after, "must be less than or equal to previous value");
            false
        }
        (None, Some(_)) => {
            errors.invalid(&path, Value::Null, "must not update from a positive integer to nil value");
            true
        }
        _ => true,
    }
}

/// Checks that tolerations are only added, or changed in their `tolerationSeconds`.
fn tolerations(new: &Value, old: &Value, errors: &mut Errors) {
    let path = SPEC.child("tolerations");
    let list = items(new, "/spec/tolerations");
    let without_time = |toleration: &Value| {
        let mut plain = toleration.clone();
        plain.as_object_mut().map(|fields| fields.remove("tolerationSeconds"));
        plain
    };

    let after: HashSet<Value> = list.iter().map(without_time).collect();
    let is_retained = |old: &Value| after.contains(&without_time(old));
    if !items(old, "/spec/tolerations").iter().all(is_retained) {
        errors.forbidden(&path, "existing toleration can not be modified except its tolerationSeconds");
    }
}

/// Checks that scheduling gates are only removed.
fn gates(new: &Value, old: &Value, errors: &mut Errors) {
    let path = SPEC.child("schedulingGates");
    let before = texts(items(old, "/spec/schedulingGates"), "/name");
    for (index, gate) in items(new, "/spec/schedulingGates").iter().enumerate() {
        let name = text(gate, "/name");
        if !before.contains(name) {
            let why = format!("only deletion is allowed, but found new scheduling gate '{name}'");
            errors.forbidden(&path.index(index).child("name"), why);
        }
    }
}

/// Returns the new pod with all mutable fields reset to their old values.
fn without_permitted_changes(new: &Value, old: &Value, errors: &mut Errors) -> Value {
    let mut comparable = json!({ "spec": new.get("spec").cloned().unwrap_or_default() });
    for list in CONTAINERS {
        let before = items(old, &format!("/spec/{list}"));
        let after = comparable.pointer_mut(&format!("/spec/{list}")).and_then(Value::as_array_mut);
        for (container, before) in after.into_iter().flatten().zip(before) {
            restore(container, before, "image");
        }
    }

    let none = Value::Null;
    let before = old.get("spec").unwrap_or(&none);
    let Some(spec) = comparable.get_mut("spec") else { return comparable };
    for field in ["activeDeadlineSeconds", "schedulingGates", "tolerations"] {
        restore(spec, before, field);
    }

    let grace = |spec: &Value| spec.get("terminationGracePeriodSeconds").and_then(Value::as_i64);
    // Defaulting turns a negative grace period into 1, which must not count as a change.
    if grace(before).is_some_and(|seconds| seconds < 0) && grace(spec) == Some(1) {
        restore(spec, before, "terminationGracePeriodSeconds");
    }

    if !items(old, "/spec/schedulingGates").is_empty() {
        narrowed(spec, before, errors);
    }

    comparable
}

fn restore(new: &mut Value, old: &Value, field: &str) {
    super::super::read::carry_over(new, old, field);
}

/// While a pod has scheduling gates, its node selector and node affinity may become stricter.
///
/// Reports any other change to them, and then resets both in `spec`, so that the comparison of the specs ignores them.
fn narrowed(spec: &mut Value, before: &Value, errors: &mut Errors) {
    let empty = json!({});
    let selector = spec.get("nodeSelector").unwrap_or(&empty);
    let old = before.get("nodeSelector").unwrap_or(&empty);
    let is_retained = old.as_object().is_none_or(|old| old.iter().all(|(key, value)| selector.get(key) == Some(value)));
    if !is_retained {
        let why = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.invalid(&SPEC.child("nodeSelector"), selector.clone(), why);
    }
    restore(spec, before, "nodeSelector");

    node_affinity(spec, before, errors);

    if spec.pointer("/affinity/nodeAffinity") == before.pointer("/affinity/nodeAffinity") {
        return;
    }

    let new_affinity = spec.get("affinity").cloned();
    let old_affinity = before.get("affinity");
    let mut affinity = new_affinity.unwrap_or_else(|| json!({}));
    restore(&mut affinity, old_affinity.unwrap_or(&empty), "nodeAffinity");
    if old_affinity.is_none() && affinity == empty {
        spec.as_object_mut().map(|spec| spec.remove("affinity"));
    } else {
        spec["affinity"] = affinity;
    }
}

/// Checks that the required node affinity only gains requirements, at the end of its existing terms.
fn node_affinity(spec: &Value, before: &Value, errors: &mut Errors) {
    const TERMS: &str = "/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
    let affinity = SPEC.child("affinity");
    let list = "requiredDuringSchedulingIgnoredDuringExecution";
    let path = affinity.child("nodeAffinity");
    let path = path.child(list);
    let path = path.child("nodeSelectorTerms");
    let new = items(spec, TERMS);
    let old = items(before, TERMS);

    if !old.is_empty() && old.len() != new.len() {
        let why = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        return errors.invalid(&path, new.to_vec(), why);
    }

    for (index, (new, old)) in new.iter().zip(old).enumerate() {
        let was_empty = ["/matchExpressions", "/matchFields"].iter().all(|list| items(old, list).is_empty());
        let has_only_additions = ["/matchExpressions", "/matchFields"].iter().all(|list| {
            let new = items(new, list);
            let old = items(old, list);
            if was_empty { new.is_empty() } else { new.starts_with(old) }
        });
        if !has_only_additions {
            errors.invalid(&path.index(index), new.clone(), "only additions are allowed (no mutations or deletions)");
        }
    }
}

/// Ephemeral containers may be added, but not removed or changed.
fn ephemeral(new: &Value, old: &Value, errors: &mut Errors) {
    annotations(new, old, errors);
    if meta::annotation(old, validate::MIRROR).is_some() {
        // Upstream returns this error alone.
        errors.0.clear();
        return errors.forbidden(&Path::new(""), "static pods do not support ephemeral containers");
    }

    let path = SPEC.child("ephemeralContainers");
    let list = indexed(items(new, "/spec/ephemeralContainers"), "/name");
    for before in items(old, "/spec/ephemeralContainers") {
        let name = gotext::quote(text(before, "/name"));
        match list.get(text(before, "/name")).copied() {
            None => errors.forbidden(&path, format!("existing ephemeral containers {name} may not be removed\n")),
            Some(after) if after != before => {
                let diff = difference(before, after);
                errors.forbidden(&path, format!("existing ephemeral containers {name} may not be changed\n{diff}"));
            }
            Some(_) => {}
        }
    }
}

/// Formats a diff with a `-` and a `+` line for each changed field.
pub(in crate::kinds) fn difference(old: &Value, new: &Value) -> String {
    let mut lines = Vec::new();
    compare(old, new, &mut String::new(), &mut lines);
    if lines.len() > 2 * DIFFERENCES_MAX {
        lines.truncate(2 * DIFFERENCES_MAX);
        lines.push("  ...".to_owned());
    }

    lines.join("\n")
}

/// Collects diff lines recursively. The parser bounds the depth.
fn compare(old: &Value, new: &Value, field_path: &mut String, lines: &mut Vec<String>) {
    if lines.len() > 2 * DIFFERENCES_MAX {
        return;
    }

    let length = field_path.len();
    match (old, new) {
        (Value::Object(left), Value::Object(right)) => {
            let added = right.keys().filter(|key| !left.contains_key(key));
            for key in left.keys().chain(added) {
                field_path.push_str(if length == 0 { "" } else { "." });
                field_path.push_str(key);
                compare(
                    left.get(key).unwrap_or(&Value::Null),
                    right.get(key).unwrap_or(&Value::Null),
                    field_path,
                    lines,
                );
                field_path.truncate(length);
            }
        }
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
            for (index, (left, right)) in left.iter().zip(right).enumerate() {
                field_path.push_str(&format!("[{index}]"));
                compare(left, right, field_path, lines);
                field_path.truncate(length);
            }
        }
        (left, right) if left == right => {}
        (left, right) => {
            let sides = [("-", left), ("+", right)].into_iter().filter(|(_, side)| !side.is_null());
            lines.extend(sides.map(|(sign, side)| format!("{sign} {field_path}: {}", gotext::json(side))));
        }
    }
}

#[cfg(test)]
mod tests;
