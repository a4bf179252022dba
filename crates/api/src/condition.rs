//! Helpers to find, set and remove status conditions.
//!
//! See
//! <https://github.com/kubernetes/community/blob/master/contributors/devel/sig-architecture/api-conventions.md#typical-status-properties>.

use api_json::{Value, json};
use jiff::Timestamp;

use crate::field::{Errors, Path};
use crate::kinds::read::{child, items, text};
use crate::meta;

/// Finds the condition of the given type in a list.
#[must_use]
pub fn find<'a>(conditions: &'a [Value], kind: &str) -> Option<&'a Value> {
    conditions.iter().find(|condition| text(condition, "/type") == kind)
}

/// Returns the condition of the given type from an object's status.
#[must_use]
pub fn of<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    find(items(object, "/status/conditions"), kind)
}

/// Returns whether the object has this condition with status `True`.
#[must_use]
pub fn holds(object: &Value, kind: &str) -> bool {
    of(object, kind).is_some_and(|condition| text(condition, "/status") == "True")
}

/// Returns the `lastTransitionTime` for a condition: the previous one if the status is unchanged, otherwise `now`.
#[must_use]
pub fn transition_time(before: Option<&Value>, status: &str, now: Timestamp) -> String {
    let same = before
        .filter(|condition| text(condition, "/status") == status)
        .map(|condition| text(condition, "/lastTransitionTime"));
    same.filter(|time| !time.is_empty()).map_or_else(|| meta::time(now), str::to_owned)
}

/// Adds a condition to a status, or replaces the one of the same type in place. Fills in `lastTransitionTime` if it is
/// missing.
pub fn set(status: &mut Value, mut condition: Value, now: Timestamp) {
    if status.is_null() {
        *status = json!({});
    }

    let Some(fields) = status.as_object_mut() else { return };
    let list = fields.entry("conditions").or_insert(Value::Null);
    if !list.is_array() {
        *list = json!([]);
    }

    let Some(list) = list.as_array_mut() else { return };
    let position = list.iter().position(|existing| existing["type"] == condition["type"]);
    if condition.get("lastTransitionTime").is_none() {
        let before = position.map(|at| &list[at]);
        condition["lastTransitionTime"] = transition_time(before, text(&condition, "/status"), now).into();
    }

    match position {
        Some(at) => list[at] = condition,
        None => list.push(condition),
    }
}

/// Like [`set`], but takes the whole object.
pub fn set_in(object: &mut Value, condition: Value, now: Timestamp) {
    if child(object, "status").is_some() {
        set(&mut object["status"], condition, now);
    }
}

/// Removes a condition from a status.
pub fn remove(status: &mut Value, kind: &str) {
    let Some(list) = status.get_mut("conditions").and_then(Value::as_array_mut) else { return };
    list.retain(|condition| text(condition, "/type") != kind);

    if list.is_empty() {
        status.as_object_mut().map(|status| status.remove("conditions"));
    }
}

/// Validates `status.conditions` as standard `metav1.Condition`s.
pub(crate) fn validate(object: &Value, errors: &mut Errors) {
    validate_list(items(object, "/status/conditions"), &Path::new("status").child("conditions"), errors);
}

/// Validates a list of standard `metav1.Condition`s.
pub(crate) fn validate_list(conditions: &[Value], list: &Path<'_>, errors: &mut Errors) {
    const STATUSES: &[&str] = &["False", "True", "Unknown"];
    const REASON_MAX: usize = 1024;
    const MESSAGE_MAX: usize = 32 * 1024;
    const REASON_RULE: &str = "a condition reason must start with alphabetic character, optionally followed by a string \
                               of alphanumeric characters or '_,:', and must end with an alphanumeric character or '_'";

    let mut seen = std::collections::BTreeSet::new();
    for (index, condition) in conditions.iter().enumerate() {
        let at = list.index(index);
        let [kind, status, reason] =
            ["type", "status", "reason"].map(|field| condition[field].as_str().unwrap_or_default());

        if !seen.insert(kind) {
            errors.duplicate(&at.child("type"), kind);
        }
        for why in crate::names::qualified_name(kind) {
            errors.invalid(&at.child("type"), kind, why);
        }

        if !STATUSES.contains(&status) {
            errors.not_supported(&at.child("status"), status, STATUSES);
        }

        if let Some(negative) = condition["observedGeneration"].as_i64().filter(|number| *number < 0) {
            errors.invalid(&at.child("observedGeneration"), negative, "must be greater than or equal to zero");
        }

        for (field, max) in [("reason", REASON_MAX), ("message", MESSAGE_MAX)] {
            if text(&condition[field], "").len() > max {
                errors.too_long(&at.child(field), max);
            }
        }

        if condition["lastTransitionTime"].is_null() {
            errors.required(&at.child("lastTransitionTime"), "");
        }

        let is_identifier = reason.starts_with(|c: char| c.is_ascii_alphabetic())
            && !reason.ends_with([',', ':'])
            && reason.chars().all(|c| c.is_ascii_alphanumeric() || "_,:".contains(c));
        if reason.is_empty() {
            errors.required(&at.child("reason"), "");
        } else if !is_identifier {
            errors.invalid(&at.child("reason"), reason, REASON_RULE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_position_and_time_while_status_is_unchanged() {
        let at = |seconds| Timestamp::from_second(seconds).expect("a time");
        let ready = |status: &str, reason: &str| json!({ "type": "Ready", "status": status, "reason": reason });
        let mut pod = json!({ "status": { "conditions": [{ "type": "Own", "status": "True" }] } });
        set_in(&mut pod, ready("True", "a"), at(0));
        set_in(&mut pod, json!({ "type": "Last", "status": "False" }), at(0));

        for (status, reason, now, transition_time) in
            [("True", "b", 60, 0), ("False", "b", 70, 70), ("False", "c", 80, 70)]
        {
            set_in(&mut pod, ready(status, reason), at(now));
            let actual = &pod["status"]["conditions"][1];
            assert_eq!(
                (text(actual, "/reason"), text(actual, "/lastTransitionTime")),
                (reason, meta::time(at(transition_time)).as_str())
            );
        }
        assert!(holds(&pod, "Own") && !holds(&pod, "Ready") && !holds(&pod, "Unknown"));

        for kind in ["Own", "Ready", "Last"] {
            remove(&mut pod["status"], kind);
        }
        assert_eq!(pod, json!({ "status": {} }));
    }
}
