//! Combines the host's resources with the health of the runtime and the pod network.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use container_runtime::{CgroupUsage, ContainerRuntime};
use kubelet_core::eviction_thresholds::Signal;
use kubelet_core::node::{HostInfo, RuntimeOutage};
use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;

use super::host_checks::HostChecks;
use super::host_info;
use super::node_info::SharedNodeInfo;
use crate::context::KubeletContext;

/// How long a pressure condition outlasts its cause. Upstream's `evictionPressureTransitionPeriod`.
const PRESSURE_TRANSITION: Duration = Duration::from_secs(300);

/// When each signal last called for an eviction.
pub type PressureTimes = BTreeMap<Signal, Instant>;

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
    pressure: watch::Sender<PressureTimes>,
}

impl HostMonitor {
    pub(crate) fn new(kubelet: &KubeletContext) -> Self {
        Self {
            runtime: kubelet.runtime.client.clone(),
            node_info: kubelet.node.info.clone(),
            images_dir: kubelet.images.dir.clone(),
            host_checks: kubelet.node.host_checks.clone(),
            runtime_outage: kubelet.runtime.cache.watch_outage(),
            network_error: kubelet.network.error.subscribe(),
            shutting_down: kubelet.node.shutting_down.subscribe(),
            pressure: kubelet.node.pressure.clone(),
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
            Some(limit) => limit.saturating_sub(self.pods_usage().await.unreclaimable).max(0),
            None => i64::MAX,
        };

        HostInfo {
            image_disk: images_dir.and_then(|dir| host_info::other_disk(dir, &node_info.pods_dir)),
            eviction_thresholds: node_info.config.eviction_thresholds.clone(),
            reserved: node_info.config.reserved.list(host.memory_bytes),
            memory_bytes_free: host.memory_bytes_free.min(below_limit),
            recent_pressure: self.recent_pressure(),
            health: self.host_checks.health(),
            shutting_down: *self.shutting_down.borrow(),
            ..host
        }
    }

    /// Sets or extends the Node's pressure condition. An eviction can end a shortage before the next status sees it.
    pub(crate) fn report_pressure(&self, signal: Signal) {
        self.pressure.send_modify(|times| {
            times.insert(signal, Instant::now());
        });
    }

    fn recent_pressure(&self) -> Vec<Signal> {
        let times = self.pressure.borrow();
        times.iter().filter(|(_, at)| at.elapsed() < PRESSURE_TRANSITION).map(|(signal, _)| *signal).collect()
    }

    /// Returns the resource usage of all pods together, or zero if it is unknown.
    pub(crate) async fn pods_usage(&self) -> CgroupUsage {
        let usage = self.runtime.usage(vec![self.node_info.get().cgroup_root.clone()]).await;
        usage.unwrap_or_default().into_values().next().unwrap_or_default()
    }
}
