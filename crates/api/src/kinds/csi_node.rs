//! CSINode: the CSI drivers installed on a node, as reported by its kubelet.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/csi-node-v1/>.

use std::collections::BTreeSet;

use api_json::Value;

use super::columns::{AGE, NAME};
use super::pod::validate::remote::driver;
use super::read::{items, text};
use super::workload::number;
use super::{BuiltIn, Hooks, Kind, Storage};
use crate::field::{Errors, Path};
use crate::names;

/// CSINode of storage.k8s.io/v1.
pub static CSI_NODE: Kind = Kind::built_in(&BuiltIn {
    group: "storage.k8s.io",
    kind: "CSINode",
    list_kind: "CSINodeList",
    plural: "csinodes",
    singular: "csinode",
    type_name: "io.k8s.api.storage.v1.CSINode",
    storage: Some(Storage { prefix: "storage.k8s.io/csinodes", other: None }),
    columns: &[
        NAME,
        number("Drivers", "The number of CSI drivers on the node.", |node, _| {
            items(node, "/spec/drivers").len().into()
        }),
        AGE,
    ],
    hooks: Hooks { validate, validate_update, unconditional_update: false, ..Hooks::NONE },
    ..BuiltIn::STORED
});

/// Maximum length of a driver's `nodeID`, in bytes.
const NODE_ID_MAX: usize = 256;

fn validate(node: &Value, errors: &mut Errors) {
    let spec = Path::new("spec");
    let parent = spec.child("drivers");
    let mut seen = BTreeSet::new();

    for (index, entry) in items(node, "/spec/drivers").iter().enumerate() {
        let path = parent.index(index);
        let name = text(entry, "/name");
        driver(name, &path.child("name"), errors);

        match text(entry, "/nodeID") {
            "" => errors.required(&path.child("nodeID"), ""),
            id if id.len() > NODE_ID_MAX => {
                errors.invalid(&path.child("nodeID"), id, format!("must be {NODE_ID_MAX} characters or less"));
            }
            _ => {}
        }

        if let Some(count) = entry.pointer("/allocatable/count").and_then(Value::as_i64).filter(|count| *count < 0) {
            errors.invalid(&path.child("allocatable").child("count"), count, "must be greater than or equal to 0");
        }
        if !seen.insert(name) {
            errors.duplicate(&path.child("name"), name);
        }

        topology(entry, &path, errors);
    }
}

fn topology(driver: &Value, path: &Path<'_>, errors: &mut Errors) {
    let mut seen = BTreeSet::new();
    for key in items(driver, "/topologyKeys").iter().filter_map(Value::as_str) {
        if !seen.insert(key) {
            errors.duplicate(path, key);
        }
        for why in names::qualified_name(key) {
            errors.invalid(path, key, why);
        }
    }
}

/// Drivers can be added and removed, but an existing entry is immutable.
fn validate_update(new: &Value, old: &Value, errors: &mut Errors) {
    let path = Path::new("CSINodeDriver");
    let mut stored = super::read::indexed(items(old, "/spec/drivers"), "/name");
    for entry in items(new, "/spec/drivers") {
        // Removed, so that a repeated name, which is an error of its own, is not compared again.
        let before = stored.remove(text(entry, "/name"));
        // `allocatable` may change, because it depends on what else is attached to the node.
        let fixed = |driver: &Value| {
            let mut driver = driver.clone();
            driver.as_object_mut().map(|driver| driver.remove("allocatable"));
            driver
        };

        if before.is_some_and(|before| fixed(before) != fixed(entry)) {
            errors.invalid(&path, entry.clone(), "field is immutable");
        }
    }
}
