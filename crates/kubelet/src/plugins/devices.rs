//! The device plugin manager: tracks the devices that plugins advertise and allocates them to containers.
//!
//! Allocations are stored as container labels, so they survive a kubelet restart. NUMA topology is not supported.
//!
//! See <https://kubernetes.io/docs/concepts/extend-kubernetes/compute-storage-net/device-plugins/>.

pub(crate) mod cdi;
mod plugin;
mod registration;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use api_views::{Container, Pod};
use container_runtime::ContainerSpec;
use kubelet_core::Observed;
use kubelet_core::observed::{self, ContainerState, DeviceHealth};
use kubelet_core::pod_spec::{PodContainers, has_claim_for, is_sidecar};
use kubelet_core::resources::quantity;
use parking_lot::RwLock;
use plugin::Plugin;
pub use registration::serve;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tonic::Status;
use tracing::warn;

use crate::Uid;
use crate::plugins::grpc::client::format_status;
use crate::pods::checkpoint;
use crate::pods::pod_manager::PodManager;
use crate::runtime::runtime_cache::RuntimeCache;

/// The container label that holds the allocated devices by resource, as JSON.
const LABEL: &str = "devices";

/// How long a plugin may be absent before its capacity drops to zero, as upstream.
const GRACE: Duration = Duration::from_secs(300);

/// Device IDs by resource.
pub(crate) type Allocation = BTreeMap<String, BTreeSet<String>>;

/// Allocations by pod and container name.
type PendingAllocations = BTreeMap<(Uid, String), Allocation>;

/// Why a container did not get its devices.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AllocationError {
    #[error("no device plugin currently provides {resource}")]
    NoPlugin { resource: String },
    #[error(
        "Allocate failed due to requested number of devices unavailable for {resource}. Requested: {requested}, \
         Available: {available}, which is unexpected"
    )]
    Unavailable { resource: String, requested: usize, available: usize },
    #[error("Allocate failed due to {}, which is unexpected", format_status(.0))]
    Rpc(#[from] Status),
    #[error("cannot create the device plugin's host path {}: {cause}", path.display())]
    HostPath { path: PathBuf, cause: io::Error },
    #[error(transparent)]
    Cdi(#[from] cdi::CdiError),
}

/// The number of devices of one resource.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DeviceCount {
    /// `None` while the plugin is briefly absent, which keeps the previous value in the Node.
    pub(crate) capacity: Option<usize>,
    pub(crate) allocatable: usize,
}

/// Tracks device plugins and device allocations.
#[derive(Debug)]
pub struct DeviceManager {
    /// The directory in which plugins register.
    dir: PathBuf,
    /// The file that lists the advertised resource names, one per line.
    file: PathBuf,
    offered: RwLock<BTreeMap<String, Offer>>,
    /// Allocations for containers that are still being created. The lock serializes allocation.
    pending: Mutex<PendingAllocations>,
    changed: watch::Sender<()>,
}

/// A resource that a plugin advertises or advertised before.
#[derive(Debug)]
struct Offer {
    plugin: Option<Plugin>,
    /// When the plugin went away.
    absent_since: Instant,
}

impl Offer {
    /// Returns the counts for the Node's status. For `GRACE` after its plugin has gone, the capacity is `None`, which
    /// leaves the stored value unchanged.
    fn count(&self) -> DeviceCount {
        match &self.plugin {
            Some(plugin) => plugin.count(),
            None if self.absent_since.elapsed() < GRACE => DeviceCount { capacity: None, allocatable: 0 },
            None => DeviceCount { capacity: Some(0), allocatable: 0 },
        }
    }
}

impl DeviceManager {
    /// Creates the manager. Plugins register in `dir`, and their resource names are persisted in `file`.
    pub fn new(dir: PathBuf, file: PathBuf) -> Self {
        let names = fs::read_to_string(&file).unwrap_or_default();
        let offer = |name: &str| (name.to_owned(), Offer { plugin: None, absent_since: Instant::now() });
        let offered = RwLock::new(names.lines().map(offer).collect());

        Self { dir, file, offered, pending: Mutex::default(), changed: watch::Sender::new(()) }
    }

