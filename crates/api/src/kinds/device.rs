//! Validation shared by the kinds of resource.k8s.io: selectors, configuration, names and taints.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/>.

use std::collections::BTreeSet;

use api_cel::{EXPRESSION_COST_MAX, Extension, Type};
use api_json::Value;
use api_views::DeviceTaint;

use super::pod::validate::remote::driver;
use super::read::{items, text};
use crate::expression::{self, variables};
use crate::field::{Errors, Path};
use crate::names;

/// Maximum length of the lists in a class, claim or request.
pub(super) const LIST_MAX: usize = 32;

/// Maximum size of a selector or of opaque driver parameters, in bytes.
const TEXT_MAX: usize = 10 << 10;

/// Maximum length of a pool name.
const POOL_MAX: usize = 253;

/// Maximum length of the part of a qualified name after its domain.
const ID_MAX: usize = 32;

/// Maximum number of binding conditions, and of binding failure conditions.
const CONDITIONS_MAX: usize = 4;

const EFFECTS: &[&str] = &["NoExecute", "NoSchedule", "None"];

/// Returns the list if it is within the limit. Otherwise reports an error and returns an empty list.
pub(super) fn bounded<'a, T>(all: &'a [T], max_length: usize, path: &Path<'_>, errors: &mut Errors) -> &'a [T] {
    if all.len() <= max_length {
        return all;
    }

    errors.too_many(path, all.len(), max_length);
    &[]
}

/// Reports duplicate keys.
pub(super) fn distinct<'a>(keys: impl Iterator<Item = &'a str>, path: &Path<'_>, errors: &mut Errors) {
    let mut seen = BTreeSet::new();
    for (index, key) in keys.enumerate() {
        if !seen.insert(key) {
            errors.duplicate(&path.index(index), key);
        }
    }
}

/// Validates CEL device selectors.
pub(super) fn selectors(all: &[Value], path: &Path<'_>, errors: &mut Errors) {
    for (index, selector) in bounded(all, LIST_MAX, path, errors).iter().enumerate() {
        let path = path.index(index);
        let path = path.child("cel");
        let Some(cel) = selector.get("cel") else {
            errors.required(&path, "");
            continue;
        };

        let path = path.child("expression");
        let source = text(cel, "/expression");
        if source.len() > TEXT_MAX {
            errors.too_long(&path, TEXT_MAX);
            continue;
        }

        let cost = expression::compile(source, &variables::device(), Extension::Bind, |_, checked| match &checked.ty {
            Type::Any | Type::Bool => Ok(checked.cost(&variables::device_size)),
            other => Err(format!("must evaluate to bool or the unknown type, not {}", other.full_name())),
        });
        match cost {
            Ok(cost) if cost > EXPRESSION_COST_MAX => errors.forbidden(&path, "too complex, exceeds cost limit"),
            Ok(_) => {}
            Err(why) => errors.invalid(&path, source, why),
        }
    }
}

/// Validates opaque driver configurations.
pub(super) fn configs(all: &[Value], max_length: usize, path: &Path<'_>, errors: &mut Errors) {
    for (index, config) in bounded(all, max_length, path, errors).iter().enumerate() {
        let path = path.index(index);
        let path = path.child("opaque");
        match config.get("opaque") {
            None => errors.required(&path, ""),
            Some(opaque) => {
                driver(text(opaque, "/driver"), &path.child("driver"), errors);
                raw(opaque.get("parameters"), &path.child("parameters"), errors);
            }
        }
    }
}

/// Validates an opaque JSON object.
pub(super) fn raw(value: Option<&Value>, path: &Path<'_>, errors: &mut Errors) {
    match value {
        None | Some(Value::Null) => errors.required(path, ""),
        Some(value) if value.to_string().len() > TEXT_MAX => errors.too_long(path, TEXT_MAX),
        Some(Value::Object(_)) => {}
        Some(_) => errors.invalid(path, "<value omitted>", "must be a valid JSON object"),
    }
}

/// Validates a pool name: DNS subdomains separated by slashes.
pub(super) fn pool(name: &str, path: &Path<'_>, errors: &mut Errors) {
    if name.is_empty() {
        return errors.required(path, "");
    }
    if name.len() > POOL_MAX {
        errors.too_long(path, POOL_MAX);
    }
    for part in name.split('/') {
        for why in names::dns1123_subdomain(part) {
            errors.invalid(path, part, why);
        }
    }
}

