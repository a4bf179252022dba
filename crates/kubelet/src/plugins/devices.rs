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
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use container_runtime::ContainerSpec;
use kubelet_core::Observed;
use kubelet_core::model::{Container, Pod};
use kubelet_core::observed::{self, ContainerState, DeviceHealth};
use kubelet_core::resources::quantity;
use parking_lot::RwLock;
use plugin::Plugin;
pub use registration::serve;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tracing::warn;

use crate::Uid;
use crate::context::KubeletContext;
use crate::pods::checkpoint;

/// The container label that holds the allocated devices by resource, as JSON.
const LABEL: &str = "devices";

/// How long a plugin may be absent before its capacity drops to zero, as upstream.
const GRACE: Duration = Duration::from_secs(300);

/// Device IDs by resource.
pub(crate) type Allocation = BTreeMap<String, BTreeSet<String>>;

/// Tracks device plugins and device allocations.
#[derive(Debug)]
pub struct DeviceManager {
    /// The directory in which plugins register.
    dir: PathBuf,
    /// The file that lists the advertised resource names, one per line.
    file: PathBuf,
    offered: RwLock<BTreeMap<String, Offer>>,
    /// Allocations for containers that are still being created. The lock serializes allocation.
    pending: Mutex<BTreeMap<(Uid, String), Allocation>>,
    changed: watch::Sender<()>,
}

/// A resource that a plugin advertises or advertised before.
#[derive(Debug)]
struct Offer {
    plugin: Option<Plugin>,
    /// When the plugin went away.
    absent_since: Instant,
}

impl DeviceManager {
    /// Creates the manager. Plugins register in `dir`, and their resource names are persisted in `file`.
    pub fn new(dir: PathBuf, file: PathBuf) -> Self {
        let known = fs::read_to_string(&file).unwrap_or_default();
        let offer = |name: &str| (name.to_owned(), Offer { plugin: None, absent_since: Instant::now() });
        let offered = RwLock::new(known.lines().map(offer).collect());
        Self { dir, file, offered, pending: Mutex::default(), changed: watch::Sender::new(()) }
    }

    /// Returns a receiver that is notified when the advertised devices change.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Returns (capacity, allocatable) for each resource. While a plugin is briefly absent, allocatable is zero and the
    /// capacity is `None`, which keeps the previous value.
    pub fn counts(&self) -> BTreeMap<String, (Option<usize>, usize)> {
        let count = |offer: &Offer| match &offer.plugin {
            Some(plugin) => plugin.counts(),
            None => ((offer.absent_since.elapsed() >= GRACE).then_some(0), 0),
        };
        self.offered.read().iter().map(|(name, offer)| (name.clone(), count(offer))).collect()
    }

    /// Returns the healthy devices, by resource.
    pub(crate) fn offered(&self) -> Allocation {
        let offered = self.offered.read();
        let plugins = offered.iter().filter_map(|(name, offer)| Some((name.clone(), offer.plugin.as_ref()?)));
        plugins.map(|(name, plugin)| (name, plugin.healthy())).collect()
    }

    /// Returns a pod's allocations, by container name.
    pub(crate) fn of_pod(&self, kubelet: &KubeletContext, uid: &str) -> BTreeMap<String, Allocation> {
        held(kubelet, uid).into_iter().map(|(one, held)| (one.name, held)).collect()
    }

