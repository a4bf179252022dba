//! Validation of one device in a ResourceSlice.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/resource-slice-v1/>.

use std::sync::LazyLock;

use api_json::{Map, Value, json};
use api_views::{Device, DeviceAttribute, DeviceCapacity};
use regex::Regex;

use super::{NodeSelection, policy};
use crate::field::{Errors, Path};
use crate::kinds::device::{binding, bounded, distinct, label, qualified, taint};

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
pub(super) fn validate(device: &Device, per_device: bool, path: &Path<'_>, errors: &mut Errors) {
    label(device.name(), &path.child("name"), errors);

    let attributes = path.child("attributes");
    let capacity = path.child("capacity");
    let count = device.attributes().len() + device.capacity().len();
    if count > ATTRIBUTES_MAX {
        let why = format!("the total number of attributes and capacities must not exceed {ATTRIBUTES_MAX}");
        errors.invalid(path, count, why);
    }

    for (name, value) in device.attributes() {
        qualified(name, &attributes, errors);
        attribute(DeviceAttribute::of(value), &attributes.key(name), errors);
    }

    let is_shared = device.allow_multiple_allocations();
    for (name, entry) in device.capacity() {
        qualified(name, &capacity, errors);
        policy::validate(DeviceCapacity::of(entry), is_shared, &capacity.key(name), errors);
    }

    let list = path.child("taints");
    let taints = bounded(device.taints(), TAINTS_MAX, &list, errors);
    for (index, entry) in taints.iter().enumerate() {
        taint(entry, &list.index(index), errors);
    }

    let list = path.child("consumesCounters");
    let sets = bounded(device.consumes_counters(), CONSUMED_MAX, &list, errors);
    for (index, set) in sets.iter().enumerate() {
        let path = list.index(index);
        counter_set_name(set.counter_set(), &path.child("counterSet"), errors);
        counters(set.counters(), &path.child("counters"), errors);
    }
    distinct(sets.iter().map(|set| set.counter_set()), &list, errors);

    binding(device.as_value(), path, errors);
    check_node_selection(device, per_device, path, errors);
}

fn check_node_selection(device: &Device, per_device: bool, path: &Path<'_>, errors: &mut Errors) {
    let why = "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
    let selection = NodeSelection {
        node_name: device.node_name_opt(),
        node_selector: device.node_selector_opt(),
        all_nodes: device.all_nodes_opt(),
        per_device: None,
    };
    if !per_device {
        if selection.node_name.is_some() || selection.node_selector.is_some() || selection.all_nodes.is_some() {
            let why = "`nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
            errors.invalid(path, Value::Null, why);
        }
        return;
    }

    match selection.validate(path, errors).as_slice() {
        [] => errors.required(path, why),
        [_] => {}
        several => errors.invalid(path, format!("{{{}}}", several.join(", ")), why),
    }
}

fn attribute(attribute: &DeviceAttribute, path: &Path<'_>, errors: &mut Errors) {
    for (field, text) in [("string", attribute.string_opt()), ("version", attribute.version_opt())] {
        let Some(text) = text else { continue };
        let path = path.child(field);
        if field == "version" && !VERSION.is_match(text) {
            errors.invalid(&path, text, "must be a string compatible with semver.org spec 2.0.0");
        }
        if text.len() > VALUE_MAX {
            errors.too_long(&path, VALUE_MAX);
        }
    }

    let value = attribute.as_value();
    let given = value.as_object().map_or(0, Map::len);
    if given != 1 {
        errors.invalid(path, if given == 0 { json!("") } else { value.clone() }, "exactly one value must be specified");
    }
}

pub(super) fn counter_set_name(name: &str, path: &Path<'_>, errors: &mut Errors) {
    match name {
        "" => errors.required(path, ""),
        name => label(name, path, errors),
    }
}

/// Validates the counters of a set.
pub(super) fn counters(counters: &Map, path: &Path<'_>, errors: &mut Errors) {
    match counters.len() {
        0 => errors.required(path, ""),
        1..=COUNTERS_MAX => counters.keys().for_each(|name| label(name, path, errors)),
        count => errors.too_many(path, count, COUNTERS_MAX),
    }
}
