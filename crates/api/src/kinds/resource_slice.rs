//! ResourceSlice: the devices that a DRA driver publishes, and the nodes that can access them.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#resourceslice>.

use api_json::Value;

use super::columns::{AGE, NAME};
use super::device::{bounded, distinct, pool};
use super::pod::validate::remote::driver;
use super::pod::validate::scheduling::node_selector;
use super::read::{items, owner_uids, text};
use super::resource_claim::POOL_INDEX;
use super::workload::prepare_update;
use super::{Column, Ctx, Hooks, Index, Kind, OWNER_INDEX, SelectableField, Storage};
use crate::field::{Errors, Path};
use crate::{meta, names};

mod device;
mod policy;

/// ResourceSlice of resource.k8s.io/v1.
pub static RESOURCE_SLICE: Kind = Kind {
    group: "resource.k8s.io",
    kind: "ResourceSlice",
    list_kind: "ResourceSliceList",
    plural: "resourceslices",
    singular: "resourceslice",
    type_name: "io.k8s.api.resource.v1.ResourceSlice",
    storage: Some(Storage { prefix: "resource.k8s.io/resourceslices", other: None }),
    fields: &[
        SelectableField { label: "spec.driver", stored: "spec.driver", pointers: &["/spec/driver"], default: "" },
        SelectableField { label: "spec.nodeName", stored: "spec.nodeName", pointers: &["/spec/nodeName"], default: "" },
        SelectableField {
            label: "spec.pool.name",
            stored: "spec.pool.name",
            pointers: &["/spec/pool/name"],
            default: "",
        },
    ],
    indexes: &[
        Index { name: OWNER_INDEX, values: owner_uids },
        Index {
            name: POOL_INDEX,
            values: |slice| vec![format!("{}/{}", text(slice, "/spec/driver"), text(slice, "/spec/pool/name"))],
        },
    ],
    columns: &[
        NAME,
        Column::text("Node", "The node that provides the devices.", 0, |slice, _| text(slice, "/spec/nodeName").into()),
        Column::text("Driver", "The driver that manages the devices.", 0, |slice, _| {
            text(slice, "/spec/driver").into()
        }),
        Column::text("Pool", "The pool that the devices belong to.", 0, |slice, _| {
            text(slice, "/spec/pool/name").into()
        }),
        AGE,
    ],
    hooks: Hooks {
        prepare_create,
        prepare_update,
        stamp: |new, _, ctx| stamp_taints(new, ctx),
        validate,
        validate_ratcheted,
        validate_update,
        ..Hooks::NONE
    },
    ..Kind::STORED
};

const SPEC: Path<'static> = Path::new("spec");

/// Maximum number of devices in a slice: normally, and if any device has taints or consumes counters.
const DEVICES_MAX: [usize; 2] = [128, 64];

/// Maximum number of counter sets in a slice.
const SETS_MAX: usize = 8;

fn prepare_create(slice: &mut Value, ctx: &Ctx) {
    meta::set_generation(slice, 1);
    stamp_taints(slice, ctx);
}

/// Sets `timeAdded` on taints, which time-limited tolerations need.
fn stamp_taints(slice: &mut Value, ctx: &Ctx) {
    let devices = slice.pointer_mut("/spec/devices").and_then(Value::as_array_mut).into_iter().flatten();
    let taints = devices.filter_map(|device| device.get_mut("taints")?.as_array_mut()).flatten();
    for taint in taints.filter_map(Value::as_object_mut) {
        taint.entry("timeAdded").or_insert_with(|| meta::time(ctx.now).into());
    }
}

