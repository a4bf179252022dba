//! Groups ResourceSlices into pools, and indexes the pools by node.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#resourceslice>.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use api::quantity::Quantity;

use super::slice::{NodeAccess, Slice};
use crate::node::Node;

/// The driver and pool name.
pub(super) type PoolId = (String, String);

/// All device pools and their indexes.
#[derive(Clone, Debug, Default)]
pub(super) struct Pools {
    all: BTreeMap<PoolId, Pool>,
    /// The pool that each slice belongs to.
    of: HashMap<String, PoolId>,
    /// Node-local pools, by node.
    local: HashMap<String, BTreeSet<PoolId>>,
    /// Pools with devices that are not local to one node.
    shared: BTreeSet<PoolId>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Pool {
    /// All of the pool's slices, by name.
    slices: BTreeMap<String, Arc<Slice>>,
    /// The slices of the newest generation, sorted by name so that drivers can control the allocation order.
    pub(super) current: Vec<Arc<Slice>>,
    /// Why the pool cannot be allocated from, in upstream's wording.
    pub(super) unusable: Option<&'static str>,
    /// The shared counters, by set and name.
    pub(super) counters: BTreeMap<(String, String), Quantity>,
    /// Whether any device has binding conditions. Other pools are preferred.
    has_binding_conditions: bool,
}

impl Pools {
    /// Adds, updates or removes a slice.
    pub(super) fn set(&mut self, name: &str, slice: Option<Slice>) {
        if let Some(id) = self.of.remove(name) {
            self.change(id, |pool| _ = pool.slices.remove(name));
        }
        if let Some(slice) = slice {
            let id = (slice.spec.driver.clone(), slice.spec.pool.name.clone());
            self.of.insert(name.to_owned(), id.clone());
            self.change(id, |pool| _ = pool.slices.insert(name.to_owned(), slice.into()));
        }
    }

    /// Returns the pools that a node may have access to, in search order.
    pub(super) fn of_node<'a>(&'a self, node: &'a Node) -> Vec<(&'a PoolId, &'a Pool)> {
        let ids = self.local.get(&node.name).into_iter().flatten().chain(&self.shared);
        let pools = ids.collect::<BTreeSet<_>>().into_iter().filter_map(|id| self.all.get_key_value(id));
        let mut pools: Vec<_> =
            pools.filter(|(_, pool)| pool.current.iter().any(|slice| slice.concerns(node))).collect();
        pools.sort_by_key(|(_, pool)| pool.has_binding_conditions);
        pools
    }

    fn change(&mut self, id: PoolId, change: impl FnOnce(&mut Pool)) {
        self.index(&id, false);
        let pool = self.all.entry(id.clone()).or_default();
        change(pool);
        pool.refresh();
        match pool.slices.is_empty() {
            true => _ = self.all.remove(&id),
            false => self.index(&id, true),
        }
    }

    fn index(&mut self, id: &PoolId, present: bool) {
        let Some(pool) = self.all.get(id) else { return };
        for slice in &pool.current {
            let ids = match &slice.node_access {
                NodeAccess::Node(node) => self.local.entry(node.clone()).or_default(),
                _ => &mut self.shared,
            };
            if present {
                ids.insert(id.clone());
            } else {
                ids.remove(id);
            }
        }
        self.local.retain(|_, ids| !ids.is_empty());
    }
}

impl Pool {
    fn refresh(&mut self) {
        let generation = |slice: &Arc<Slice>| slice.spec.pool.generation;
        let newest = self.slices.values().map(generation).max();
        self.current = self.slices.values().filter(|slice| Some(generation(slice)) == newest).cloned().collect();
        let sets = self.current.iter().flat_map(|slice| &slice.spec.shared_counters);
        let counters =
            sets.flat_map(|set| set.counters.iter().map(|(name, one)| ((set.name.clone(), name.clone()), one)));
        self.counters = counters.map(|(name, one)| (name, one.value.0.clone())).collect();
        let mut devices = self.current.iter().flat_map(|slice| &slice.spec.devices);
        self.has_binding_conditions = devices.any(|device| !device.binding_conditions.is_empty());
        self.unusable = match () {
            () if !self.is_complete() => Some("currently being updated"),
            () if !self.is_valid() => Some("currently invalid"),
            () => None,
        };
    }

    fn is_complete(&self) -> bool {
        self.current.first().is_none_or(|first| self.current.len() == first.spec.pool.resource_slice_count)
    }

    /// Returns whether all names are unique and all consumed counters exist.
    fn is_valid(&self) -> bool {
        let (mut names, mut sets) = (BTreeSet::new(), BTreeSet::new());
        let known = |set: &str, name: &String| self.counters.contains_key(&(set.to_owned(), name.clone()));
        self.current.iter().all(|slice| {
            slice.spec.shared_counters.iter().all(|set| sets.insert(&set.name))
                && slice.spec.devices.iter().all(|device| {
                    let mut consumed = device.consumes_counters.iter();
                    names.insert(&device.name)
                        && consumed.all(|set| set.counters.keys().all(|name| known(&set.name, name)))
                })
        })
    }
}
