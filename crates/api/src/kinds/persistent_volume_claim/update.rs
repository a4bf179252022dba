//! Validation of PersistentVolumeClaim updates, with upstream's field paths and messages.
//!
//! A bound claim may change its size and volume attributes class. The volume name and storage class may be set once.
//! See <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#expanding-persistent-volumes-claims>.

use api_json::{Map, Value};

use super::super::persistent_volume::fit::CLASS_ANNOTATION;
use super::super::pod::update::difference;
use super::super::read::{entries, text};
use crate::field::{Errors, Path};
use crate::quantity::{Format, Quantity};
use crate::{meta, names};

const SPEC: Path<'static> = Path::new("spec");
const STATUS: Path<'static> = Path::new("status");

const IMMUTABLE: &str = "field is immutable";

/// The valid values in `allocatedResourceStatuses`.
const RESIZES: &[&str] = &[
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
    "NodeResizePending",
];

/// Validates an update of the main resource.
pub(super) fn whole(new: &Value, old: &Value, errors: &mut Errors) {
    let mut after = spec(new);
    let before = spec(old);

    // Undo each permitted change in `after`. Any difference that is left is forbidden.
    class(new, old, &mut after, errors);
    volume(&mut after, &before);
    if text(new, "/status/phase") == "Bound" {
        resizable(&mut after, &before);
    }

    let after = Value::Object(after);
    let before = Value::Object(before);
    if after != before {
        let diff = difference(&before, &after);
        let why = format!(
            "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims\n{diff}"
        );
        errors.forbidden(&SPEC, why);
    }

    size(new, old, errors);

    let mode = |claim: &Value| claim.pointer("/spec/volumeMode").cloned().unwrap_or_default();
    if mode(new) != mode(old) {
        errors.invalid(&Path::new("volumeMode"), mode(new), IMMUTABLE);
    }

    attributes(new, old, errors);
}

/// Normalizes a spec for comparison: quantities become canonical and empty values are removed.
fn spec(claim: &Value) -> Map {
    let mut spec = claim.get("spec").and_then(Value::as_object).cloned().unwrap_or_default();
    if let Some(resources) = spec.get_mut("resources").and_then(Value::as_object_mut) {
        for amounts in resources.values_mut().filter_map(Value::as_object_mut) {
            for amount in amounts.values_mut() {
                if let Ok(read) = Quantity::from_json(amount) {
                    *amount = Quantity::from_nanos(read.nanos(), Format::BinarySi).to_string().into();
                }
            }
        }
    }

    without_empty(&mut spec);
    spec
}

/// Removes empty values recursively. The parser bounds the depth.
fn without_empty(fields: &mut Map) {
    fields.values_mut().filter_map(Value::as_object_mut).for_each(without_empty);
    let empty = |value: &Value| match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    };
    // An empty selector differs from an absent one.
    fields.retain(|name, value| !empty(value) || name == "selector");
}

/// A claim without a class may be given one. A class in the annotation may move to the field, but must not change.
///
/// Removes `storageClassName` from `after` if setting it is allowed, so that the comparison of the specs ignores it.
fn class(new: &Value, old: &Value, after: &mut Map, errors: &mut Errors) {
    const FIELD: &str = "storageClassName";
    let field =
        |claim| -> Option<String> { Some(Value::pointer(claim, "/spec/storageClassName")?.as_str()?.to_owned()) };
    let old_annotation = meta::annotation(old, CLASS_ANNOTATION);
    let new_annotation = meta::annotation(new, CLASS_ANNOTATION);

    let (None, Some(given)) = (field(old), field(new)) else {
        return check_class_annotation(old_annotation, new_annotation, errors);
    };
    if old_annotation == Some(&given) && new_annotation.is_none_or(|new_annotation| new_annotation == given) {
        after.remove(FIELD);
        return;
    }

    check_class_annotation(old_annotation, new_annotation, errors);
    if old_annotation.is_none_or(|old_annotation| old_annotation == given) {
        after.remove(FIELD);
    }
}

fn check_class_annotation(old_annotation: Option<&str>, new_annotation: Option<&str>, errors: &mut Errors) {
    if new_annotation.unwrap_or_default() != old_annotation.unwrap_or_default() {
        let metadata = Path::new("metadata");
        let path = metadata.child("annotations");
        errors.invalid(&path.child(CLASS_ANNOTATION), new_annotation.unwrap_or_default(), IMMUTABLE);
    }
}

