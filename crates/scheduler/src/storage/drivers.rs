//! The CSI drivers on each node, with their volume limits and storage capacity.
//! Spec: <https://kubernetes.io/docs/concepts/storage/storage-limits/>,
//! <https://kubernetes.io/docs/concepts/storage/storage-capacity/>.

use std::collections::{HashMap, HashSet};

use api::kinds::persistent_volume::fit;
use api::meta;
use api::quantity::Quantity;
use api::selector::Labels;
use api_json::{Map, Value};
use api_views::{CSIDriver, CSINode, CSINodeDriver, CSIStorageCapacity, PersistentVolumeClaim};

use crate::labels::label;
use crate::node::Node;

/// The limits and capacity that CSI drivers publish.
#[derive(Clone, Debug, Default)]
pub(crate) struct Drivers {
    /// The maximum number of volumes, by node and driver.
    limits: HashMap<String, HashMap<String, usize>>,
    /// The drivers that have registered, by node.
    installed: HashMap<String, HashSet<String>>,
    /// The drivers that set `preventPodSchedulingIfMissing`.
    required: HashSet<String>,
    /// The drivers that publish their capacity.
    publish_capacity: HashSet<String>,
    /// The CSIStorageCapacity objects, by namespace and name.
    capacities: HashMap<String, StorageCapacity>,
}

/// The capacity of a class on a set of nodes.
#[derive(Clone, Debug)]
struct StorageCapacity {
    class: String,
    nodes: Labels,
    /// The largest volume that can be provisioned, in bytes.
    max_volume: i64,
    /// The free space, in bytes.
    free: i64,
}

impl Drivers {
    /// Adds, updates or removes a CSINode.
    pub(crate) fn set_node(&mut self, name: &str, node: Option<&CSINode>) {
        if let Some(node) = node {
            let drivers = node.spec().drivers().iter().map(|driver| driver.name().to_owned());
            self.installed.insert(name.to_owned(), drivers.collect());
        } else {
            self.installed.remove(name);
        }

        let limit = |driver: &CSINodeDriver| {
            let max = usize::try_from(driver.allocatable().count_opt()?).ok()?;
            Some((driver.name().to_owned(), max))
        };
        let limits: HashMap<String, usize> =
            node.map(|node| node.spec().drivers().iter().filter_map(limit).collect()).unwrap_or_default();

        if limits.is_empty() {
            self.limits.remove(name);
        } else {
            self.limits.insert(name.to_owned(), limits);
        }
    }

    /// Adds, updates or removes a CSIDriver.
    pub(crate) fn set_driver(&mut self, name: &str, driver: Option<&CSIDriver>) {
        if driver.is_some_and(|driver| driver.spec().storage_capacity()) {
            self.publish_capacity.insert(name.to_owned());
        } else {
            self.publish_capacity.remove(name);
        }

        if driver.is_some_and(|driver| driver.spec().prevent_pod_scheduling_if_missing()) {
            self.required.insert(name.to_owned());
        } else {
            self.required.remove(name);
        }
    }

    /// Adds, updates or removes a CSIStorageCapacity.
    pub(crate) fn set_capacity(&mut self, key: &str, capacity: Option<&Value>) {
        let Some(capacity) = capacity.map(CSIStorageCapacity::of) else {
            self.capacities.remove(key);
            return;
        };

        let bytes = |size: Option<&str>| size.and_then(|size| size.parse::<Quantity>().ok()).map(|size| size.value());
        let max_volume = bytes(capacity.maximum_volume_size_opt());
        let free = bytes(capacity.capacity_opt());
        let nodes = capacity.node_topology_opt().and_then(|selector| Labels::from_object(selector.as_value()).ok());
        let parsed = StorageCapacity {
            class: capacity.storage_class_name().to_owned(),
            nodes: nodes.unwrap_or_else(Labels::nothing),
            max_volume: max_volume.or(free).unwrap_or_default(),
            free: free.or(max_volume).unwrap_or_default(),
        };
        self.capacities.insert(key.to_owned(), parsed);
    }