fn validate(slice: &Value, errors: &mut Errors) {
    let spec = &slice["spec"];
    driver(text(spec, "/driver"), &SPEC.child("driver"), errors);

    let path = SPEC.child("pool");
    pool(text(spec, "/pool/name"), &path.child("name"), errors);
    let number = |field: &str| spec["pool"][field].as_i64().unwrap_or_default();
    if number("resourceSliceCount") <= 0 {
        errors.invalid(&path.child("resourceSliceCount"), number("resourceSliceCount"), "must be greater than zero");
    }
    if number("generation") < 0 {
        errors.invalid(&path.child("generation"), number("generation"), "must be greater than or equal to zero");
    }

    if let Some(selector) = spec.get("nodeSelector").filter(|selector| items(selector, "/nodeSelectorTerms").len() != 1)
    {
        let path = SPEC.child("nodeSelector");
        let terms = selector["nodeSelectorTerms"].clone();
        errors.invalid(&path.child("nodeSelectorTerms"), terms, "must have exactly one node selector term");
    }

    let why = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    match node_selection(spec, &["allNodes", "perDeviceNodeSelection"], &SPEC, errors).as_slice() {
        [] => errors.required(&SPEC, why),
        [_] => {}
        several => {
            let given = format!("{{{}}}", several.join(", "));
            errors.invalid(&SPEC, given, format!("{why}, but multiple fields are set"));
        }
    }

    if spec.get("sharedCounters").is_some() && spec.get("devices").is_some() {
        errors.invalid(&SPEC, "", "only one of `sharedCounters` or `devices` is allowed");
    }

    devices(spec, errors);
}

fn validate_ratcheted(slice: &Value, errors: &mut Errors) {
    let devices = SPEC.child("devices");
    for (index, device) in api_views::ResourceSlice::of(slice).spec().devices().iter().enumerate() {
        let path = devices.index(index);
        let path = path.child("capacity");
        for (name, capacity) in device.capacity() {
            policy::validate_precision(api_views::DeviceCapacity::of(capacity), &path.key(name), errors);
        }
    }
}

fn devices(spec: &Value, errors: &mut Errors) {
    let path = SPEC.child("devices");
    let all = items(spec, "/devices");
    // A slice may hold fewer devices if any of them has taints or consumes counters.
    let is_rich = |entry: &Value| !items(entry, "/taints").is_empty() || !items(entry, "/consumesCounters").is_empty();
    let max_devices = DEVICES_MAX[usize::from(all.iter().any(is_rich))];
    let per_device = spec["perDeviceNodeSelection"] == true;

    let all = bounded(all, max_devices, &path, errors);
    for (index, entry) in all.iter().enumerate() {
        device::validate(entry, per_device, &path.index(index), errors);
    }
    distinct(all.iter().map(|entry| text(entry, "/name")), &path, errors);

    let path = SPEC.child("sharedCounters");
    let sets = bounded(items(spec, "/sharedCounters"), SETS_MAX, &path, errors);
    for (index, set) in sets.iter().enumerate() {
        device::counters(set, "name", &path.index(index), errors);
    }
    distinct(sets.iter().map(|set| text(set, "/name")), &path, errors);
}

/// Validates the node selection fields and returns the quoted names of those that are set. `flags` are boolean fields
/// that must be true if set.
fn node_selection(of: &Value, flags: &[&str], path: &Path<'_>, errors: &mut Errors) -> Vec<String> {
    let mut given = Vec::new();
    if let Some(name) = of.get("nodeName").and_then(Value::as_str) {
        let path = path.child("nodeName");
        if name.is_empty() {
            errors.invalid(&path, "", "must be either unset or set to a non-empty string");
        } else {
            names::dns1123_subdomain(name).into_iter().for_each(|why| errors.invalid(&path, name, why));
            given.push("`nodeName`".to_owned());
        }
    }

    if let Some(selector) = of.get("nodeSelector") {
        given.push("`nodeSelector`".to_owned());
        node_selector(selector, &path.child("nodeSelector"), errors);
    }

    for field in flags {
        match of.get(*field) {
            None => {}
            Some(Value::Bool(true)) => given.push(format!("`{field}`")),
            Some(_) => errors.invalid(&path.child(field), false, "must be either unset or set to true"),
        }
    }

    given
}

