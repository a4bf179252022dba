//! The interface through which the node decides whether a pod may use its built-in local volumes.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use api::kinds::storage_class::{LOCAL, LOCAL_GENERATION};
use api::meta;
use api_views::{PersistentVolume, Pod};
use futures::future::BoxFuture;
use kubelet_core::observed::{NodeInfo, Reference, References};
use kubelet_core::resources::cgroup_parent;

use crate::Uid;

/// Keeps pods from writing to a copy of a volume that may not be the current one.
pub trait VolumeGate: Send + Sync {
    /// Registers a pod as a user of its volumes, and checks them. It precedes the setup of each volume and the start of
    /// each container. Blocking.
    ///
    /// # Errors
    /// Returns why the pod must wait.
    fn admit(&self, user: &VolumeUser) -> io::Result<()>;

    /// Returns the reason if a registered pod is fenced. Its processes are killed for as long as that lasts.
    fn fence(&self, uid: &str) -> Option<String>;

    /// During a node shutdown, waits until the volumes that can move to another node have moved. Those of the
    /// `staying` pods cannot.
    fn wait_for_handover(&self, staying: BTreeSet<Uid>) -> BoxFuture<'_, ()>;
}

/// A pod with built-in local volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeUser {
    /// The pod's UID.
    pub uid: Uid,
    /// The cgroup above all of its containers.
    pub cgroup: PathBuf,
    /// There is at least one.
    pub volumes: Vec<LocalVolume>,
}

/// A built-in local volume, as its PersistentVolume describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalVolume {
    /// The name of its directory.
    pub handle: String,
    /// The generation of its current copy. It changes often, so it is not part of the volume's planned state.
    pub generation: Option<u64>,
}

impl VolumeUser {
    /// Describes a pod as a user of built-in local volumes. Returns `None` if it has none.
    pub(crate) fn of(pod: &Pod, references: &References, node: &NodeInfo) -> Option<Self> {
        let volumes: Vec<_> = references.volumes.values().filter_map(LocalVolume::of).collect();
        if volumes.is_empty() {
            return None;
        }

        Some(Self { uid: pod.metadata().uid().to_owned(), cgroup: cgroup_parent(&node.cgroup_root, pod), volumes })
    }
}

impl LocalVolume {
    /// Describes a PersistentVolume, or returns `None` if it is unavailable or is not of the built-in driver.
    fn of(reference: &Reference) -> Option<Self> {
        let Reference::Found(object) = reference else { return None };
        let csi = PersistentVolume::of(object).spec().csi();
        let generation = meta::annotation(object, LOCAL_GENERATION).and_then(|text| text.parse().ok());

        (csi.driver() == LOCAL).then(|| Self { handle: csi.volume_handle().to_owned(), generation })
    }
}