    /// Returns a node's volume limits by driver, if it has any.
    pub(crate) fn limits(&self, node: &str) -> Option<&HashMap<String, usize>> {
        self.limits.get(node)
    }

    /// Returns whether any driver keeps pods off the nodes that lack it.
    pub(crate) fn is_any_required(&self) -> bool {
        !self.required.is_empty()
    }

    /// Returns whether the node lacks a driver that must be present before its volumes' pods are scheduled.
    pub(crate) fn is_missing(&self, driver: &str, node: &Node) -> bool {
        self.required.contains(driver)
            && !self.installed.get(&node.name).is_some_and(|drivers| drivers.contains(driver))
    }

    /// Returns whether the driver has capacity for the claim on the node. True if the driver does not publish its
    /// capacity.
    pub(crate) fn has_capacity(&self, driver: &str, claim: &PersistentVolumeClaim, node: &Node) -> bool {
        !self.publish_capacity.contains(driver) || self.sufficient(claim, node).next().is_some()
    }

    /// Returns the free bytes of the largest storage on the node that can hold the claim, if the driver publishes that.
    pub(crate) fn free_bytes(&self, driver: &str, claim: &PersistentVolumeClaim, node: &Node) -> Option<i64> {
        if !self.publish_capacity.contains(driver) {
            return None;
        }

        self.sufficient(claim, node).map(|capacity| capacity.free).max()
    }

    /// Returns the capacities that can hold the claim on the node.
    fn sufficient<'a>(
        &'a self,
        claim: &'a PersistentVolumeClaim,
        node: &'a Node,
    ) -> impl Iterator<Item = &'a StorageCapacity> {
        let class = fit::class(claim.as_value()).unwrap_or_default();
        let size = requested_bytes(claim);

        self.capacities.values().filter(move |capacity| {
            capacity.class == class && capacity.max_volume >= size && capacity.nodes.matches(&node.labels)
        })
    }
}

/// Returns the size that a claim requests. The API requires one.
pub(super) fn requested_bytes(claim: &PersistentVolumeClaim) -> i64 {
    storage_bytes(claim.spec().resources().requests())
}

/// Returns the amount of `storage` in a resource list.
pub(super) fn storage_bytes(resources: &Map) -> i64 {
    resources.get("storage").and_then(|size| Quantity::from_json(size).ok()).map_or(0, |size| size.value())
}

const ZONE: &str = "topology.kubernetes.io/zone";
const REGION: &str = "topology.kubernetes.io/region";
const BETA_ZONE: &str = "failure-domain.beta.kubernetes.io/zone";
const BETA_REGION: &str = "failure-domain.beta.kubernetes.io/region";

/// The volume labels that restrict it to a zone or region.
const TOPOLOGY_LABELS: [&str; 4] = [ZONE, REGION, BETA_ZONE, BETA_REGION];

/// Returns whether the node is in the volume's zone. A node without any topology label is in every zone. A volume's
/// label can list several zones separated by `__`.
pub(crate) fn is_in_zone(volume: &Value, node: &Node) -> bool {
    if TOPOLOGY_LABELS.iter().all(|key| label(&node.labels, key).is_none()) {
        return true;
    }

    TOPOLOGY_LABELS.iter().all(|key| {
        let Some(zones) = meta::label(volume, key) else { return true };
        topology_label(node, key).is_some_and(|actual| zones.split("__").any(|zone| zone == actual))
    })
}

/// Returns a node's zone or region. As upstream, a missing beta label falls back to the GA label, but not the reverse.
fn topology_label<'a>(node: &'a Node, key: &str) -> Option<&'a str> {
    label(&node.labels, key).or_else(|| match key {
        BETA_ZONE => label(&node.labels, ZONE),
        BETA_REGION => label(&node.labels, REGION),
        _ => None,
    })
}
