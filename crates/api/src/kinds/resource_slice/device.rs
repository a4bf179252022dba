//! Validation of one device in a ResourceSlice.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/resource-slice-v1/>.

use std::sync::LazyLock;

use api_json::{Value, json};
use regex::Regex;

use super::{node_selection, policy};
use crate::field::{Errors, Path};
use crate::kinds::device::{binding, bounded, distinct, label, qualified, taint};
use crate::kinds::read::{entries, items, text};

/// Maximum combined number of attributes and capacities.
const ATTRIBUTES_MAX: usize = 32;

/// Maximum length of an attribute value.
const VALUE_MAX: usize = 64;

const TAINTS_MAX: usize = 16;

/// Maximum number of counter sets that a device consumes from.
const CONSUMED_MAX: usize = 2;

/// Maximum number of counters in a set.
const COUNTERS_MAX: usize = 32;

/// Matches a semantic version (semver.org).
static VERSION: LazyLock<Regex> = LazyLock::new(|| {
    let number = r"(0|[1-9]\d*)";
    let prerelease = r"(0|[1-9]\d*|\d*[a-zA-Z-][0-9a-zA-Z-]*)";
    let build = "[0-9a-zA-Z-]+";
    let text = format!(r"^{number}\.{number}\.{number}(-{prerelease}(\.{prerelease})*)?(\+{build}(\.{build})*)?$");
    Regex::new(&text).expect("a valid regular expression")
});

/// Validates a device. `per_device` is the slice's `perDeviceNodeSelection`.
pub(super) fn validate(device: &Value, per_device: bool, path: &Path<'_>, errors: &mut Errors) {
    label(text(device, "/name"), &path.child("name"), errors);

    let attributes = path.child("attributes");
    let capacity = path.child("capacity");
    let count = entries(device, "/attributes").count() + entries(device, "/capacity").count();
    if count > ATTRIBUTES_MAX {
        let why = format!("the total number of attributes and capacities must not exceed {ATTRIBUTES_MAX}");
        errors.invalid(path, count, why);
    }

    for (name, value) in entries(device, "/attributes") {
        qualified(name, &attributes, errors);
        attribute(value, &attributes.key(name), errors);
    }

    let is_shared = device["allowMultipleAllocations"] == true;
    for (name, entry) in entries(device, "/capacity") {
        qualified(name, &capacity, errors);
        policy::validate(entry, is_shared, &capacity.key(name), errors);
    }

    let list = path.child("taints");
    let taints = bounded(items(device, "/taints"), TAINTS_MAX, &list, errors);
    for (index, entry) in taints.iter().enumerate() {
        taint(api_views::DeviceTaint::of(entry), &list.index(index), errors);
    }

    let list = path.child("consumesCounters");
    let sets = bounded(items(device, "/consumesCounters"), CONSUMED_MAX, &list, errors);
    for (index, set) in sets.iter().enumerate() {
        counters(set, "counterSet", &list.index(index), errors);
    }
    distinct(sets.iter().map(|set| text(set, "/counterSet")), &list, errors);

    binding(device, path, errors);
    check_node_selection(device, per_device, path, errors);
}

fn check_node_selection(device: &Value, per_device: bool, path: &Path<'_>, errors: &mut Errors) {
    let why = "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
    if !per_device {
        if ["nodeName", "nodeSelector", "allNodes"].iter().any(|field| device.get(*field).is_some()) {
            let why = "`nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
            errors.invalid(path, Value::Null, why);
        }
        return;
    }

    match node_selection(device, &["allNodes"], path, errors).as_slice() {
        [] => errors.required(path, why),
        [_] => {}
        several => errors.invalid(path, format!("{{{}}}", several.join(", ")), why),
    }
}

fn attribute(value: &Value, path: &Path<'_>, errors: &mut Errors) {
    for (field, text) in ["string", "version"].into_iter().filter_map(|field| Some((field, value[field].as_str()?))) {
        let path = path.child(field);
        if field == "version" && !VERSION.is_match(text) {
            errors.invalid(&path, text, "must be a string compatible with semver.org spec 2.0.0");
        }
        if text.len() > VALUE_MAX {
            errors.too_long(&path, VALUE_MAX);
        }
    }

    let given = value.as_object().map_or(0, api_json::Map::len);
    if given != 1 {
        errors.invalid(path, if given == 0 { json!("") } else { value.clone() }, "exactly one value must be specified");
    }
}

/// Validates a counter set whose name is in `field`.
pub(super) fn counters(set: &Value, field: &str, path: &Path<'_>, errors: &mut Errors) {
    match set[field].as_str().unwrap_or_default() {
        "" => errors.required(&path.child(field), ""),
        name => label(name, &path.child(field), errors),
    }

    let path = path.child("counters");
    let count = entries(set, "/counters").count();
    match count {
        0 => errors.required(&path, ""),
        1..=COUNTERS_MAX => entries(set, "/counters").for_each(|(name, _)| label(name, &path, errors)),
        _ => errors.too_many(&path, count, COUNTERS_MAX),
    }
}
