//! The parsed form of a ResourceSlice and its devices.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/resource-slice-v1/>.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, PoisonError};

use api::quantity::Quantity;
use api_json::Value;
use api_views::NodeSelector;
use serde::Deserialize;

use super::capacity::{Amount, Capacity};
use super::error::AllocationError;
use super::selector::DeviceMatches;
use crate::node::{Node, Taint};
use crate::terms::NodeTerm;

/// The maximum number of cached selector results per slice. Few selectors are in use, and the cache is dropped with the
/// slice.
const MAX_CACHED_SELECTORS: usize = 64;

/// A ResourceSlice.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Slice {
    pub(super) spec: Spec,
    #[serde(skip)]
    pub(super) node_access: NodeAccess,
    #[serde(skip)]
    match_cache: Mutex<HashMap<String, DeviceMatches>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Spec {
    pub(super) driver: String,
    pub(super) pool: Pool,
    node_name: String,
    all_nodes: bool,
    node_selector: Option<Value>,
    per_device_node_selection: bool,
    pub(super) devices: Vec<Device>,
    pub(super) shared_counters: Vec<Counters>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Pool {
    pub(super) name: String,
    pub(super) generation: i64,
    pub(super) resource_slice_count: usize,
}

/// A counter set, either published or consumed by a device.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Counters {
    #[serde(alias = "counterSet")]
    pub(super) name: String,
    pub(super) counters: BTreeMap<String, Counter>,
}

/// The names of a counter set and of a counter in it.
pub(super) type CounterId = (String, String);

