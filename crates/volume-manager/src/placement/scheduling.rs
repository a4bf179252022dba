//! Builds the scheduler's snapshot from an inventory. Pods are decoded only when a check depends on them.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use api::kinds::pod::{NODE_INDEX, POD};
use apiserver::object;
use memchr::memmem::Finder;
use parking_lot::Mutex;
use scheduler::{ClusterSnapshot, Relocation, RelocationError};
use store::{Key, Record, View};

use crate::inventory::{Inventory, list};

/// The scheduler's view of one inventory. It is built on first use.
#[derive(Default)]
pub(crate) struct Scheduling(Mutex<Option<Box<PartialSnapshot>>>);

/// Whether pods may take the room of pods with a lower priority.
#[derive(Clone, Copy)]
pub(super) enum Preemption {
    Forbidden,
    Allowed,
}

impl Inventory<'_> {
    /// Describes the move of these volumes and their pods for the scheduler.
    pub(super) fn relocation(&self, volumes: &BTreeSet<String>, pods: &[api_views::Pod]) -> Relocation {
        let records = volumes.iter().filter_map(|name| self.cluster.records.get(name));
        let claims = records.map(|record| format!("{}/{}", record.namespace, record.claim)).collect();

        let pods = pods.iter().filter_map(|pod| scheduler::Pod::read(pod.as_value()).ok()).collect();
        Relocation::new(pods, &claims)
    }

    /// Runs the scheduler's filters for one node.
    pub(super) fn run_filters(
        &self,
        relocation: &Relocation,
        node: &str,
        preemption: Preemption,
    ) -> Result<(), RelocationError> {
        let mut cached = self.scheduling.0.lock();
        let partial = cached.get_or_insert_with(|| Box::new(PartialSnapshot::load(self)));

        let prefix = object::prefix(&POD, "");
        if relocation.needs_all_pods() {
            partial.add_pods(self.view.range(&prefix, None));
        } else {
            partial.add_pods(self.view.by_index_under(NODE_INDEX, node, &prefix, None));
        }

        match preemption {
            Preemption::Forbidden => relocation.check(node, &mut partial.snapshot),
            Preemption::Allowed => relocation.check_with_preemption(node, &mut partial.snapshot),
        }
    }
}

/// A snapshot that has only some of the pods.
struct PartialSnapshot {
    snapshot: ClusterSnapshot,
    loaded_pods: HashSet<Key>,
}

impl PartialSnapshot {
    fn load(inventory: &Inventory<'_>) -> Self {
        let snapshot = ClusterSnapshot::load(|kind| list(&inventory.view, &object::prefix(kind, "")).collect());
        let mut partial = Self { snapshot, loaded_pods: HashSet::new() };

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