/// Validates the name of a device, request or counter set.
pub(super) fn label(name: &str, path: &Path<'_>, errors: &mut Errors) {
    for why in names::dns1123_label(name) {
        errors.invalid(path, name, why);
    }
}

/// Validates an attribute or capacity name, with an optional domain.
pub(super) fn qualified(name: &str, path: &Path<'_>, errors: &mut Errors) {
    let id = match name.split('/').collect::<Vec<_>>().as_slice() {
        [id] => (*id).to_owned(),
        [domain, id] => {
            if domain.is_empty() {
                errors.invalid(path, "", "the domain must not be empty");
            } else {
                driver(domain, path, errors)
            }
            if id.is_empty() {
                return errors.invalid(path, "", "the name must not be empty");
            }
            (*id).to_owned()
        }
        _ => return errors.invalid(path, name, "must not contain more than one slash"),
    };

    if id.len() > ID_MAX {
        errors.too_long(path, ID_MAX);
    }
    for why in names::c_identifier(&id) {
        errors.invalid(path, id.as_str(), why);
    }
}

/// Validates an attribute name that must have a domain.
pub(super) fn fully_qualified(name: &str, path: &Path<'_>, errors: &mut Errors) {
    qualified(name, path, errors);
    if !name.contains('/') {
        errors.invalid(path, name, "a fully qualified name must be a domain and a name separated by a slash");
    }
}

/// Validates a device taint.
pub(super) fn taint(taint: &DeviceTaint, path: &Path<'_>, errors: &mut Errors) {
    let key = taint.key();
    let value = taint.value();

    for why in names::qualified_name(key) {
        errors.invalid(&path.child("key"), key, why);
    }
    for why in names::label_value(value) {
        errors.invalid(&path.child("value"), value, why);
    }
    match taint.effect() {
        "" => errors.required(&path.child("effect"), ""),
        known if EFFECTS.contains(&known) => {}
        other => errors.not_supported(&path.child("effect"), other, EFFECTS),
    }
}

/// Validates device tolerations.
pub(super) fn tolerations(all: &[Value], path: &Path<'_>, errors: &mut Errors) {
    for (index, toleration) in all.iter().enumerate() {
        let path = path.index(index);
        let key = text(toleration, "/key");
        let value = text(toleration, "/value");
        let effect = text(toleration, "/effect");

        if !key.is_empty() {
            for why in names::qualified_name(key) {
                errors.invalid(&path.child("key"), key, why);
            }
        }

        match text(toleration, "/operator") {
            "Exists" if value.is_empty() => {}
            "Exists" => errors.invalid(&path.child("value"), value, "must be empty for operator `Exists`"),
            "Equal" => {
                names::label_value(value).into_iter().for_each(|why| errors.invalid(&path.child("value"), value, why))
            }
            "" => errors.required(&path.child("operator"), ""),
            other => errors.not_supported(&path.child("operator"), other, &["Equal", "Exists"]),
        }

        if !effect.is_empty() && !EFFECTS.contains(&effect) {
            errors.not_supported(&path.child("effect"), effect, EFFECTS);
        }
    }
}

/// Validates `bindingConditions` and `bindingFailureConditions`.
pub(super) fn binding(of: &Value, path: &Path<'_>, errors: &mut Errors) {
    let required = items(of, "/bindingConditions");
    let failed = items(of, "/bindingFailureConditions");

    for (field, all) in [("bindingConditions", required), ("bindingFailureConditions", failed)] {
        let path = path.child(field);
        // This list is read twice, so its length is checked against a scratch list here, and reported once below.
        let names = || bounded(all, CONDITIONS_MAX, &path, &mut Errors::new()).iter().filter_map(Value::as_str);
        bounded(all, CONDITIONS_MAX, &path, errors);
        for (index, name) in names().enumerate() {
            for why in names::qualified_name(name) {
                errors.invalid(&path.index(index), name, why);
            }
        }
        distinct(names(), &path, errors);
    }

    let list = path.child("bindingFailureConditions");
    for (index, condition) in
        failed.iter().enumerate().take(CONDITIONS_MAX).filter(|(_, condition)| required.contains(condition))
    {
        errors.invalid(
            &list.index(index),
            condition.clone(),
            "bindingFailureConditions must not overlap with bindingConditions",
        );
    }

    if required.is_empty() != failed.is_empty() {
        let both = ["bindingConditions", "bindingFailureConditions"];
        let (missing, given) = if required.is_empty() { (both[0], both[1]) } else { (both[1], both[0]) };
        errors.invalid(&path.child(missing), Value::Null, format!("{missing} are required to use {given}"));
    }
}
