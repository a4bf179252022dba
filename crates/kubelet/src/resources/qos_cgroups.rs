//! Maintains the cgroups above the pods: the CPU shares of the QoS classes, and the memory limit of all pods together.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use container_runtime::{ContainerRuntime, Resources};
use kubelet_core::node::{HostInfo, reserved};
use kubelet_core::observed::NodeInfo;
use kubelet_core::resources;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::network::error_chain;
use crate::node::host_monitor::HostMonitor;
use crate::node::node_info::SharedNodeInfo;
use crate::pods::pod_manager::PodManager;

/// The interval at which a changed reservation, or a limit that had to wait, is applied.
const PERIOD: Duration = Duration::from_secs(30);

/// Changes of pods within this time are applied together.
const BATCH_WINDOW: Duration = Duration::from_secs(1);

/// Cgroups with their settings.
type Cgroups = Vec<(PathBuf, Resources)>;

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) node_info: SharedNodeInfo,
    pub(crate) runtime: Arc<dyn ContainerRuntime>,
    pub(crate) pods: Arc<PodManager>,
    pub(crate) host: HostMonitor,
}

/// Keeps the cgroups up to date, until dropped.
pub(crate) async fn run(handles: Handles) {
    let mut changes = handles.pods.changes();
    // Without quorum the pod list does not sync, but checkpointed pods run and need the limit.
    let _ = timeout(PERIOD, handles.pods.wait_synced()).await;

    let mut applied = Cgroups::new();
    let mut has_warned = false;
    loop {
        let node_info = handles.node_info.get();
        let host = handles.host.info().await;
        let working_set = handles.host.pods_usage().await.working_set;

        let mut limit = node_info.pods_memory_max;
        if reserved::can_limit_pods(&host, limit, working_set) {
            limit = Some(reserved::pods_memory_limit(&host));
        } else if !has_warned {
            has_warned = true;
            warn!("pods use memory that is reserved for the system; their limit applies once they use less");
        }

        let desired = desired_cgroups(&handles.pods, &node_info, &host, limit);
        if desired != applied {
            applied = apply(&*handles.runtime, desired).await;
            Arc::make_mut(&mut handles.node_info.write()).pods_memory_max = limit;
        }

        if timeout(PERIOD, changes.next()).await.is_ok() {
            sleep(BATCH_WINDOW).await;
        }
    }
}

/// Returns the settings of the QoS cgroups. `memory_limit` applies to all pods together.
fn desired_cgroups(pods: &PodManager, node_info: &NodeInfo, host: &HostInfo, memory_limit: Option<i64>) -> Cgroups {
    let root = &node_info.cgroup_root;
    let cpu_milli = host.cpu_milli.saturating_sub(node_info.config.reserved.cpu_milli);
    let mut cgroups = resources::qos_cgroups(root, cpu_milli, pods.running().iter());

    // Several nodes on one machine share the root's ancestors, so those get no limit.
    for (cgroup, settings) in &mut cgroups {
        if cgroup == root {
            settings.memory_bytes_max = memory_limit;
        }
    }

    cgroups
}

/// Sets up the cgroups, and returns those for which that succeeded.
async fn apply(runtime: &dyn ContainerRuntime, desired: Cgroups) -> Cgroups {
    let mut applied = Cgroups::new();
    for (cgroup, settings) in desired {
        match runtime.set_cgroup_limits(&cgroup, &settings).await {
            Ok(()) => applied.push((cgroup, settings)),
            Err(error) => debug!(cgroup = %cgroup.display(), error = error_chain(&error), "cannot set up a QoS cgroup"),
        }
    }

    applied
}
