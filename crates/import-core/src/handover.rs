//! Accounts for every running pod and every mount, before workloads stop in one cluster and start in another.
//!
//! A cutover and a rollback run the same checks, with the clusters swapped (ADR 169).

mod mounts;
mod references;
mod sharing;
mod starting;
mod stopping;

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::pod::is_terminal;
use api::meta;
use api_json::Value;

use crate::draft::{Draft, IMPORTED_FROM};
use crate::inventory::Inventory;
use crate::model::{Resource, VolumeCopy};
use crate::object::{ObjectId, is_custom};
use crate::risk::Assessment;

/// A cluster, and its name in messages.
#[derive(Clone, Copy)]
struct Side<'a> {
    name: &'static str,
    objects: &'a Inventory<'a>,
}

struct Handover<'a> {
    /// The cluster in which the workloads stop, as it is now.
    from: Side<'a>,
    /// The cluster in which they start, as it will be then.
    to: Side<'a>,
    /// The chosen namespaces. Empty means all.
    namespaces: &'a BTreeSet<String>,
    /// The objects of `from` whose counterparts in `to` take over.
    moves: BTreeSet<ObjectId>,
    stops: BTreeSet<ObjectId>,
    /// The claims for which each cluster has its own data.
    copies: &'a [VolumeCopy],
}

/// Assesses stopping the source and starting the target.
pub(crate) fn assess_cutover(draft: &mut Draft<'_>, stops: &[Resource], copies: &[VolumeCopy]) {
    let existing = draft.target.iter().map(|(_, object)| object);
    let target = Inventory::new(existing.chain(draft.moves.values().map(|moved| &moved.object)));

    // The objects that a rollback left in the target are put to use again, although no step writes them.
    let mut moves = imported(draft.target, draft.source, &draft.options.namespaces);
    moves.extend(draft.moves.keys().cloned());

    let handover = Handover {
        from: Side { name: "the source", objects: draft.source },
        to: Side { name: "Mesh", objects: &target },
        namespaces: &draft.options.namespaces,
        moves,
        stops: stops.iter().map(|workload| workload.id.clone()).collect(),
        copies,
    };
    handover.check(&mut draft.assessment);

    // A rollback returns to the data and the operators that the source already had.
    sharing::check_host_paths(&handover, &mut draft.assessment);
    sharing::check_directories(&handover, &mut draft.assessment);
    references::check_operators(&handover, &mut draft.assessment);
    references::check_webhooks(&handover, &mut draft.assessment);
}

/// The imports that a rollback undoes.
#[derive(Default)]
pub struct RollbackScope {
    /// Their namespaces. Empty means all.
    pub namespaces: BTreeSet<String>,
    /// The objects that stop in the target.
    pub stops: BTreeSet<ObjectId>,
    /// The volumes that were copied.
    pub copies: Vec<VolumeCopy>,
}

/// Assesses stopping the target and starting the source. The source's workloads must be as the rollback restores them.
#[must_use]
pub fn assess_rollback(source: &[Value], target: &[Value], scope: &RollbackScope) -> Assessment {
    let source = Inventory::new(source);
    let target = Inventory::new(target);
    let handover = Handover {
        from: Side { name: "Mesh", objects: &target },
        to: Side { name: "the source", objects: &source },
        namespaces: &scope.namespaces,
        moves: imported(&target, &source, &scope.namespaces),
        stops: scope.stops.clone(),
        copies: &scope.copies,
    };

    let mut assessment = Assessment::default();
    handover.check(&mut assessment);
    assessment
}

/// Returns the target's objects in these namespaces that came from the source.
fn imported(target: &Inventory<'_>, source: &Inventory<'_>, namespaces: &BTreeSet<String>) -> BTreeSet<ObjectId> {
    let source_id = source.cluster_id();
    let chosen = target.iter().filter(|(id, _)| namespaces.is_empty() || namespaces.contains(&id.namespace));
    let imported = chosen.filter(|(_, object)| meta::annotation(object, IMPORTED_FROM) == Some(source_id));
    imported.map(|(id, _)| id.clone()).collect()
}

impl<'a> Side<'a> {
    /// Returns the pods that have a node and have not finished.
    fn active_pods(self) -> Vec<&'a Value> {
        let mut pods = self.objects.list("Pod");
        pods.retain(|pod| !is_terminal(pod) && pod["spec"]["nodeName"].is_string());
        pods
    }
}

impl<'a> Handover<'a> {
    fn check(&self, assessment: &mut Assessment) {
        stopping::check(self, assessment);
        starting::check(self, assessment);
        references::check(self, assessment);
    }

    fn includes(&self, namespace: &str) -> bool {
        self.namespaces.is_empty() || self.namespaces.contains(namespace)
    }

    fn is_moving(&self, object: &Value) -> bool {
        self.moves.contains(&ObjectId::of(object))
    }

    /// Returns the workload among `stops` that runs a pod. Scaling a workload does not affect a custom resource below it.
    fn workload_of(&self, side: Side<'_>, pod: &Value) -> Option<ObjectId> {
        let owners = side.objects.controllers(pod).take_while(|owner| !is_custom(owner));
        owners.map(ObjectId::of).find(|owner| self.stops.contains(owner))
    }

    /// Returns the pods that stop, by workload.
    fn stopping_pods(&self) -> BTreeMap<ObjectId, Vec<&'a Value>> {
        let mut pods: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for pod in self.from.active_pods() {
            if let Some(workload) = self.workload_of(self.from, pod) {
                pods.entry(workload).or_default().push(pod);
            }
        }

        pods
    }

    /// Returns a cluster's pods that the handover neither stops nor starts.
    fn other_pods(&self, side: Side<'a>) -> Vec<&'a Value> {
        let mut pods = side.active_pods();
        pods.retain(|pod| self.workload_of(side, pod).is_none());
        pods
    }
}
