//! Finds every pod that this node must run or has not finished cleaning up.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use super::orphans;
use super::pod_manager::PodManager;
use super::pod_queue::PodQueue;
use super::pod_store::PodStore;
use crate::Uid;
use crate::context::KubeletContext;
use crate::network::NetworkHandle;
use crate::plugins::csi::Csi;
use crate::plugins::dra::DraManager;
use crate::runtime::runtime_cache::RuntimeCache;

/// Lists the pods that have any state on this node. Its holder cannot change that state.
#[derive(Clone)]
pub(crate) struct PodInventory {
    pods: Arc<PodManager>,
    last_known: Arc<PodStore>,
    cache: Arc<RuntimeCache>,
    pods_dir: PathBuf,
    csi: Arc<Csi>,
    claims: Arc<DraManager>,
    network: NetworkHandle,
    queue: PodQueue,
}

impl PodInventory {
    pub(crate) fn new(kubelet: &KubeletContext) -> Self {
        Self {
            pods: kubelet.pods.manager.clone(),
            last_known: kubelet.pods.last_known.clone(),
            cache: kubelet.runtime.cache.clone(),
            pods_dir: kubelet.paths.pods.clone(),
            csi: kubelet.plugins.csi.clone(),
            claims: kubelet.plugins.claims.clone(),
            network: kubelet.network_handle(),
            queue: kubelet.pods.queue.clone(),
        }
    }

    /// Returns every pod that should run on this node or has left any state on it.
    pub(crate) fn uids(&self) -> BTreeSet<Uid> {
        let mut uids = self.pods.uids();
        uids.extend(self.last_known.uids());
        uids.extend(self.cache.pods().into_iter().map(|pod| pod.uid));
        uids.extend(orphans::pods_on_disk(&self.pods_dir));
        uids.extend(self.csi.pods());
        uids.extend(self.claims.pods());
        uids.extend(self.network.attached_pods());
        uids
    }

    /// Queues a sync of every pod.
    pub(crate) fn wake_all(&self) {
        self.queue.wake_each(&self.uids());
    }
}
