//! The parts of the kubelet that volume tasks use to find pods, freeze them and run their hooks.

use std::path::PathBuf;
use std::sync::Arc;

use api_client::Api;
use container_runtime::ContainerRuntime;
use kubelet::KubeletContext;
use kubelet::node::node_info::SharedNodeInfo;
use kubelet::pods::pauses::Pauses;
use kubelet::pods::pod_manager::PodManager;

#[derive(Clone)]
pub(crate) struct KubeletHandles {
    pub(super) api: Api,
    pub(super) runtime: Arc<dyn ContainerRuntime>,
    pub(super) pods: Arc<PodManager>,
    pub(super) pauses: Pauses,
    pub(super) node_info: SharedNodeInfo,
    /// Has a directory for each pod, named by its UID.
    pub(super) pods_dir: PathBuf,
}

impl KubeletHandles {
    pub(crate) fn of(kubelet: &KubeletContext) -> Self {
        Self {
            api: kubelet.api.clone(),
            runtime: kubelet.runtime.clone(),
            pods: kubelet.pods.clone(),
            pauses: kubelet.pauses.clone(),
            node_info: kubelet.node_info.clone(),
            pods_dir: kubelet.paths.pods.clone(),
        }
    }
}
