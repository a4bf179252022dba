//! Builds a snapshot at once, for code that predicts what the scheduler would do.

use api::kinds::Kind;
use api::kinds::csi_driver::CSI_DRIVER;
use api::kinds::csi_node::CSI_NODE;
use api::kinds::csi_storage_capacity::CSI_STORAGE_CAPACITY;
use api::kinds::device_class::DEVICE_CLASS;
use api::kinds::device_taint_rule::DEVICE_TAINT_RULE;
use api::kinds::namespace::NAMESPACE;
use api::kinds::node::NODE;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::resource_claim::RESOURCE_CLAIM;
use api::kinds::resource_slice::RESOURCE_SLICE;
use api::kinds::storage_class::STORAGE_CLASS;
use api::meta;
use api_json::Value;
use api_views::ObjectMeta;

use super::ClusterSnapshot;
use crate::node::Node;

/// Adds an object to the snapshot, under its name or `namespace/name`.
type Setter = fn(&mut ClusterSnapshot, &str, Value);

/// The kinds that the filters read, except for pods.
const KINDS: [(&Kind, Setter); 12] = [
    (&NAMESPACE, |snapshot, name, object| {
        let labels = meta::labels(&object).map(|(key, value)| (key.to_owned(), value.to_owned()));
        snapshot.set_namespace(name, labels.collect());
    }),
    (&NODE, |snapshot, _, object| {
        if let Ok(node) = Node::read(&object) {
            snapshot.set_node(node);
        }
    }),
    (&CSI_NODE, |snapshot, key, object| snapshot.storage.set_driver("CSINode", key, Some(&object))),
    (&CSI_DRIVER, |snapshot, key, object| snapshot.storage.set_driver("CSIDriver", key, Some(&object))),
    (&CSI_STORAGE_CAPACITY, |snapshot, key, object| {
        snapshot.storage.set_driver("CSIStorageCapacity", key, Some(&object));
    }),
    (&STORAGE_CLASS, |snapshot, key, object| snapshot.storage.set_class(key, Some(&object))),
    (&PERSISTENT_VOLUME, |snapshot, key, object| snapshot.storage.set_volume(key, Some(object))),
    (&PERSISTENT_VOLUME_CLAIM, |snapshot, key, object| snapshot.storage.set_claim(key, Some(object))),
    (&DEVICE_CLASS, |snapshot, key, object| snapshot.devices.set_class(key, Some(&object))),
    (&DEVICE_TAINT_RULE, |snapshot, key, object| snapshot.devices.set_taint_rule(key, Some(&object))),
    (&RESOURCE_SLICE, |snapshot, key, object| snapshot.devices.set_slice(key, Some(&object))),
    (&RESOURCE_CLAIM, |snapshot, key, object| snapshot.devices.set_claim(key, Some(object))),
];

impl ClusterSnapshot {
    /// Returns a snapshot without pods. `list` returns all objects of a kind.
    pub fn load(list: impl Fn(&'static Kind) -> Vec<Value>) -> Self {
        let mut snapshot = Self::default();

        for (kind, set) in KINDS {
            for object in list(kind) {
                let metadata = ObjectMeta::of(&object["metadata"]);
                let name = metadata.name();
                let key = if kind.namespaced() { format!("{}/{name}", metadata.namespace()) } else { name.into() };
                set(&mut snapshot, &key, object);
            }
        }

        snapshot
    }
}
