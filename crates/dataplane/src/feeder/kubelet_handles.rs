//! The parts of the kubelet that the data plane is fed from.

use std::sync::Arc;

use api_client::Informer;
use kubelet::KubeletContext;
use kubelet::events::Recorder;
use kubelet::network::NetworkHandle;
use kubelet::pods::pod_manager::PodManager;
use kubelet::pods::readiness::Readiness;
use tokio::sync::watch;

/// The kubelet's parts that the feeder reads.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct KubeletHandles {
    pub pods: Arc<PodManager>,
    pub(super) services: Informer,
    pub(super) network: NetworkHandle,
    pub(super) readiness: Readiness,
    pub(super) recorder: Recorder,
    /// The kubelet attaches no pod to the network until this is set.
    pub(super) policies_enforced: watch::Sender<bool>,
}

impl KubeletHandles {
    /// Clones the handles from the kubelet.
    pub fn of(kubelet: &KubeletContext) -> Self {
        Self {
            pods: kubelet.pods.manager.clone(),
            services: kubelet.pods.references.services().clone(),
            network: kubelet.network_handle(),
            readiness: kubelet.pods.readiness.clone(),
            recorder: kubelet.recorder.clone(),
            policies_enforced: kubelet.network.policies_enforced.clone(),
        }
    }
}
