//! Priority: resolves the PriorityClass of a new pod, and allows only one default class.

use api::kinds::priority_class::{self, PRIORITY_CLASS};
use api::kinds::read::{is_true, text};
use api::meta;
use api_json::Value;
use store::View;

use super::pod::{Guards, forbidden, read};
use crate::object;
use crate::status::ApiError;

pub(super) fn priority(view: &View, pod: &mut Value) -> Guards {
    let name = text(pod, "/spec/priorityClassName");
    let (class, guards) = match name {
        "" => (default_class(view), Vec::new()),
        name => match read(view, &PRIORITY_CLASS, "", name) {
            Some((class, guard)) => (Some(class), vec![guard]),
            None => return Err(forbidden(pod, &format!("no PriorityClass with name {name} was found"))),
        },
    };
    let value = class.as_ref().map_or(0, priority_class::value);
    let policy = class.as_ref().map(|class| text(class, "/preemptionPolicy")).filter(|policy| !policy.is_empty());
    let policy = policy.unwrap_or("PreemptLowerPriority").to_owned();
    if let Some(own) = pod.pointer("/spec/priority").and_then(Value::as_i64).filter(|own| *own != value) {
        let why = format!(
            "the integer value of priority ({own}) must not be provided in pod spec; priority admission controller computed {value} from the given PriorityClass name"
        );
        return Err(forbidden(pod, &why));
    }
    if let Some(own) = pod["spec"]["preemptionPolicy"].as_str().filter(|own| *own != policy) {
        let why = format!(
            "the string value of PreemptionPolicy ({own}) must not be provided in pod spec; priority admission controller computed {policy} from the given PriorityClass name"
        );
        return Err(forbidden(pod, &why));
    }
    if let Some(class) = class {
        pod["spec"]["priorityClassName"] = meta::name(&class).into();
    }
    pod["spec"]["priority"] = value.into();
    pod["spec"]["preemptionPolicy"] = policy.into();
    Ok(guards)
}

/// Returns the global default PriorityClass. If there are briefly several, the lowest value wins.
fn default_class(view: &View) -> Option<Value> {
    let prefix = object::prefix(&PRIORITY_CLASS, "");
    let classes = view.range(&prefix, None).map(|record| object::decode_and_cache(record));
    classes.filter(|class| is_true(class, "/globalDefault")).min_by_key(priority_class::value)
}

/// Checks that at most one PriorityClass is the global default.
///
/// # Errors
/// 403 if another class is already the default.
pub(super) fn check_single_default(view: &View, class: &Value) -> Result<(), ApiError> {
    let other = default_class(view).filter(|other| meta::name(other) != meta::name(class));
    match other.filter(|_| is_true(class, "/globalDefault")) {
        Some(other) => {
            let name = meta::name(&other);
            let why = format!("PriorityClass {name} is already marked as default. Only one default can exist");
            Err(ApiError::forbidden(&PRIORITY_CLASS, meta::name(class), why))
        }
        None => Ok(()),
    }
}
