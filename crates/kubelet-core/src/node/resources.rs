//! Computes a node's `capacity` and `allocatable`.
//!
//! See <https://kubernetes.io/docs/tasks/administer-cluster/reserve-compute-resources/> and
//! <https://kubernetes.io/docs/tasks/administer-cluster/extended-resource-node/>.

use api::quantity::{Format, Quantity};
use api_json::Value;
use api_views::NodeStatus;

use super::ResourceList;
use super::host_info::{HostInfo, HugePages};
use crate::eviction::thresholds::Signal;
use crate::resources::{MILLIS_PER_CPU, NANOS_PER_UNIT, node_quantity};

const KIB: i64 = 1_024;

/// A resource that the node measures itself.
struct NativeResource {
    name: String,
    capacity: Quantity,
    /// The amount to keep free, in addition to the reservation.
    headroom: Quantity,
}

impl NativeResource {
    fn new(name: impl Into<String>, capacity: Quantity, headroom_bytes: i64) -> Self {
        Self { name: name.into(), capacity, headroom: bytes(headroom_bytes) }
    }
}

/// Returns capacity and allocatable. Allocatable is the capacity minus reservations and eviction thresholds. Extended
/// resources (`example.com/dongle`) keep the capacity stored in `status`, and their allocatable amount follows it.
pub(super) fn lists(host: &HostInfo, status: &NodeStatus) -> (ResourceList, ResourceList) {
    let mut capacity = ResourceList::new();
    let mut allocatable = ResourceList::new();

    for resource in native_resources(host) {
        let available = left_for_pods(host, &resource.name, &resource.capacity, Some(&resource.headroom));
        allocatable.insert(resource.name.clone(), available);
        capacity.insert(resource.name, resource.capacity.to_string().into());
    }

    for (name, stored) in status.capacity() {
        if capacity.contains_key(name) {
            continue;
        }

        capacity.insert(name.clone(), stored.clone());
        if let Ok(amount) = Quantity::from_json(stored) {
            allocatable.insert(name.clone(), left_for_pods(host, name, &amount, None));
        }
    }

    (capacity, allocatable)
}

/// Returns the capacity of the built-in resources, each with the headroom that pods may not use.
fn native_resources(host: &HostInfo) -> Vec<NativeResource> {
    let cpu_nanos = i128::from(host.cpu_milli) * NANOS_PER_UNIT / i128::from(MILLIS_PER_CPU);
    let pod_nanos = i128::from(host.pods_max) * NANOS_PER_UNIT;

    // Huge pages are part of the memory capacity, but pods request them separately.
    let huge_page_bytes = host.huge_pages.iter().map(HugePages::total_bytes).fold(0, i64::saturating_add);
    let thresholds = &host.eviction_thresholds;
    let memory_headroom = thresholds.threshold(Signal::Memory, host.memory_bytes).saturating_add(huge_page_bytes);
    let disk_headroom = thresholds.threshold(Signal::Disk, host.disk_bytes);

    let mut resources = vec![
        NativeResource::new("cpu", Quantity::from_nanos(cpu_nanos, Format::DecimalSi), 0),
        NativeResource::new("memory", bytes(host.memory_bytes / KIB * KIB), memory_headroom),
        NativeResource::new("ephemeral-storage", bytes(host.disk_bytes / KIB * KIB), disk_headroom),
        NativeResource::new("pods", Quantity::from_nanos(pod_nanos, Format::DecimalSi), 0),
    ];
    for pool in &host.huge_pages {
        let name = format!("hugepages-{}", bytes(pool.page_bytes));
        resources.push(NativeResource::new(name, bytes(pool.total_bytes()), 0));
    }

    resources
}

fn bytes(count: i64) -> Quantity {
    Quantity::from_nanos(i128::from(count) * NANOS_PER_UNIT, Format::BinarySi)
}

/// Returns the allocatable amount, at least zero.
fn left_for_pods(host: &HostInfo, name: &str, capacity: &Quantity, headroom: Option<&Quantity>) -> Value {
    let mut left = capacity.clone();
    if let Some(reserved) = node_quantity(&host.reserved, name) {
        left = left.minus(&reserved);
    }
    if let Some(headroom) = headroom {
        left = left.minus(headroom);
    }

    if left.nanos() < 0 { "0".into() } else { left.to_string().into() }
}
