//! Defaults, validation, columns and subresources shared by the kinds that create pods from a template.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/>.

use api_json::{Value, json};

use super::Column;
use super::columns::NONE;
use super::pod::{self, template};
use super::read::{carry_over, child, items, text};
use crate::field::{Errors, Path};
use crate::{meta, selector};

pub mod percent;
pub mod scale;

pub(super) const SPEC: Path<'static> = Path::new("spec");

pub(super) const STATUS: Path<'static> = Path::new("status");

/// The error message for a negative count.
pub(super) const NOT_NEGATIVE: &str = "must be greater than or equal to 0";

/// The Containers column.
pub(super) const CONTAINERS: Column =
    Column::text("Containers", "Names of the containers.", 1, |object, _| containers(object, "/name").into());

/// The Images column.
pub(super) const IMAGES: Column =
    Column::text("Images", "Images of the containers.", 1, |object, _| containers(object, "/image").into());

/// The Selector column.
pub(super) const SELECTOR: Column =
    Column::text("Selector", "Labels of the pods.", 1, |object, _| selector_text(object).into());

/// Creates an integer column.
pub(super) const fn number(
    name: &'static str,
    description: &'static str,
    cell: fn(&Value, jiff::Timestamp) -> Value,
) -> Column<'static> {
    Column { r#type: "integer", ..Column::text(name, description, 0, cell) }
}

/// Returns the integer at a JSON pointer, or 0 if it is absent.
#[must_use]
pub fn count(object: &Value, pointer: &str) -> i64 {
    object.pointer(pointer).and_then(Value::as_i64).unwrap_or_default()
}

/// Returns the warnings for a workload's pod template.
pub(super) fn warnings(object: &Value) -> Vec<String> {
    let mut messages = Vec::new();
    if let Some(pods) = object.pointer("/spec/template") {
        pod::warnings::template(pods, &SPEC.child("template"), &mut messages);
    }
    messages
}

/// Parses a workload's pod selector, which is a label map or a LabelSelector. An invalid selector matches nothing.
#[must_use]
pub fn selector(object: &Value) -> selector::Labels {
    let selector = object.pointer("/spec/selector").unwrap_or(&Value::Null);
    let labels = selector.as_object().filter(|labels| !labels.is_empty() && labels.values().all(Value::is_string));
    let parsed = match labels {
        Some(labels) => selector::Labels::from_object(&json!({ "matchLabels": labels })),
        None => selector::Labels::from_object(selector),
    };
    parsed.unwrap_or_else(|_| selector::Labels::nothing())
}

fn containers(object: &Value, field: &str) -> String {
    let names = items(object, "/spec/template/spec/containers").iter().map(|one| text(one, field));
    names.collect::<Vec<_>>().join(",")
}

fn selector_text(object: &Value) -> String {
    let selector = selector(object).to_string();
    if selector.is_empty() { NONE.to_owned() } else { selector }
}

/// Sets a field of `spec` if it is absent.
pub(super) fn fill(object: &mut Value, field: &str, value: impl Into<Value>) {
    let Some(spec) = child(object, "spec") else { return };
    spec.entry(field).or_insert_with(|| value.into());
}

/// Applies defaults to the pod template, if there is one.
pub(super) fn default_template(object: &mut Value) {
    if let Some(template) = object.pointer_mut("/spec/template") {
        template::default(template);
    }
}

/// Sets the generation to 1 and replaces the client's status with `status`.
pub(super) fn prepare_create(object: &mut Value, status: Value) {
    meta::set_generation(object, 1);
    object["status"] = status;
}

/// Restores the status, and increments the generation if the spec changed.
pub(super) fn prepare_update(new: &mut Value, old: &Value) {
    carry_over(new, old, "status");
    if new.get("spec") != old.get("spec") {
        meta::set_generation(new, meta::generation(old) + 1);
    }
}

/// Checks that a field is not negative.
pub(super) fn not_negative(object: &Value, parent: &Path<'_>, field: &str, errors: &mut Errors) {
    let pointer = format!("/{parent}/{field}").replace('.', "/");
    if let Some(number) = object.pointer(&pointer).and_then(Value::as_i64).filter(|number| *number < 0) {
        errors.invalid(&parent.child(field), number, NOT_NEGATIVE);
    }
}

