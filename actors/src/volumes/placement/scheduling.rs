//! Builds the scheduler's snapshot from an inventory. Pods are decoded only when a check depends on them.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::csi_driver::CSI_DRIVER;
use api::kinds::csi_node::CSI_NODE;
use api::kinds::csi_storage_capacity::CSI_STORAGE_CAPACITY;
use api::kinds::device_class::DEVICE_CLASS;
use api::kinds::namespace::NAMESPACE;
use api::kinds::node::NODE;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::{NODE_INDEX, POD};
use api::kinds::resource_claim::RESOURCE_CLAIM;
use api::kinds::resource_slice::RESOURCE_SLICE;
use api::kinds::storage_class::STORAGE_CLASS;
use api::meta;
use api_json::Value;
use api_views::ObjectMeta;
use apiserver::object;
use memchr::memmem::Finder;
use parking_lot::Mutex;
use scheduler::{ClusterSnapshot, Relocation, RelocationError};
use store::{Key, Record, View};

use crate::volumes::inventory::{Inventory, list};

/// Adds an object to the snapshot, under its name or `namespace/name`.
type Setter = fn(&mut ClusterSnapshot, &str, Value);

/// The kinds that the filters read, except for pods.
const KINDS: [(&Kind, Setter); 11] = [
    (&NAMESPACE, |snapshot, name, object| {
        let labels = meta::labels(&object).map(|(key, value)| (key.to_owned(), value.to_owned()));
        snapshot.set_namespace(name, labels.collect());
    }),
    (&NODE, |snapshot, _, object| {
        if let Ok(node) = scheduler::Node::read(&object) {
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
    (&RESOURCE_SLICE, |snapshot, key, object| snapshot.devices.set_slice(key, Some(&object))),
    (&RESOURCE_CLAIM, |snapshot, key, object| snapshot.devices.set_claim(key, Some(object))),
];

/// The scheduler's view of one inventory. It is built on first use.
#[derive(Default)]
pub(in crate::volumes) struct Scheduling(Mutex<Option<Box<PartialSnapshot>>>);

impl Inventory<'_> {
    /// Describes the move of these volumes and their pods for the scheduler.
    pub(super) fn relocation(&self, volumes: &BTreeSet<String>, pods: &[api_views::Pod]) -> Relocation {
        let records = volumes.iter().filter_map(|name| self.cluster.records.get(name));
        let claims = records.map(|record| format!("{}/{}", record.namespace, record.claim)).collect();

        let pods = pods.iter().filter_map(|pod| scheduler::Pod::read(pod.as_value()).ok()).collect();
        Relocation::new(pods, &claims)
    }

    /// Runs the scheduler's filters for one node.
    pub(super) fn run_filters(&self, relocation: &Relocation, node: &str) -> Result<(), RelocationError> {
        let mut cached = self.scheduling.0.lock();
        let partial = cached.get_or_insert_with(|| Box::new(PartialSnapshot::load(self)));

        let prefix = object::prefix(&POD, "");
        if relocation.needs_all_pods() {
            partial.add_pods(self.view.range(&prefix, None));
        } else {
            partial.add_pods(self.view.by_index_under(NODE_INDEX, node, &prefix, None));
        }

        relocation.check(node, &mut partial.snapshot)
    }
}

/// A snapshot that has only some of the pods.
#[derive(Default)]
struct PartialSnapshot {
    snapshot: ClusterSnapshot,
    loaded_pods: HashSet<Key>,
}

impl PartialSnapshot {
    fn load(inventory: &Inventory<'_>) -> Self {
        let mut partial = Self::default();
        for (kind, set) in KINDS {
            for object in list(&inventory.view, &object::prefix(kind, "")) {
                let metadata = ObjectMeta::of(&object["metadata"]);
                let name = metadata.name();
                let key = if kind.namespaced { format!("{}/{name}", metadata.namespace()) } else { name.into() };
                set(&mut partial.snapshot, &key, object);
            }
        }

        partial.add_pods_in_transit(inventory);
        partial.add_pods_with_anti_affinity(&inventory.view);
        partial
    }

    /// Counts the pods of a volume that is being moved or restored on its destination.
    fn add_pods_in_transit(&mut self, inventory: &Inventory<'_>) {
        for (name, record) in &inventory.cluster.records {
            let Some(operation) = &record.operation else { continue };

            let pods = inventory.pods(name);
            inventory.relocation(&inventory.cluster.group(name), &pods).assume(&operation.to, &mut self.snapshot);

            for pod in &pods {
                self.loaded_pods.insert(object::key(&POD, pod.metadata().namespace(), pod.metadata().name()));
            }
        }
    }

    /// An anti-affinity can keep any pod out of a whole zone. Searching the stored JSON avoids decoding other pods.
    fn add_pods_with_anti_affinity(&mut self, view: &View) {
        let field = Finder::new("\"podAntiAffinity\"");
        let has_field =
            |record: &&Arc<Record>| field.find(&record.body.head).is_some() || field.find(&record.body.tail).is_some();

        self.add_pods(view.range(&object::prefix(&POD, ""), None).filter(has_field));
    }

    fn add_pods<'a>(&mut self, records: impl Iterator<Item = &'a Arc<Record>>) {
        for record in records {
            if self.loaded_pods.insert(record.key.clone())
                && let Ok(pod) = scheduler::Pod::read(&object::decode(record))
            {
                self.snapshot.set_pod(pod);
            }
        }
    }
}
