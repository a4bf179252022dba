//! Priority: resolves the PriorityClass of a new pod, allows only one default class, and protects the system classes.

use api::kinds::priority_class::{PRIORITY_CLASS, SYSTEM};
use api_views::{Pod, PriorityClass};
use store::View;

use super::pod::{Guards, forbidden, read};
use crate::object;
use crate::status::ApiError;

/// Sets a new pod's priority and preemption policy from the class that it names, or else from the default class.
pub(super) fn priority(view: &View, pod: &mut Pod) -> Guards {
    let (class, guards) = match pod.spec().priority_class_name() {
        "" => (default_class(view), Vec::new()),
        name => match read(view, &PRIORITY_CLASS, "", name) {
            Some((class, guard)) => (Some(class), vec![guard]),
            None => return Err(forbidden(pod, &format!("no PriorityClass with name {name} was found"))),
        },
    };

    let value = class.as_ref().map_or(0, PriorityClass::value);
    let policy = match class.as_ref().map(PriorityClass::preemption_policy) {
        None | Some("") => "PreemptLowerPriority",
        Some(policy) => policy,
    };
    check_conflicts(pod, value, policy)?;

    let spec = pod.spec_mut();
    if let Some(class) = &class {
        spec.set_priority_class_name(class.metadata().name());
    }
    spec.set_priority(value);
    spec.set_preemption_policy(policy);
    Ok(guards)
}

/// Rejects a pod that specifies another priority or preemption policy than its class has.
fn check_conflicts(pod: &Pod, value: i64, policy: &str) -> Result<(), ApiError> {
    if let Some(given) = pod.spec().priority_opt()
        && given != value
    {
        let why = format!(
            "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller computed {value} from the given PriorityClass name"
        );
        return Err(forbidden(pod, &why));
    }

    if let Some(given) = pod.spec().preemption_policy_opt()
        && given != policy
    {
        let why = format!(
            "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; priority admission controller computed {policy} from the given PriorityClass name"
        );
        return Err(forbidden(pod, &why));
    }
    Ok(())
}

/// Returns the global default PriorityClass. If there are briefly several, the lowest value wins.
fn default_class(view: &View) -> Option<PriorityClass> {
    let prefix = object::prefix(&PRIORITY_CLASS, "");
    let classes = view.range(&prefix, None).map(|record| PriorityClass::from(object::decode_and_cache(record)));
    classes.filter(PriorityClass::global_default).min_by_key(PriorityClass::value)
}

/// Checks that at most one PriorityClass is the global default.
///
/// # Errors
/// 403 if another class is already the default.
pub(super) fn check_single_default(view: &View, class: &PriorityClass) -> Result<(), ApiError> {
    let Some(current) = default_class(view) else { return Ok(()) };
    let current_name = current.metadata().name();
    if !class.global_default() || class.metadata().name() == current_name {
        return Ok(());
    }

    let why = format!("PriorityClass {current_name} is already marked as default. Only one default can exist");
    Err(ApiError::forbidden(&PRIORITY_CLASS, class.metadata().name(), why))
}

/// Rejects the deletion of a system class, without which no critical pod could be created.
pub(super) fn check_delete(class: &PriorityClass) -> Result<(), ApiError> {
    let name = class.metadata().name();
    if SYSTEM.iter().any(|(system_name, ..)| *system_name == name) {
        return Err(ApiError::forbidden(
            &PRIORITY_CLASS,
            name,
            "this is a system priority class and cannot be deleted",
        ));
    }

    Ok(())
}
