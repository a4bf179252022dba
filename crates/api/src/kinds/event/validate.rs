//! Validation of Events: lenient for legacy Events, strict for those with an `eventTime`.

use api_json::Value;

use crate::field::{Errors, Path};
use crate::kinds::read::text;
use crate::{meta, names};

/// Maximum length of `reason`, `action` and `reportingInstance`.
const FIELD_MAX: usize = 128;

/// Maximum length of the message of an Event with an `eventTime`.
const NOTE_MAX: usize = 1024;

const OBJECT: Path<'static> = Path::new("involvedObject");

pub(super) fn core(event: &Value, errors: &mut Errors) {
    let object_namespace = text(event, "/involvedObject/namespace");
    common(event, object_namespace, "reportingComponent", "message", errors);
}

/// Validates an Event of the events.k8s.io API.
pub(super) fn events(event: &Value, errors: &mut Errors) {
    if text(event, "/eventTime").is_empty() {
        errors.required(&Path::new("eventTime"), "");
    }

    let kind = text(event, "/type");
    if !matches!(kind, "Normal" | "Warning") {
        errors.invalid(&Path::new("type"), "", format!("has invalid value: {kind}"));
    }

    if let Some(series) = event.get("series") {
        let path = Path::new("series");
        if series["count"].as_i64() < Some(2) {
            errors.invalid(&path.child("count"), "", "should be at least 2");
        }
        if series["lastObservedTime"].is_null() {
            errors.required(&path.child("lastObservedTime"), "");
        }
    }

    common(event, text(event, "/regarding/namespace"), "reportingController", "note", errors);
}

/// Rejects the fields of an events.k8s.io Event that only core v1 can set.
pub(super) fn deprecated_fields(event: &Value, errors: &mut Errors) {
    let has_source = event["deprecatedSource"].as_object().is_some_and(|source| !source.is_empty());
    let fields = [
        ("firstTimestamp", !event["deprecatedFirstTimestamp"].is_null()),
        ("lastTimestamp", !event["deprecatedLastTimestamp"].is_null()),
        ("count", !event["deprecatedCount"].is_null()),
        ("source", has_source),
    ];
    for (field, _) in fields.into_iter().filter(|(_, is_set)| *is_set) {
        errors.invalid(&Path::new(field), "", "needs to be unset");
    }
}

/// Through events.k8s.io, only the metadata and the series can change. Errors name the fields as core v1 does.
pub(super) fn events_update(new: &Value, old: &Value, errors: &mut Errors) {
    const IMMUTABLE: &[(&str, &str)] = &[
        ("regarding", "involvedObject"),
        ("reason", "reason"),
        ("note", "message"),
        ("deprecatedSource", "source"),
        ("deprecatedFirstTimestamp", "firstTimestamp"),
        ("deprecatedLastTimestamp", "lastTimestamp"),
        ("deprecatedCount", "count"),
        ("type", "type"),
        ("eventTime", "eventTime"),
        ("action", "action"),
        ("related", "related"),
        ("reportingController", "reportingController"),
        ("reportingInstance", "reportingInstance"),
    ];

    let is_unset =
        |value: &Value| value.is_null() || value == "" || value.as_object().is_some_and(|map| map.is_empty());
    for (field, reported) in IMMUTABLE {
        let new = &new[field];
        let old = &old[field];
        // `related` is the only one for which empty differs from absent.
        if new != old && (*field == "related" || !(is_unset(new) && is_unset(old))) {
            errors.invalid(&Path::new(reported), new.clone(), "field is immutable");
        }
    }
}

/// Validates what both Event APIs share. `reporter` and `note` are the names of those two fields in the API at hand.
fn common(event: &Value, object_namespace: &str, reporter: &str, note: &str, errors: &mut Errors) {
    let namespace = meta::namespace(event);
    // An Event about a cluster-scoped object is in a fixed namespace. Only an Event without `eventTime` must be in the
    // namespace of its object.
    let agrees = match (text(event, "/eventTime").is_empty(), object_namespace) {
        (true, "") => matches!(namespace, "" | "default"),
        (true, object_namespace) => object_namespace == namespace,
        (false, "") => matches!(namespace, "default" | "kube-system"),
        (false, _) => true,
    };
    if !agrees {
        errors.invalid(&OBJECT.child("namespace"), object_namespace, "does not match event.namespace");
    }

    if !text(event, "/eventTime").is_empty() {
        new_style(event, reporter, note, errors);
    }

    for message in names::dns1123_subdomain(namespace) {
        errors.invalid(&Path::new("namespace"), namespace, message);
    }
}

/// Validates the fields that an Event with an `eventTime` must have. `reporter` and `note` are field names.
fn new_style(event: &Value, reporter: &str, note: &str, errors: &mut Errors) {
    let field = |name: &str| event.get(name).and_then(Value::as_str).unwrap_or_default();
    match field(reporter) {
        "" => errors.required(&Path::new(reporter), ""),
        name => {
            for message in names::qualified_name(name) {
                errors.invalid(&Path::new(reporter), name, message);
            }
        }
    }

    for name in ["reportingInstance", "action", "reason"] {
        match field(name).len() {
            0 => errors.required(&Path::new(name), ""),
            1..=FIELD_MAX => {}
            _ => errors.invalid(&Path::new(name), "", format!("can have at most {FIELD_MAX} characters")),
        }
    }

    if field(note).len() > NOTE_MAX {
        errors.invalid(&Path::new(note), "", format!("can have at most {NOTE_MAX} characters"));
    }
}
