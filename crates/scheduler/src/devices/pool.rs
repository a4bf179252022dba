//! Groups ResourceSlices into pools, and indexes the pools by node.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#resourceslice>.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use api::quantity::Quantity;

use super::error::PoolProblem;
use super::slice::{CounterId, Counters, NodeAccess, Slice};
use crate::delta::Delta;
use crate::node::Node;

/// The driver and pool name.
pub(super) type PoolId = (String, String);

/// All device pools and their indexes.
#[derive(Clone, Debug, Default)]
pub(super) struct Pools {
    all: BTreeMap<PoolId, Pool>,
    /// The pool that each slice belongs to.
    by_slice: HashMap<String, PoolId>,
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
    pub(super) problem: Option<PoolProblem>,
    /// The shared counters.
    pub(super) counters: BTreeMap<CounterId, Quantity>,
    /// Whether any device has binding conditions. Other pools are preferred.
    has_binding_conditions: bool,
}

impl Pools {
    /// Adds, updates or removes a slice.
    pub(super) fn set(&mut self, name: &str, slice: Option<Slice>) {
        if let Some(id) = self.by_slice.remove(name) {
            self.change(id, |pool| _ = pool.slices.remove(name));
        }

        if let Some(slice) = slice {
            let id = (slice.spec.driver.clone(), slice.spec.pool.name.clone());
            self.by_slice.insert(name.to_owned(), id.clone());
            self.change(id, |pool| _ = pool.slices.insert(name.to_owned(), slice.into()));
        }
    }

    /// Returns the pools that a node may have access to, in search order.
    pub(super) fn of_node<'a>(&'a self, node: &'a Node) -> Vec<(&'a PoolId, &'a Pool)> {
        let local = self.local.get(&node.name).into_iter().flatten();
        let ids: BTreeSet<&PoolId> = local.chain(&self.shared).collect();

        let mut pools: Vec<_> = ids
            .into_iter()
            .filter_map(|id| self.all.get_key_value(id))
            .filter(|(_, pool)| pool.current.iter().any(|slice| slice.concerns(node)))
            .collect();
        // The sort is stable, so pools are otherwise searched by driver and name.
        pools.sort_by_key(|(_, pool)| pool.has_binding_conditions);
        pools
    }

    /// Applies `change` to a pool and updates the index. The pool is created if it is new, and dropped if it ends up
    /// empty.
    fn change(&mut self, id: PoolId, change: impl FnOnce(&mut Pool)) {
        // The index is derived from the pool's current slices, so the old entries must go before those change.
        self.index(&id, Delta::Remove);

        let pool = self.all.entry(id.clone()).or_default();
        change(pool);
        pool.refresh();

        if pool.slices.is_empty() {
            self.all.remove(&id);
        } else {
            self.index(&id, Delta::Add);
        }
    }

    /// Adds a pool to the index by node, or removes it.
    fn index(&mut self, id: &PoolId, delta: Delta) {
        let Some(pool) = self.all.get(id) else { return };

        for slice in &pool.current {
            let ids = match &slice.node_access {
                NodeAccess::Node(node) => self.local.entry(node.clone()).or_default(),
                _ => &mut self.shared,
            };
            match delta {
                Delta::Add => ids.insert(id.clone()),
                Delta::Remove => ids.remove(id),
            };
        }

        self.local.retain(|_, ids| !ids.is_empty());
    }
}

impl Pool {
    /// Recomputes what follows from the slices. Only those of the newest generation count.
    fn refresh(&mut self) {
        let generation = |slice: &Arc<Slice>| slice.spec.pool.generation;
        let newest = self.slices.values().map(generation).max();
        self.current = self.slices.values().filter(|slice| Some(generation(slice)) == newest).cloned().collect();

        let sets = self.current.iter().flat_map(|slice| &slice.spec.shared_counters);
        self.counters = sets.flat_map(Counters::amounts).map(|(id, amount)| (id, amount.clone())).collect();

        let mut devices = self.current.iter().flat_map(|slice| &slice.spec.devices);
        self.has_binding_conditions = devices.any(|device| !device.binding_conditions.is_empty());

        self.problem = if !self.is_complete() {
            Some(PoolProblem::Incomplete)
        } else if !self.is_valid() {
            Some(PoolProblem::Invalid)
        } else {
            None
        };
    }

    fn is_complete(&self) -> bool {
        self.current.first().is_none_or(|first| self.current.len() == first.spec.pool.resource_slice_count)
    }

    /// Returns whether all names are unique and all consumed counters exist.
    fn is_valid(&self) -> bool {
        let mut set_names = BTreeSet::new();
        for set in self.current.iter().flat_map(|slice| &slice.spec.shared_counters) {
            if !set_names.insert(&set.name) {
                return false;
            }
        }

        let mut device_names = BTreeSet::new();
        for device in self.current.iter().flat_map(|slice| &slice.spec.devices) {
            if !device_names.insert(&device.name) {
                return false;
            }
            if !device.consumed_counters().all(|(id, _)| self.counters.contains_key(&id)) {
                return false;
            }
        }
        true
    }
}
