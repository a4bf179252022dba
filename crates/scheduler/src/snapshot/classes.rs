//! Equivalence classes of pods, counted by node. A selector is matched once per class instead of once per pod.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::Slot;
use crate::labels::Labels;
use crate::pod::Pod;
use crate::terms::PodTerm;

type ClassId = usize;

/// Pods in one namespace with equal labels, controller and pod affinity.
#[derive(Clone, Debug)]
pub(crate) struct Class {
    /// A pod that represents the class.
    pub(crate) representative: Arc<Pod>,
    /// The number of pods on each node.
    pub(crate) nodes: BTreeMap<Slot, i64>,
}

/// The fields that define a class.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Identity {
    namespace: String,
    labels: Labels,
    controller: String,
    deleting: bool,
    affinity_key: String,
}

/// All pod classes and their indexes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Classes {
    all: BTreeMap<ClassId, Class>,
    next: ClassId,
    ids: HashMap<Identity, ClassId>,
    by_namespace: Index,
    by_controller: Index,
    /// By namespace, the classes with affinity terms.
    with_terms: Index,
    /// The classes with affinity terms for other namespaces.
    cross_namespace: BTreeSet<ClassId>,
}

/// Classes grouped by a key.
#[derive(Clone, Debug, Default)]
struct Index(HashMap<String, BTreeSet<ClassId>>);

impl Index {
    fn insert(&mut self, key: &str, id: ClassId) {
        self.0.entry(key.to_owned()).or_default().insert(id);
    }

    fn remove(&mut self, key: &str, id: ClassId) {
        let Some(ids) = self.0.get_mut(key) else { return };

        ids.remove(&id);
        if ids.is_empty() {
            self.0.remove(key);
        }
    }
}

impl Classes {
    pub(super) fn add(&mut self, pod: &Arc<Pod>, slot: Slot) {
        let identity = Identity::of(pod);
        let id = self.ids.get(&identity).copied().unwrap_or_else(|| self.insert_class(identity, pod));
        if let Some(class) = self.all.get_mut(&id) {
            *class.nodes.entry(slot).or_default() += 1;
        }
    }

    fn insert_class(&mut self, identity: Identity, pod: &Arc<Pod>) -> ClassId {
        let id = self.next;
        self.next += 1;
        self.all.insert(id, Class { representative: pod.clone(), nodes: BTreeMap::new() });

        self.by_namespace.insert(&pod.namespace, id);
        self.by_controller.insert(&pod.controller, id);
        if terms(pod).next().is_some() {
            self.with_terms.insert(&pod.namespace, id);
        }
        if is_cross_namespace(pod) {
            self.cross_namespace.insert(id);
        }

        self.ids.insert(identity, id);
        id
    }

    pub(super) fn remove(&mut self, pod: &Pod, slot: Slot) {
        let identity = Identity::of(pod);
        let Some(id) = self.ids.get(&identity).copied() else { return };
        let Some(class) = self.all.get_mut(&id) else { return };

        if let Some(count) = class.nodes.get_mut(&slot) {
            *count -= 1;
            if *count == 0 {
                class.nodes.remove(&slot);
            }
        }

        if class.nodes.is_empty() {
            self.all.remove(&id);
            self.ids.remove(&identity);
            self.cross_namespace.remove(&id);
            self.by_namespace.remove(&pod.namespace, id);
            self.by_controller.remove(&pod.controller, id);
            self.with_terms.remove(&pod.namespace, id);
        }
    }

    /// Returns the classes that a term may match.
    pub(crate) fn in_reach_of<'a>(&'a self, term: &'a PodTerm) -> impl Iterator<Item = &'a Class> {
        let only = term.only_namespaces();
        let named = only.into_iter().flatten().flat_map(|namespace| self.within(namespace));
        let everywhere = if only.is_none() { self.all.values() } else { Default::default() };
        named.chain(everywhere)
    }

    /// Returns the classes in a namespace.
    pub(crate) fn within(&self, namespace: &str) -> impl Iterator<Item = &Class> {
        self.lookup(&self.by_namespace, namespace)
    }

    /// Returns the classes with the same controller as a pod.
    pub(crate) fn siblings_of<'a>(&'a self, pod: &'a Pod) -> impl Iterator<Item = &'a Class> {
        self.lookup(&self.by_controller, &pod.controller)
            .filter(|class| class.representative.namespace == pod.namespace)
    }

    fn lookup<'a>(&'a self, index: &'a Index, key: &str) -> impl Iterator<Item = &'a Class> + use<'a> {
        index.0.get(key).into_iter().flatten().filter_map(|id| self.all.get(id))
    }

    /// Returns the classes whose affinity terms may match pods in this namespace.
    pub(crate) fn affecting<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Class> {
        // The classes of this namespace are left out of the second part, so that none is returned twice.
        let others = self.cross_namespace.iter().filter_map(|id| self.all.get(id));
        self.lookup(&self.with_terms, namespace)
            .chain(others.filter(move |class| class.representative.namespace != namespace))
    }
}

fn terms(pod: &Pod) -> impl Iterator<Item = &PodTerm> {
    let preferred = pod.preferred_pods.iter().map(|preferred| &preferred.term);
    pod.pod_affinity.iter().chain(&pod.pod_anti_affinity).chain(preferred)
}

/// Returns whether a pod has affinity terms for other namespaces.
fn is_cross_namespace(pod: &Pod) -> bool {
    terms(pod).any(|term| term.only_namespaces().is_none_or(|only| only.iter().any(|name| *name != pod.namespace)))
}

impl Identity {
    fn of(pod: &Pod) -> Self {
        Self {
            namespace: pod.namespace.clone(),
            labels: pod.labels.clone(),
            controller: pod.controller.clone(),
            deleting: pod.deleting,
            affinity_key: pod.affinity_key.clone(),
        }
    }
}