impl Counters {
    pub(super) fn amounts(&self) -> impl Iterator<Item = (CounterId, &Quantity)> {
        self.counters.iter().map(|(name, counter)| ((self.name.clone(), name.clone()), &counter.value.0))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Counter {
    pub(super) value: Amount,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Device {
    pub(super) name: String,
    /// Keyed by fully qualified name. The default domain is the driver's name.
    pub(super) attributes: BTreeMap<String, Value>,
    /// Keyed like [`Self::attributes`].
    pub(super) capacity: BTreeMap<String, Capacity>,
    pub(super) consumes_counters: Vec<Counters>,
    node_name: String,
    all_nodes: bool,
    node_selector: Option<Value>,
    taints: Vec<Value>,
    pub(super) binds_to_node: bool,
    pub(super) binding_conditions: Vec<String>,
    pub(super) binding_failure_conditions: Vec<String>,
    pub(super) allow_multiple_allocations: bool,
    /// `<driver>/<pool>/<device>`.
    #[serde(skip)]
    pub(super) id: String,
    #[serde(skip)]
    pub(super) node_access: NodeAccess,
    /// The NoSchedule and NoExecute taints.
    #[serde(skip)]
    pub(super) blocking: Vec<Taint>,
}

/// The nodes that can access a device.
#[derive(Debug, Default)]
pub(super) enum NodeAccess {
    /// No known node.
    #[default]
    Nowhere,
    /// One node.
    Node(String),
    /// All nodes.
    Everywhere,
    /// The nodes that match a selector, which is also kept unparsed.
    Selected(Vec<NodeTerm>, Value),
    /// Each device has its own selection.
    PerDevice,
}

/// Formats a device ID as upstream's logs do.
pub(super) fn id(driver: &str, pool: &str, device: &str) -> String {
    format!("{driver}/{pool}/{device}")
}

/// Adds the driver's domain to an unqualified name.
pub(super) fn qualified(name: &str, driver: &str) -> String {
    if name.contains('/') { name.to_owned() } else { format!("{driver}/{name}") }
}

/// Qualifies all names. If both forms are present, the qualified one wins.
fn qualify<T>(entries: BTreeMap<String, T>, driver: &str) -> BTreeMap<String, T> {
    let (long, short): (BTreeMap<_, _>, BTreeMap<_, _>) = entries.into_iter().partition(|(name, _)| name.contains('/'));
    short.into_iter().map(|(name, value)| (qualified(&name, driver), value)).chain(long).collect()
}

impl Slice {
    /// Parses a ResourceSlice, or returns `None` if it is malformed.
    pub(super) fn read(object: &Value) -> Option<Self> {
        let mut slice = Self::deserialize(object).ok()?;
        let spec = &mut slice.spec;

        slice.node_access = if spec.per_device_node_selection {
            NodeAccess::PerDevice
        } else {
            NodeAccess::of(&spec.node_name, spec.all_nodes, spec.node_selector.take())
        };
        for device in &mut spec.devices {
            device.complete(&spec.driver, &spec.pool.name);
        }
        Some(slice)
    }

    /// Returns whether the slice is relevant to a node. Slices with shared counters are relevant to all nodes.
    pub(super) fn concerns(&self, node: &Node) -> bool {
        if !self.spec.shared_counters.is_empty() {
            return true;
        }

        match &self.node_access {
            NodeAccess::PerDevice => self.spec.devices.iter().any(|device| device.node_access.reaches(node)),
            access => access.reaches(node),
        }
    }

    /// Returns the nodes that can access one of the slice's devices.
    pub(super) fn access_of<'a>(&'a self, device: &'a Device) -> &'a NodeAccess {
        if matches!(self.node_access, NodeAccess::PerDevice) { &device.node_access } else { &self.node_access }
    }

    /// Returns whether each device matches the selector with this text. Calls `evaluate` unless the result is cached.
    pub(super) fn selector_results(
        &self,
        selector: &str,
        evaluate: impl FnOnce() -> Result<DeviceMatches, AllocationError>,
    ) -> Result<DeviceMatches, AllocationError> {
        let mut cache = self.match_cache.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(selector_results) = cache.get(selector) {
            return Ok(selector_results.clone());
        }

        let selector_results = evaluate()?;
        if cache.len() >= MAX_CACHED_SELECTORS {
            cache.clear();
        }
        cache.insert(selector.to_owned(), selector_results.clone());
        Ok(selector_results)
    }
}

impl Device {
    pub(super) fn consumed_counters(&self) -> impl Iterator<Item = (CounterId, &Quantity)> {
        self.consumes_counters.iter().flat_map(Counters::amounts)
    }

    /// Computes the derived fields.
    fn complete(&mut self, driver: &str, pool: &str) {
        self.id = id(driver, pool, &self.name);
        self.node_access = NodeAccess::of(&self.node_name, self.all_nodes, self.node_selector.take());
        self.attributes = qualify(std::mem::take(&mut self.attributes), driver);

        for (name, capacity) in &mut self.capacity {
            capacity.published_name.clone_from(name);
        }
        self.capacity = qualify(std::mem::take(&mut self.capacity), driver);

        // A device taint has the same fields as a node's.
        let taints = std::mem::take(&mut self.taints);
        self.blocking =
            api_views::Taint::of_slice(&taints).iter().map(Taint::of).filter(Taint::blocks_scheduling).collect();
    }
}

impl NodeAccess {
    fn of(node: &str, all_nodes: bool, selector: Option<Value>) -> Self {
        if !node.is_empty() {
            return Self::Node(node.to_owned());
        }
        if all_nodes {
            return Self::Everywhere;
        }

        match selector {
            Some(selector) => Self::Selected(terms(&selector), selector),
            None => Self::Nowhere,
        }
    }

    /// Returns whether the node has access.
    pub(super) fn reaches(&self, node: &Node) -> bool {
        match self {
            Self::Node(name) => *name == node.name,
            Self::Everywhere => true,
            Self::Selected(terms, _) => terms.iter().any(|term| term.matches(node)),
            Self::Nowhere | Self::PerDevice => false,
        }
    }
}

/// Parses a node selector's terms, of which one must match.
pub(super) fn terms(selector: &Value) -> Vec<NodeTerm> {
    NodeTerm::of_selector(NodeSelector::of(selector))
}