    /// Adds the health of a pod's allocated devices to `observed`.
    pub(crate) fn observe(&self, observed: &mut Observed) {
        let mut held: Vec<_> = observed.containers.iter().filter_map(|one| Some((one, read(one)?))).collect();
        if held.is_empty() {
            return;
        }
        // The latest attempt of each container wins.
        held.sort_by_key(|(one, _)| one.attempt);
        let offered = self.offered.read();
        let health = |resource: &str, id: &str| {
            let plugin = offered.get(resource).and_then(|offer| offer.plugin.as_ref());
            DeviceHealth::new(plugin.map_or("Unknown", |plugin| plugin.health(id)))
        };
        let known = held.into_iter().map(|(one, held)| {
            let of = |(resource, ids): (String, BTreeSet<String>)| {
                let ids = ids.into_iter().map(|id| (id.clone(), health(&resource, &id))).collect();
                (resource, ids)
            };
            (one.name.clone(), held.into_iter().map(of).collect())
        });
        let known = known.collect();
        observed.devices = known;
    }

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
            (offer.plugin, offer.absent_since) = (None, Instant::now());
        }
        self.changed.send_replace(());
    }

    /// Allocates a container's requested devices and adds them to its spec.
    ///
    /// # Errors
    /// Fails if too few devices are available or the plugin returns an error.
    pub async fn allocate(&self, kubelet: &KubeletContext, pod: &Pod, spec: &mut ContainerSpec) -> Result<(), String> {
        let Some((_, container)) = pod.container(&spec.name) else { return Ok(()) };
        let mut requested = self.requested(container);
        requested.retain(|(resource, _)| !pod.has_claim_for(resource));
        if requested.is_empty() {
            return Ok(());
        }
        let mut pending = self.pending.lock().await;
        let alive = alive(kubelet);
        pending.retain(|(uid, _), _| alive.contains(uid));
        let known = self.allocations(kubelet, pod, &alive, &pending);
        let mut held = Allocation::new();
        for (resource, count) in requested {
            let plugin = self.offered.read().get(&resource).and_then(|offer| offer.plugin.clone());
            let plugin = plugin.ok_or_else(|| format!("no device plugin currently provides {resource}"))?;
            let own = known.own(&spec.name, &resource).filter(|own| own.len() == count && plugin.has(own));
            let ids = match own {
                Some(own) => own.clone(),
                None => plugin.choose(&resource, count, &known.taken(&spec.name, &resource)).await?,
            };
            plugin.allocate(&ids, spec).await?;
            held.insert(resource, ids);
        }
        spec.labels.insert(LABEL.to_owned(), serde_json::to_string(&held).unwrap_or_default());
        pending.insert((pod.metadata.uid.clone(), spec.name.clone()), held);
        Ok(())
    }

    /// Returns the number of devices that a container requests, by resource.
    fn requested(&self, container: &Container) -> Vec<(String, usize)> {
        let limits = &container.resources.limits;
        let count = |name: &String| usize::try_from(quantity(limits, name)?.value()).ok().filter(|count| *count > 0);
        self.offered.read().keys().filter_map(|name| Some((name.clone(), count(name)?))).collect()
    }

    /// Returns the allocations of all containers on the node.
    fn allocations(
        &self,
        kubelet: &KubeletContext,
        pod: &Pod,
        alive: &BTreeSet<Uid>,
        pending: &BTreeMap<(Uid, String), Allocation>,
    ) -> NodeAllocations {
        let mut known = NodeAllocations::default();
        for uid in alive {
            for (one, held) in held(kubelet, uid) {
                if *uid != pod.metadata.uid {
                    known.others.push(held);
                    continue;
                }
                let is_done = has_released_devices(pod, &one.name, &one.state);
                known.own.insert(one.name, (held, is_done));
            }
        }
        for ((uid, container), held) in pending {
            match *uid == pod.metadata.uid {
                true => _ = known.own.entry(container.clone()).or_insert_with(|| (held.clone(), false)),
                false => known.others.push(held.clone()),
            }
        }
        known
    }
}

/// Returns whether later containers of the pod may reuse a container's devices. A sidecar that has exited restarts.
fn has_released_devices(pod: &Pod, container: &str, state: &ContainerState) -> bool {
    let runs_once = pod.spec.init_containers.iter().any(|init| init.name == container && !init.is_sidecar());
    runs_once && matches!(state, ContainerState::Exited(_))
}

/// Returns a pod's containers that have allocations, oldest first, with their devices.
fn held(kubelet: &KubeletContext, uid: &str) -> Vec<(observed::Container, Allocation)> {
    let mut observed = Observed::default();
    kubelet.cache.observe(uid, &mut observed);
    observed.containers.sort_by_key(|one| one.attempt);
    let with_held = |one: observed::Container| read(&one).map(|held| (one, held));
    observed.containers.into_iter().filter_map(with_held).collect()
}

fn read(one: &observed::Container) -> Option<Allocation> {
    serde_json::from_str(one.labels.get(LABEL)?).ok()
}

/// All allocations on the node, from the viewpoint of one pod.
#[derive(Debug, Default)]
struct NodeAllocations {
    others: Vec<Allocation>,
    /// The pod's own allocations by container, each with whether the container has finished with it.
    own: BTreeMap<String, (Allocation, bool)>,
}

impl NodeAllocations {
    fn own(&self, container: &str, resource: &str) -> Option<&BTreeSet<String>> {
        self.own.get(container)?.0.get(resource)
    }

    /// Returns the devices that are unavailable to a container.
    fn taken(&self, container: &str, resource: &str) -> BTreeSet<String> {
        let beside = self.own.iter().filter(|(name, (_, is_done))| *name != container && !is_done);
        let all = self.others.iter().chain(beside.map(|(_, (held, _))| held));
        all.filter_map(|held| held.get(resource)).flatten().cloned().collect()
    }
}

/// Returns the pods that are not in a terminal phase.
pub(crate) fn alive(kubelet: &KubeletContext) -> BTreeSet<Uid> {
    kubelet.running().iter().map(|pod| pod.metadata.uid.clone()).collect()
}

#[cfg(test)]
pub(crate) mod tests;