    /// Returns a receiver that is notified when the advertised devices change.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Returns the number of devices, by resource.
    pub(crate) fn counts(&self) -> BTreeMap<String, DeviceCount> {
        self.offered.read().iter().map(|(name, offer)| (name.clone(), offer.count())).collect()
    }

    /// Returns the healthy devices, by resource.
    pub(crate) fn offered(&self) -> Allocation {
        let offered = self.offered.read();
        let plugins = offered.iter().filter_map(|(name, offer)| Some((name.clone(), offer.plugin.as_ref()?)));
        plugins.map(|(name, plugin)| (name, plugin.healthy())).collect()
    }

    /// Adds the health of a pod's allocated devices to `observed`.
    pub(crate) fn observe(&self, observed: &mut Observed) {
        // The latest attempt of each container wins.
        for (container, allocation) in with_allocations(&observed.containers) {
            let health = allocation.iter().map(|(resource, ids)| (resource.clone(), self.health(resource, ids)));
            observed.devices.insert(container.name.clone(), health.collect());
        }
    }

    fn health(&self, resource: &str, ids: &BTreeSet<String>) -> BTreeMap<String, DeviceHealth> {
        let plugin = self.plugin(resource);
        let status = |id| plugin.as_ref().map_or("Unknown", |plugin| plugin.health(id));

        ids.iter().map(|id| (id.clone(), DeviceHealth::new(status(id)))).collect()
    }

    fn plugin(&self, resource: &str) -> Option<Plugin> {
        self.offered.read().get(resource)?.plugin.clone()
    }

    /// Makes `plugin` the provider of a resource, and saves the names of all offered resources.
    fn offer(&self, resource: &str, plugin: Plugin) {
        let mut offered = self.offered.write();
        offered.insert(resource.to_owned(), Offer { plugin: Some(plugin), absent_since: Instant::now() });

        let names: Vec<&str> = offered.keys().map(String::as_str).collect();
        if let Err(error) = checkpoint::write(&self.file, names.join("\n").as_bytes()) {
            warn!(%error, "cannot persist the device plugin resource names");
        }

        drop(offered);
        self.changed.send_replace(());
    }

    /// Withdraws a plugin's resource, unless another plugin has replaced it.
    fn withdraw(&self, resource: &str, gone: &Plugin) {
        if let Some(offer) = self.offered.write().get_mut(resource)
            && offer.plugin.as_ref().is_some_and(|plugin| plugin.is(gone))
        {
            *offer = Offer { plugin: None, absent_since: Instant::now() };
        }
        self.changed.send_replace(());
    }

    /// Allocates a container's requested devices and adds them to its spec.
    ///
    /// # Errors
    /// Fails if too few devices are available or the plugin returns an error.
    pub(crate) async fn allocate(
        &self,
        pods: &PodManager,
        cache: &RuntimeCache,
        pod: &Pod,
        spec: &mut ContainerSpec,
    ) -> Result<(), AllocationError> {
        let Some((_, container)) = pod.container(&spec.name) else { return Ok(()) };
        let mut requested = self.requested(container);
        requested.retain(|(resource, _)| !has_claim_for(pod, resource));
        if requested.is_empty() {
            return Ok(());
        }

        let mut pending = self.pending.lock().await;
        let running = pods.running_uids();
        pending.retain(|(uid, _), _| running.contains(uid));
        let existing = NodeAllocations::collect(cache, pod, &running, &pending);

        let mut allocation = Allocation::new();
        for (resource, count) in requested {
            let Some(plugin) = self.plugin(&resource) else { return Err(AllocationError::NoPlugin { resource }) };

            // A restarted container keeps its devices.
            let ids = match existing.of_container(&spec.name, &resource) {
                Some(previous) if previous.len() == count && plugin.has(previous) => previous.clone(),
                _ => plugin.choose(&resource, count, &existing.taken(&spec.name, &resource)).await?,
            };
            plugin.allocate(&ids, spec).await?;
            allocation.insert(resource, ids);
        }

        spec.labels.insert(LABEL.to_owned(), serde_json::to_string(&allocation).unwrap_or_default());
        pending.insert((pod.metadata().uid().to_owned(), spec.name.clone()), allocation);
        Ok(())
    }

