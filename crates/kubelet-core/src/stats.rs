//! Resource usage of a node and its pods, and the endpoints that render it.
//!
//! A [`NodeStats`] snapshot is rendered by [`resource`] for metrics-server, [`usage()`] for the metrics API,
//! [`cadvisor`] for dashboards, [`summary()`] for the Summary API, [`kubelet_metrics()`] for the kubelet's own metrics,
//! and [`samples()`] for the monitoring history.

use std::collections::BTreeSet;
use std::path::PathBuf;

use jiff::Timestamp;

use crate::env::Sources;
use crate::node::{Disk, Pids};
use crate::pod_spec::claim_name;
use crate::volume;

mod cadvisor;
mod counters;
mod exposition;
mod kubelet_metrics;
mod probes;
mod resource;
mod samples;
mod summary;
mod usage;

pub use cadvisor::cadvisor;
pub use container_types::CgroupUsage as Usage;
pub use counters::LifecycleCounters;
pub use kubelet_metrics::kubelet_metrics;
pub use probes::ProbeCounters;
pub use resource::resource;
pub use samples::{Sample, samples};
pub use summary::summary;
pub use usage::usage;

/// Traffic counters of a network interface in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes transferred.
    pub bytes: u64,
    /// Packets transferred.
    pub packets: u64,
    /// Packets with errors.
    pub errors: u64,
    /// Dropped packets.
    pub dropped: u64,
}

/// Counters of a network interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Device {
    /// The interface name inside its network namespace.
    pub name: String,
    /// Incoming traffic.
    pub received: Traffic,
    /// Outgoing traffic.
    pub sent: Traffic,
}

/// Stats of a running container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    /// The container's name in the pod spec.
    pub name: String,
    /// The container ID.
    pub id: String,
    /// The image reference.
    pub image: String,
    /// The cgroup path.
    pub cgroup: String,
    /// When the container started.
    pub started_at: Timestamp,
    /// CPU and memory usage.
    pub usage: Usage,
}

/// Stats of a PersistentVolumeClaim that a pod has mounted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The volume's name in the pod spec.
    pub volume: String,
    /// The claim's name.
    pub name: String,
    /// The filesystem that holds the volume.
    pub disk: Disk,
}

/// Stats of a running pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's UID.
    pub uid: String,
    /// The cgroup path.
    pub cgroup: String,
    /// When the pod started.
    pub started_at: Timestamp,
    /// CPU and memory usage of the whole pod.
    pub usage: Usage,
    /// Network interfaces, if the pod has its own network namespace.
    pub devices: Vec<Device>,
    /// The running containers.
    pub containers: Vec<Container>,
    /// The mounted claims.
    pub claims: Vec<Claim>,
}

/// A snapshot of the resource usage of a node and its pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStats {
    /// When the snapshot was taken.
    pub at: Timestamp,
    /// The node's name.
    pub node: String,
    /// When the node started.
    pub started_at: Timestamp,
    /// CPU and memory usage of the whole node.
    pub usage: Usage,
    /// Number of CPUs.
    pub cpus: i64,
    /// Total memory.
    pub memory_bytes: i64,
    /// Memory that is available to pods.
    pub memory_bytes_available: i64,
    /// The number of processes and its limit.
    pub processes: Option<Pids>,
    /// The node's network interfaces.
    pub devices: Vec<Device>,
    /// The filesystem that pods write to.
    pub disk: Disk,
    /// The image filesystem, if it is separate.
    pub image_disk: Option<Disk>,
    /// The running pods.
    pub pods: Vec<Pod>,
    /// Pod and container starts and terminations.
    pub counters: LifecycleCounters,
}

impl NodeStats {
    /// Returns the running containers with their pods.
    fn containers(&self) -> impl Iterator<Item = (&Pod, &Container)> {
        self.pods.iter().flat_map(|pod| pod.containers.iter().map(move |container| (pod, container)))
    }

    /// Returns each mounted claim once, with the first of its pods.
    fn claims(&self) -> impl Iterator<Item = (&Pod, &Claim)> {
        let mut seen: BTreeSet<[&str; 2]> = BTreeSet::new();
        let mounts = self.pods.iter().flat_map(|pod| pod.claims.iter().map(move |claim| (pod, claim)));

        mounts.filter(move |(pod, claim)| seen.insert([&pod.namespace, &claim.name]))
    }

    fn pod(&self, uid: &str) -> Option<&Pod> {
        self.pods.iter().find(|pod| pod.uid == uid)
    }
}

impl Pod {
    fn container(&self, id: &str) -> Option<&Container> {
        self.containers.iter().find(|container| container.id == id)
    }
}

/// The location of a pod's claim on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimPath {
    /// The volume's name in the pod spec.
    pub volume: String,
    /// The claim's name.
    pub name: String,
    /// The volume's path on the host.
    pub path: PathBuf,
}

/// Returns the pod's claims that are available on this node.
#[must_use]
pub fn claims(sources: &Sources<'_>) -> Vec<ClaimPath> {
    let mut claims = Vec::new();
    for spec in sources.pod.spec().volumes() {
        if let Some(name) = claim_name(spec, sources.pod.metadata().name())
            && let Some(path) = volume::path(sources, spec)
        {
            claims.push(ClaimPath { volume: spec.name().to_owned(), name, path });
        }
    }

    claims
}

#[cfg(test)]
mod tests;
