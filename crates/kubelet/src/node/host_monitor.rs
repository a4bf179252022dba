//! Combines the host's resources with the health of the runtime and the pod network.

use std::path::PathBuf;
use std::sync::Arc;

use container_runtime::{CgroupUsage, ContainerRuntime};
use kubelet_core::node::{HostInfo, RuntimeOutage};
use tokio::sync::{OnceCell, watch};

use super::host_checks::HostChecks;
use super::host_info;
use super::node_info::SharedNodeInfo;
use crate::context::KubeletContext;

/// Measures the host on demand.
#[derive(Clone)]
pub(crate) struct HostMonitor {
    runtime: Arc<dyn ContainerRuntime>,
    node_info: SharedNodeInfo,
    images_dir: Arc<OnceCell<Option<PathBuf>>>,
    host_checks: Arc<HostChecks>,
    runtime_outage: watch::Receiver<Option<RuntimeOutage>>,
    network_error: watch::Receiver<Option<String>>,
    shutting_down: watch::Receiver<bool>,
}

impl HostMonitor {
    pub(crate) fn new(kubelet: &KubeletContext) -> Self {
        Self {
            runtime: kubelet.runtime.clone(),
            node_info: kubelet.node_info.clone(),
            images_dir: kubelet.images_dir.clone(),
            host_checks: kubelet.host_checks.clone(),
            runtime_outage: kubelet.cache.watch_outage(),
            network_error: kubelet.network_error.subscribe(),
            shutting_down: kubelet.shutting_down.subscribe(),
        }
    }

    /// Returns the host's current resources and health, with the eviction thresholds.
    pub(crate) async fn info(&self) -> HostInfo {
        let images_dir = self.images_dir.get_or_try_init(|| self.runtime.images_dir()).await;
        let images_dir = images_dir.ok().and_then(Option::as_deref);

        let node_info = self.node_info.get();
        let runtime_outage = self.runtime_outage.borrow().clone();
        let network_error = self.network_error.borrow().clone();
        let host = host_info::collect(&node_info.pods_dir, runtime_outage, network_error);

        // Pods run out of memory when they reach their common limit, even if the host has some left.
        let below_limit = match node_info.pods_memory_max {
            Some(limit) => limit.saturating_sub(self.pods_usage().await.resident),
            None => i64::MAX,
        };

        HostInfo {
            image_disk: images_dir.and_then(|dir| host_info::other_disk(dir, &node_info.pods_dir)),
            eviction_thresholds: node_info.config.eviction_thresholds.clone(),
            reserved: node_info.config.reserved.list(host.memory_bytes),
            memory_bytes_free: host.memory_bytes_free.min(below_limit),
            health: self.host_checks.health(),
            shutting_down: *self.shutting_down.borrow(),
            ..host
        }
    }

    /// Returns the resource usage of all pods together, or zero if it is unknown.
    pub(crate) async fn pods_usage(&self) -> CgroupUsage {
        let usage = self.runtime.usage(vec![self.node_info.get().cgroup_root.clone()]).await;
        usage.unwrap_or_default().into_values().next().unwrap_or_default()
    }
}
