//! ResourceSlice: the devices that a DRA driver publishes, and the nodes that can access them.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#resourceslice>.

use api_json::Value;
use api_views::{Device, DeviceCapacity, NodeSelector, ResourceSlice, ResourceSliceSpec};

use super::columns::{AGE, NAME};
use super::device::{bounded, distinct, pool};
use super::pod::validate::remote::driver;
use super::pod::validate::scheduling::node_selector;
use super::read::owner_uids;
use super::resource_claim::POOL_INDEX;
use super::workload::prepare_update;
use super::{BuiltIn, Column, Ctx, Hooks, Index, Kind, OWNER_INDEX, SelectableField, Storage};
use crate::field::{Errors, Path};
use crate::{meta, names};

mod device;
mod policy;

/// ResourceSlice of resource.k8s.io/v1.
pub static RESOURCE_SLICE: Kind = Kind::built_in(&BuiltIn {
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
            values: |slice| vec![format!("{}/{}", spec(slice).driver(), spec(slice).pool().name())],
        },
    ],
    columns: &[
        NAME,
        Column::text("Node", "The node that provides the devices.", 0, |slice, _| spec(slice).node_name().into()),
        Column::text("Driver", "The driver that manages the devices.", 0, |slice, _| spec(slice).driver().into()),
        Column::text("Pool", "The pool that the devices belong to.", 0, |slice, _| spec(slice).pool().name().into()),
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
    ..BuiltIn::STORED
});

const SPEC: Path<'static> = Path::new("spec");

/// Maximum number of devices in a slice: normally, and if any device has taints or consumes counters.
const DEVICES_MAX: [usize; 2] = [128, 64];

/// Maximum number of counter sets in a slice.
const SETS_MAX: usize = 8;

/// The fields with which a slice or a device names the nodes that have access.
struct NodeSelection<'a> {
    node_name: Option<&'a str>,
    node_selector: Option<&'a NodeSelector>,
    all_nodes: Option<bool>,
    per_device: Option<bool>,
}

fn spec(slice: &Value) -> &ResourceSliceSpec {
    ResourceSlice::of(slice).spec()
}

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
    let spec = spec(slice);
    driver(spec.driver(), &SPEC.child("driver"), errors);

    let path = SPEC.child("pool");
    pool(spec.pool().name(), &path.child("name"), errors);
    let slice_count = spec.pool().resource_slice_count();
    if slice_count <= 0 {
        errors.invalid(&path.child("resourceSliceCount"), slice_count, "must be greater than zero");
    }
    let generation = spec.pool().generation();
    if generation < 0 {
        errors.invalid(&path.child("generation"), generation, "must be greater than or equal to zero");
    }

    if let Some(selector) = spec.node_selector_opt().filter(|selector| selector.node_selector_terms().len() != 1) {
        let path = SPEC.child("nodeSelector");
        let terms = selector.as_value()["nodeSelectorTerms"].clone();
        errors.invalid(&path.child("nodeSelectorTerms"), terms, "must have exactly one node selector term");
    }

    let selection = NodeSelection {
        node_name: spec.node_name_opt(),
        node_selector: spec.node_selector_opt(),
        all_nodes: spec.all_nodes_opt(),
        per_device: spec.per_device_node_selection_opt(),
    };
    let why = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    match selection.validate(&SPEC, errors).as_slice() {
        [] => errors.required(&SPEC, why),
        [_] => {}
        several => {
            let given = format!("{{{}}}", several.join(", "));
            errors.invalid(&SPEC, given, format!("{why}, but multiple fields are set"));
        }
    }

    if !spec.shared_counters().is_empty() && !spec.devices().is_empty() {
        errors.invalid(&SPEC, "", "only one of `sharedCounters` or `devices` is allowed");
    }

    devices(spec, errors);
}

fn validate_ratcheted(slice: &Value, errors: &mut Errors) {
    let devices = SPEC.child("devices");
    for (index, device) in spec(slice).devices().iter().enumerate() {
        let path = devices.index(index);
        let path = path.child("capacity");
        for (name, capacity) in device.capacity() {
            policy::validate_precision(DeviceCapacity::of(capacity), &path.key(name), errors);
        }
    }
}

fn devices(spec: &ResourceSliceSpec, errors: &mut Errors) {
    let path = SPEC.child("devices");
    // A slice may hold fewer devices if any of them has taints or consumes counters.
    let is_rich = |entry: &Device| !entry.taints().is_empty() || !entry.consumes_counters().is_empty();
    let max_devices = DEVICES_MAX[usize::from(spec.devices().iter().any(is_rich))];

    let all = bounded(spec.devices(), max_devices, &path, errors);
    for (index, entry) in all.iter().enumerate() {
        device::validate(entry, spec.per_device_node_selection(), &path.index(index), errors);
    }
    distinct(all.iter().map(Device::name), &path, errors);

    let path = SPEC.child("sharedCounters");
    let sets = bounded(spec.shared_counters(), SETS_MAX, &path, errors);
    for (index, set) in sets.iter().enumerate() {
        let path = path.index(index);
        device::counter_set_name(set.name(), &path.child("name"), errors);
        device::counters(set.counters(), &path.child("counters"), errors);
    }
    distinct(sets.iter().map(|set| set.name()), &path, errors);
}

impl NodeSelection<'_> {
    /// Validates the fields and returns the quoted names of those that are set.
    fn validate(&self, path: &Path<'_>, errors: &mut Errors) -> Vec<String> {
        let mut given = Vec::new();
        if let Some(name) = self.node_name {
            let path = path.child("nodeName");
            if name.is_empty() {
                errors.invalid(&path, "", "must be either unset or set to a non-empty string");
            } else {
                names::dns1123_subdomain(name).into_iter().for_each(|why| errors.invalid(&path, name, why));
                given.push("`nodeName`".to_owned());
            }
        }

        if let Some(selector) = self.node_selector {
            given.push("`nodeSelector`".to_owned());
            node_selector(selector.as_value(), &path.child("nodeSelector"), errors);
        }

        for (field, flag) in [("allNodes", self.all_nodes), ("perDeviceNodeSelection", self.per_device)] {
            match flag {
                None => {}
                Some(true) => given.push(format!("`{field}`")),
                Some(false) => errors.invalid(&path.child(field), false, "must be either unset or set to true"),
            }
        }

        given
    }
}

/// The pool name, driver and node name are immutable; the devices may change.
fn validate_update(new: &Value, old: &Value, errors: &mut Errors) {
    let new = spec(new);
    let old = spec(old);
    let pool = SPEC.child("pool");
    let fields = [
        (pool.child("name"), new.pool().name(), old.pool().name()),
        (SPEC.child("driver"), new.driver(), old.driver()),
        (SPEC.child("nodeName"), new.node_name(), old.node_name()),
    ];

    for (path, after, before) in fields {
        if after != before {
            errors.invalid(&path, after, "field is immutable");
        }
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
