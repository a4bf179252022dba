//! What the pods of a node use of it, and the views of that which tools know. Main type: [`Accounts`]; views are [`resource`] for
//! metrics-server, [`usage()`] for the API, [`cadvisor`] for dashboards, [`summary()`] for what asks nodes themselves, [`own`] of the kubelet, and [`figures()`] that are kept.

use std::path::PathBuf;

use jiff::Timestamp;

use crate::{env::Sources, node::Disk, volume};

mod cadvisor;
mod figures;
mod own;
mod page;
mod resource;
mod summary;
mod usage;

pub use cadvisor::cadvisor;
pub use container_types::GroupUsage as Usage;
pub use figures::{Figure, figures};
pub use own::own;
pub use resource::resource;
pub use summary::summary;
pub use usage::usage;

/// What went through a network device in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes.
    pub bytes: u64,
    /// Packets.
    pub packets: u64,
    /// Packets that were broken.
    pub errors: u64,
    /// Packets that nobody took.
    pub dropped: u64,
}

/// A network device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Device {
    /// As its own side calls it.
    pub name: String,
    /// What came in.
    pub received: Traffic,
    /// What went out.
    pub sent: Traffic,
}

/// A container that runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    /// Its name in the pod.
    pub name: String,
    /// Its id.
    pub id: String,
    /// Its image.
    pub image: String,
    /// Its control group.
    pub group: String,
    /// Since when.
    pub started_at: Timestamp,
    /// What it used.
    pub usage: Usage,
}

/// A claim that a pod has mounted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The pod's own name of the volume.
    pub volume: String,
    /// The claim's.
    pub name: String,
    /// The disk that it is on.
    pub disk: Disk,
}

/// A pod that runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: String,
    /// Its control group.
    pub group: String,
    /// Since when.
    pub started_at: Timestamp,
    /// What all of it used.
    pub usage: Usage,
    /// Its network, where that is its own.
    pub devices: Vec<Device>,
    /// Its containers.
    pub containers: Vec<Container>,
    /// Its claims.
    pub claims: Vec<Claim>,
}

/// See the file's head.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accounts {
    /// When they were drawn up.
    pub at: Timestamp,
    /// The node.
    pub node: String,
    /// Since when it runs.
    pub started_at: Timestamp,
    /// What all of it used.
    pub usage: Usage,
    /// Its CPUs.
    pub cpus: i64,
    /// Its bytes of memory, and those that can be had.
    pub memory: (i64, i64),
    /// Its processes and how many there may be.
    pub processes: Option<(u64, u64)>,
    /// Its network.
    pub devices: Vec<Device>,
    /// The disk of pods, and that of images where it is another.
    pub disks: (Disk, Option<Disk>),
    /// Its pods.
    pub pods: Vec<Pod>,
}

/// The claims that a pod has mounted, as far as they are on this node: volume, claim, and where.
#[must_use]
pub fn claims(sources: &Sources<'_>) -> Vec<(String, String, PathBuf)> {
    let pod = sources.pod;
    let named = pod.spec.volumes.iter().filter_map(|one| Some((one, one.claim(&pod.metadata.name)?.0)));
    named.filter_map(|(one, claim)| Some((one.name.clone(), claim, volume::path(sources, one)?))).collect()
}

#[cfg(test)]
mod tests;