/// The pool name, driver and node name are immutable; the devices may change.
fn validate_update(new: &Value, old: &Value, errors: &mut Errors) {
    let pool = SPEC.child("pool");
    let fields = [
        (pool.child("name"), "/spec/pool/name"),
        (SPEC.child("driver"), "/spec/driver"),
        (SPEC.child("nodeName"), "/spec/nodeName"),
    ];
    for (path, pointer) in fields.into_iter().filter(|(_, pointer)| text(new, pointer) != text(old, pointer)) {
        errors.invalid(&path, text(new, pointer), "field is immutable");
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn check(change: Value, expect: &[&str]) {
        let pool = json!({ "name": "a/b", "generation": 1, "resourceSliceCount": 1 });
        let mut slice = json!({ "spec": { "driver": "d.io", "pool": pool } });
        crate::patch::merge(&mut slice, json!({ "spec": change }).to_string().as_bytes()).unwrap();

        let mut errors = Errors::new();
        validate(&slice, &mut errors);
        validate_ratcheted(&slice, &mut errors);
        let messages: Vec<String> = errors.0.iter().map(ToString::to_string).collect();
        assert_eq!(messages.len(), expect.len(), "{messages:#?}");
        messages
            .iter()
            .zip(expect)
            .for_each(|(messages, part)| assert!(messages.contains(part), "{messages} is not {part}"));
    }

    #[test]
    fn validates_node_selection() {
        check(json!({ "nodeName": "n" }), &[]);
        check(json!({}), &["spec: Required value: exactly one of"]);
        check(json!({ "nodeName": "n", "allNodes": true }), &["{`nodeName`, `allNodes`}"]);
        check(json!({ "allNodes": false }), &["must be either unset or set to true", "Required value"]);
        check(json!({ "nodeName": "n", "pool": { "name": "_" } }), &["spec.pool.name: Invalid value"]);

        let per_device = |device: Value| json!({ "perDeviceNodeSelection": true, "devices": [device] });
        check(per_device(json!({ "name": "x", "allNodes": true })), &[]);
        check(per_device(json!({ "name": "x" })), &["spec.devices[0]: Required value"]);
        check(json!({ "nodeName": "n", "devices": [{ "name": "x", "allNodes": true }] }), &["can only be set if"]);
    }

    #[test]
    fn range_may_have_three_decimal_places() {
        let with = |default: &str, range: Value| {
            let policy = json!({ "default": default, "validRange": range });
            let capacity = json!({ "c": { "value": "20P", "requestPolicy": policy } });
            json!({ "nodeName": "n", "devices": [{ "name": "x", "allowMultipleAllocations": true, "capacity": capacity }] })
        };

        check(with("300m", json!({ "min": "100m", "step": "100m", "max": "1500m" })), &[]);
        check(with("250m", json!({ "min": "100m", "step": "100m" })), &["not a multiple"]);
        check(with("1500m", json!({ "min": "1", "step": "1" })), &["not a multiple"]);
        check(with("1", json!({ "min": "100u" })), &["validRange.min: Invalid value: \"100u\": value cannot be"]);
        check(with("1", json!({ "min": "100m", "max": "10P" })), &["validRange.max: Invalid value"]);
        check(with("1", json!({ "min": "1", "max": "10P" })), &[]);
    }

    #[test]
    fn validates_device_names_attributes_and_counters() {
        let with = |device: Value| json!({ "nodeName": "n", "devices": [device] });
        let attributes = |value: Value| with(json!({ "name": "x", "attributes": { "a": value } }));
        check(attributes(json!({ "int": 1 })), &[]);
        check(attributes(json!({ "int": 1, "bool": true })), &["exactly one value must be specified"]);
        check(attributes(json!({ "version": "1.0" })), &["semver.org"]);
        check(attributes(json!({ "string": "x".repeat(65) })), &["Too long"]);
        check(with(json!({ "name": "x", "attributes": { "a/b/c": { "int": 1 } } })), &["more than one slash"]);
        check(json!({ "nodeName": "n", "devices": [{ "name": "x" }, { "name": "x" }] }), &["Duplicate value"]);

        let policy = |policy: Value, shared: bool| {
            let capacity = json!({ "c": { "value": "10", "requestPolicy": policy } });
            with(json!({ "name": "x", "allowMultipleAllocations": shared, "capacity": capacity }))
        };
        let range = json!({ "default": "2", "validRange": { "min": "2", "step": "2", "max": "8" } });
        check(policy(range.clone(), true), &[]);
        check(policy(range, false), &["allowMultipleAllocations must be true"]);
        check(policy(json!({ "validValues": ["1"] }), true), &["required when validValues is defined"]);
        check(policy(json!({ "default": "3", "validValues": ["1", "2"] }), true), &["default value is not valid"]);
        check(policy(json!({ "default": "3", "validRange": { "min": "2", "step": "2" } }), true), &["not a multiple"]);
        check(with(json!({ "name": "x", "bindingConditions": ["a"] })), &["are required to use"]);
        check(with(json!({ "name": "x", "taints": [{ "key": "a" }] })), &["effect: Required value"]);
        check(with(json!({ "name": "x", "consumesCounters": [{ "counterSet": "a" }] })), &["counters: Required value"]);
    }
}