/// Allows `volumeName` to be set once.
fn volume(after: &mut Map, before: &Map) {
    let named = |spec: &Map| spec.get("volumeName").is_some_and(|name| name != "");
    if !named(before) {
        match before.get("volumeName") {
            Some(empty) => _ = after.insert("volumeName", empty.clone()),
            None => _ = after.remove("volumeName"),
        }
    }
}

/// Resets the fields that a bound claim may change, so that the comparison ignores them.
fn resizable(after: &mut Map, before: &Map) {
    let size = before.get("resources").and_then(|resources| resources.pointer("/requests/storage"));
    let requests = after.get_mut("resources").and_then(|resources| resources.get_mut("requests"));
    if let (Some(size), Some(requests)) = (size, requests.and_then(Value::as_object_mut)) {
        requests.insert("storage", size.clone());
    }

    if after.contains_key("volumeAttributesClassName") {
        match before.get("volumeAttributesClassName") {
            Some(class) => _ = after.insert("volumeAttributesClassName", class.clone()),
            None => _ = after.remove("volumeAttributesClassName"),
        }
    }
}

/// A size request may be reduced, but must stay above the current capacity.
fn size(new: &Value, old: &Value, errors: &mut Errors) {
    let amount = |claim: &Value, pointer: &str| {
        let read = claim.pointer(pointer).and_then(|amount| Quantity::from_json(amount).ok());
        read.map_or(0, |amount| amount.nanos())
    };

    let requested = |claim| amount(claim, "/spec/resources/requests/storage");
    if requested(new) < requested(old) && requested(new) <= amount(old, "/status/capacity/storage") {
        let resources = SPEC.child("resources");
        let path = resources.child("requests");
        errors.forbidden(&path.child("storage"), "field can not be less than status.capacity");
    }
}

/// Checks that a volume attributes class is not removed once it is set.
fn attributes(new: &Value, old: &Value, errors: &mut Errors) {
    let class = |claim| -> Option<&str> { Value::pointer(claim, "/spec/volumeAttributesClassName")?.as_str() };
    let why = match (class(old), class(new)) {
        (Some(_), None) => "update from non-nil value to nil is forbidden",
        (Some(was), Some("")) if !was.is_empty() => "update from non-nil value to an empty string is forbidden",
        _ => return,
    };
    errors.forbidden(&SPEC.child("volumeAttributesClassName"), why);
}

/// Validates an update of the status subresource.
pub(super) fn status(_: &str, new: &Value, _: &Value, errors: &mut Errors) {
    let path = STATUS.child("capacity");
    for (name, amount) in entries(new, "/status/capacity") {
        non_negative(amount, &path.key(name), errors);
    }

    // Upstream's path lacks the plural of the field's name.
    let path = STATUS.child("allocatedResourceStatus");
    for (name, resize) in entries(new, "/status/allocatedResourceStatuses") {
        resource(name, &path, errors);
        if !resize.as_str().is_some_and(|resize| RESIZES.contains(&resize)) {
            errors.not_supported(&path, name, RESIZES);
        }
    }

    let path = STATUS.child("allocatedResources");
    for (name, amount) in entries(new, "/status/allocatedResources") {
        if resource(name, &path, errors) {
            non_negative(amount, &path.key(name), errors);
        }
    }
}

fn non_negative(amount: &Value, path: &Path<'_>, errors: &mut Errors) {
    let negative = Quantity::from_json(amount).ok().filter(|amount| amount.value() < 0);
    if let Some(amount) = negative {
        errors.invalid(path, amount.value(), "must be a valid resource quantity");
    }
}

/// Validates a resource name in the status and returns whether it is valid.
fn resource(name: &str, path: &Path<'_>, errors: &mut Errors) -> bool {
    let before = errors.0.len();
    for why in names::qualified_name(name) {
        errors.invalid(path, name, why);
    }

    let native = !name.contains('/') || name.contains("kubernetes.io/");
    if errors.0.len() == before && native && name != "storage" {
        errors.not_supported(path, name, &["storage"]);
    }
    errors.0.len() == before
}
