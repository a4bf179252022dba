//! CSIStorageCapacity: the capacity available to a storage class in a topology segment.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/csi-storage-capacity-v1/>.

use api_json::Value;

use super::read::{text, unchanged_fields};
use super::{BuiltIn, Hooks, Kind, Storage, columns};
use crate::field::{Errors, Path};
use crate::quantity::Quantity;
use crate::{names, selector};

/// CSIStorageCapacity of storage.k8s.io/v1.
pub static CSI_STORAGE_CAPACITY: Kind = Kind::built_in(&BuiltIn {
    group: "storage.k8s.io",
    kind: "CSIStorageCapacity",
    list_kind: "CSIStorageCapacityList",
    plural: "csistoragecapacities",
    singular: "csistoragecapacity",
    namespaced: true,
    type_name: "io.k8s.api.storage.v1.CSIStorageCapacity",
    storage: Some(Storage { prefix: "storage.k8s.io/csistoragecapacities", other: None }),
    columns: columns::DEFAULT,
    hooks: Hooks {
        validate,
        validate_update: |new, old, errors| {
            unchanged_fields(new, old, &["nodeTopology", "storageClassName"], errors);
        },
        unconditional_update: false,
        ..Hooks::NONE
    },
    ..BuiltIn::STORED
});

fn validate(capacity: &Value, errors: &mut Errors) {
    if let Some(topology) = capacity.get("nodeTopology") {
        selector::validate(topology, &Path::new("nodeTopology"), errors);
    }

    let class = text(capacity, "/storageClassName");
    let path = Path::new("storageClassName");
    for why in names::dns1123_subdomain(class) {
        errors.invalid(&path, class, why);
    }

    let amount = capacity.get("capacity").and_then(|amount| Quantity::from_json(amount).ok());
    if let Some(amount) = amount.filter(|amount| amount.nanos() < 0) {
        errors.invalid(&Path::new("capacity"), amount.to_string(), "must be greater than or equal to 0");
    }
}