    /// Returns the number of devices that a container requests, by resource.
    fn requested(&self, container: &Container) -> Vec<(String, usize)> {
        let mut requested = Vec::new();
        for resource in self.offered.read().keys() {
            if let Some(limit) = quantity(container.resources().limits(), resource)
                && let Ok(count) = usize::try_from(limit.value())
                && count > 0
            {
                requested.push((resource.clone(), count));
            }
        }

        requested
    }
}

/// Returns whether later containers of the pod may reuse a container's devices. A sidecar that has exited restarts.
fn has_released_devices(pod: &Pod, container: &str, state: &ContainerState) -> bool {
    let runs_once = pod.spec().init_containers().iter().any(|init| init.name() == container && !is_sidecar(init));
    runs_once && matches!(state, ContainerState::Exited(_))
}

/// Returns a pod's allocations, by container name.
pub(crate) fn of_pod(cache: &RuntimeCache, uid: &str) -> BTreeMap<String, Allocation> {
    let containers = containers_of(cache, uid);
    with_allocations(&containers)
        .into_iter()
        .map(|(container, allocation)| (container.name.clone(), allocation))
        .collect()
}

fn containers_of(cache: &RuntimeCache, uid: &str) -> Vec<observed::Container> {
    let mut observed = Observed::default();
    cache.observe(uid, &mut observed);
    observed.containers
}

/// Returns the containers that have allocations, oldest first, with their devices.
fn with_allocations(containers: &[observed::Container]) -> Vec<(&observed::Container, Allocation)> {
    let mut allocated = Vec::new();
    for container in containers {
        if let Some(label) = container.labels.get(LABEL)
            && let Ok(allocation) = serde_json::from_str(label)
        {
            allocated.push((container, allocation));
        }
    }

    allocated.sort_by_key(|(container, _)| container.attempt);
    allocated
}

/// All allocations on the node, from the viewpoint of one pod.
#[derive(Debug, Default)]
struct NodeAllocations {
    other_pods: Vec<Allocation>,
    /// The pod's own allocations, by container name.
    containers: BTreeMap<String, ContainerAllocation>,
}

#[derive(Debug)]
struct ContainerAllocation {
    allocation: Allocation,
    /// Whether the container has finished with its devices.
    is_released: bool,
}

impl NodeAllocations {
    /// Collects the devices that the `running` pods hold, separating `pod`'s containers from other pods. `pending` adds
    /// allocations that the runtime may not list yet.
    fn collect(cache: &RuntimeCache, pod: &Pod, running: &BTreeSet<Uid>, pending: &PendingAllocations) -> Self {
        let mut node = Self::default();

        for uid in running {
            for (container, allocation) in with_allocations(&containers_of(cache, uid)) {
                if *uid == pod.metadata().uid() {
                    let is_released = has_released_devices(pod, &container.name, &container.state);
                    node.containers.insert(container.name.clone(), ContainerAllocation { allocation, is_released });
                } else {
                    node.other_pods.push(allocation);
                }
            }
        }

        for ((uid, container), allocation) in pending.clone() {
            if uid == pod.metadata().uid() {
                node.containers.entry(container).or_insert(ContainerAllocation { allocation, is_released: false });
            } else {
                node.other_pods.push(allocation);
            }
        }

        node
    }

    fn of_container(&self, container: &str, resource: &str) -> Option<&BTreeSet<String>> {
        self.containers.get(container)?.allocation.get(resource)
    }

    /// Returns the devices that are unavailable to a container.
    fn taken(&self, container: &str, resource: &str) -> BTreeSet<String> {
        let mut in_use: Vec<&Allocation> = self.other_pods.iter().collect();
        for (name, sibling) in &self.containers {
            if name != container && !sibling.is_released {
                in_use.push(&sibling.allocation);
            }
        }

        in_use.iter().filter_map(|allocation| allocation.get(resource)).flatten().cloned().collect()
    }
}

#[cfg(test)]
pub(crate) mod tests;