/// The differences between kinds in selector and template validation.
pub(super) struct SelectorMessages {
    /// Whether the selector is required.
    pub(super) required: bool,
    /// The message for an empty selector.
    pub(super) empty: &'static str,
    /// The message for an invalid selector. With `None`, no further error is added and the template is still validated.
    pub(super) invalid: Option<&'static str>,
    /// The kind named in the `activeDeadlineSeconds` error.
    pub(super) kind: &'static str,
}

/// The settings for Deployments and ReplicaSets.
pub(super) const REPLICATED: SelectorMessages = SelectorMessages {
    required: true,
    empty: "empty selector is invalid for deployment",
    invalid: Some("invalid label selector"),
    kind: "ReplicaSet",
};

/// Validates the selector and template of a workload whose pods run until they are deleted.
pub(super) fn validate_pods(object: &Value, messages: &SelectorMessages, errors: &mut Errors) {
    let at = SPEC.child("selector");
    let raw_selector = object.pointer("/spec/selector").filter(|one| one.is_object());
    match raw_selector {
        None if messages.required => errors.required(&at, ""),
        None => {}
        Some(raw_selector) => {
            selector::validate(raw_selector, &at, errors);
            if is_empty_selector(raw_selector) {
                errors.invalid(&at, raw_selector.clone(), messages.empty);
            }
        }
    }

    let parsed = raw_selector.map_or(Ok(selector::Labels::nothing()), selector::Labels::from_object);
    match (parsed, messages.invalid) {
        (Ok(selector), _) => validate_template(object, &selector, messages.kind, errors),
        (Err(_), None) => validate_template(object, &selector::Labels::everything(), messages.kind, errors),
        (Err(_), Some(why)) => errors.invalid(&at, raw_selector.cloned().unwrap_or_default(), why),
    }
}

/// Returns whether a LabelSelector has no requirements.
fn is_empty_selector(raw_selector: &Value) -> bool {
    let entries = |field| raw_selector.get(field).is_some_and(|one| one != &json!({}) && one != &json!([]));
    !entries("matchLabels") && !entries("matchExpressions")
}

/// Validates the template of a workload whose pods run until they are deleted. The selector must match its labels.
pub(super) fn validate_template(object: &Value, selector: &selector::Labels, kind: &str, errors: &mut Errors) {
    let at = SPEC.child("template");
    let empty = json!({});
    let template = object.pointer("/spec/template").unwrap_or(&empty);

    let labels: Vec<(&str, &str)> = meta::labels(template).collect();
    if !selector.is_everything() && !selector.matches(&labels) {
        let template_labels = template.pointer("/metadata/labels").cloned().unwrap_or_default();
        let why = "`selector` does not match template `labels`";
        errors.invalid(&at.child("metadata").child("labels"), template_labels, why);
    }

    template::validate(template, &at, errors);

    let spec = at.child("spec");
    let policy = text(template, "/spec/restartPolicy");
    if policy != "Always" {
        errors.not_supported(&spec.child("restartPolicy"), policy, &["Always"]);
    }
    if template.pointer("/spec/activeDeadlineSeconds").is_some() {
        let why = format!("activeDeadlineSeconds in {kind} is not Supported");
        errors.forbidden(&spec.child("activeDeadlineSeconds"), why);
    }
}

/// Checks that the selector is unchanged.
pub(super) fn validate_selector_unchanged(new: &Value, old: &Value, errors: &mut Errors) {
    let selector = |object: &Value| object.pointer("/spec/selector").cloned().unwrap_or_default();
    if selector(new) != selector(old) {
        errors.invalid(&SPEC.child("selector"), selector(new), "field is immutable");
    }
}

/// Checks that status counters are not negative. Each entry of `limits` is a counter, the counter that bounds it, and
/// the message.
pub(super) fn validate_counts(object: &Value, counts: &[&str], limits: &[(&str, &str, &str)], errors: &mut Errors) {
    for count in counts {
        not_negative(object, &STATUS, count, errors);
    }

    for (field, limit, why) in limits {
        let of = |field: &str| count(object, &format!("/status/{field}"));
        if of(field) > of(limit) {
            errors.invalid(&STATUS.child(field), of(field), *why);
        }
    }
}

/// Checks that `collisionCount` does not decrease.
pub(super) fn validate_collisions(new: &Value, old: &Value, errors: &mut Errors) {
    let collisions = |object| count(object, "/status/collisionCount");
    if collisions(new) < collisions(old) {
        errors.invalid(&STATUS.child("collisionCount"), collisions(new), "cannot be decremented");
    }
}

#[cfg(test)]
pub(super) mod tests;
