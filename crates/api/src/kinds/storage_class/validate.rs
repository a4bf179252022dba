//! Validation of StorageClasses and their updates, with upstream's field paths and messages.

use std::collections::{BTreeMap, BTreeSet};

use api_json::{Value, json};

use super::super::read::{entries, items, text};
use crate::field::{Errors, Path};
use crate::names;

/// Maximum number of parameters.
const PARAMETERS_MAX: usize = 512;

/// Maximum total size of the parameters' keys and values.
const PARAMETER_BYTES_MAX: usize = 256 * 1024;

const POLICIES: &[&str] = &["Delete", "Retain"];

const BINDING_MODES: &[&str] = &["Immediate", "WaitForFirstConsumer"];

/// Validates a class.
pub(super) fn whole(class: &Value, errors: &mut Errors) {
    provisioner(text(class, "/provisioner"), &Path::new("provisioner"), errors);
    parameters(class, &Path::new("parameters"), errors);

    let policy = text(class, "/reclaimPolicy");
    if !policy.is_empty() && !POLICIES.contains(&policy) {
        errors.not_supported(&Path::new("reclaimPolicy"), policy, POLICIES);
    }

    let mode = text(class, "/volumeBindingMode");
    if !BINDING_MODES.contains(&mode) {
        errors.not_supported(&Path::new("volumeBindingMode"), mode, BINDING_MODES);
    }

    topologies(items(class, "/allowedTopologies"), &Path::new("allowedTopologies"), errors);
}

/// Checks that a provisioner is a qualified name.
pub(in crate::kinds) fn provisioner(written: &str, path: &Path<'_>, errors: &mut Errors) {
    match written.to_lowercase().as_str() {
        "" => errors.required(path, ""),
        name => names::qualified_name(name).into_iter().for_each(|why| errors.invalid(path, name, why)),
    }
}

/// Validates the number and size of `parameters`.
pub(in crate::kinds) fn parameters(class: &Value, path: &Path<'_>, errors: &mut Errors) {
    if entries(class, "/parameters").count() > PARAMETERS_MAX {
        return errors.too_long(path, PARAMETERS_MAX);
    }

    let mut bytes = 0;
    for (key, value) in entries(class, "/parameters") {
        if key.is_empty() {
            errors.invalid(path, key, "field can not be empty.");
        }
        bytes += key.len() + value.as_str().map_or(0, str::len);
    }

    if bytes > PARAMETER_BYTES_MAX {
        errors.too_long(path, PARAMETER_BYTES_MAX);
    }
}

/// The allowed values for each label.
type Term<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Checks that topology terms are unique and not empty.
fn topologies(terms: &[Value], path: &Path<'_>, errors: &mut Errors) {
    let mut seen = BTreeSet::new();
    for (index, entry) in terms.iter().enumerate() {
        let path = path.index(index);
        let path = path.child("matchLabelExpressions");
        let term = term(entry, &path, errors);
        // Upstream reports an empty term as a duplicate.
        if term.is_empty() || !seen.insert(term) {
            errors.duplicate(&path, "");
        }
    }
}

/// Validates a topology term and returns its values by label key, so that terms can be compared.
fn term<'a>(term: &'a Value, path: &Path<'_>, errors: &mut Errors) -> Term<'a> {
    let mut labels = Term::new();
    for (index, entry) in items(term, "/matchLabelExpressions").iter().enumerate() {
        let path = path.index(index);
        let key = text(entry, "/key");
        let values = values(entry, &path.child("values"), errors);
        for why in names::qualified_name(key) {
            errors.invalid(&path.child("key"), key, why);
        }
        if labels.insert(key, values).is_some() {
            errors.duplicate(&path.child("key"), key);
        }
    }

    labels
}

/// Checks that a requirement's values are present and distinct, and returns them.
fn values<'a>(requirement: &'a Value, path: &Path<'_>, errors: &mut Errors) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    let values = items(requirement, "/values");
    if values.is_empty() {
        errors.required(path, "");
    }

    for (index, value) in values.iter().filter_map(Value::as_str).enumerate() {
        if !seen.insert(value) {
            errors.duplicate(&path.index(index), value);
        }
    }
    seen
}

/// Validates an update. The provisioner, parameters, reclaim policy and binding mode are immutable.
pub(super) fn update(new: &Value, old: &Value, errors: &mut Errors) {
    for field in ["parameters", "provisioner", "reclaimPolicy"] {
        let non_empty = |class: &Value| class.get(field).filter(|value| **value != json!({})).cloned();
        if non_empty(new) != non_empty(old) {
            errors.forbidden(&Path::new(field), format!("updates to {field} are forbidden."));
        }
    }

    let mode = |class: &Value| text(class, "/volumeBindingMode").to_owned();
    if mode(new) != mode(old) {
        errors.invalid(&Path::new("volumeBindingMode"), mode(new), "field is immutable");
    }
}
