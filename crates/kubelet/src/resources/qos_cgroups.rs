//! Maintains the cgroups above the pods: the CPU shares of the QoS classes, and the memory limit of all pods together.

use std::sync::Arc;
use std::time::Duration;

use kubelet_core::node::reserved;
use kubelet_core::resources;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::context::KubeletContext;
use crate::network::error_chain;

/// The interval at which a changed reservation, or a limit that had to wait, is applied.
const PERIOD: Duration = Duration::from_secs(30);

/// Changes of pods within this time are applied together.
const BATCH_WINDOW: Duration = Duration::from_secs(1);

/// Keeps the cgroups up to date, until dropped.
pub async fn run(kubelet: &KubeletContext) {
    let mut changes = kubelet.pods.changes();
    // Without quorum the pod list does not sync, but checkpointed pods run and need the limit.
    let _ = timeout(PERIOD, kubelet.pods.wait_synced()).await;
    let (mut applied, mut has_warned) = (Vec::new(), false);
    loop {
        let (node_info, host) = (kubelet.node_info(), kubelet.host_info().await);
        let working_set = kubelet.pods_usage().await.working_set;
        let mut limit = node_info.pods_memory_max;
        if reserved::can_limit_pods(&host, limit, working_set) {
            limit = Some(reserved::pods_memory_limit(&host));
        } else if !std::mem::replace(&mut has_warned, true) {
            warn!("pods use memory that is reserved for the system; their limit applies once they use less");
        }
        let (root, pods) = (&node_info.cgroup_root, kubelet.running());
        let cpu_milli = host.cpu_milli.saturating_sub(node_info.config.reserved.cpu_milli);
        let mut desired = resources::qos_cgroups(root, cpu_milli, pods.iter().map(|pod| &**pod));
        // Several nodes on one machine share the root's ancestors, so those get no limit.
        desired.iter_mut().filter(|(cgroup, _)| cgroup == root).for_each(|(_, all)| all.memory_bytes_max = limit);
        if desired != applied {
            applied.clear();
            for (cgroup, settings) in desired {
                match kubelet.runtime.set_cgroup_limits(&cgroup, &settings).await {
                    Ok(()) => applied.push((cgroup, settings)),
                    Err(error) => {
                        debug!(cgroup = %cgroup.display(), error = error_chain(&error), "cannot set up a QoS cgroup")
                    }
                }
            }
            Arc::make_mut(&mut kubelet.node_info.write()).pods_memory_max = limit;
        }
        if timeout(PERIOD, changes.next()).await.is_ok() {
            sleep(BATCH_WINDOW).await;
        }
    }
}
