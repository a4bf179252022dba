//! Finds the pods and containers on this node that use a volume.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::pod::claim_name;
use api_json::Value;
use api_views::{Pod, Volume};
use container_runtime::{Container, ContainerState, watchdog};
use tokio::time::{sleep, timeout};

use super::{KubeletHandles, Worker};

/// How long to wait for the kubelet to start, or for deleted pods' containers to exit.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a kubelet that may not work gets to stop the pods gracefully. The application is down meanwhile.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The interval between checks during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Worker {
    /// Returns the kubelet once it knows its pods, or `None` if this node runs none.
    pub(super) fn kubelet(&self) -> io::Result<Option<&KubeletHandles>> {
        let Some(kubelet) = &self.runner.kubelet else { return Ok(None) };

        self.wait_until(async || Ok(kubelet.pods.synced()), "the kubelet has not loaded its pods")?;
        Ok(Some(kubelet))
    }

    /// Returns the pods that refer to any of the task's claims.
    pub(super) fn pods(&self, kubelet: &KubeletHandles) -> Vec<Arc<Value>> {
        let uses_volume = |pod: &Pod| {
            pod.metadata().namespace() == self.volume().namespace && self.volume_names(pod).next().is_some()
        };
        kubelet.pods.list().into_iter().filter(|pod| uses_volume(Pod::of(pod))).collect()
    }

    /// Returns the names under which a pod has the task's volumes.
    pub(super) fn volume_names<'a>(&'a self, pod: &'a Pod) -> impl Iterator<Item = &'a str> {
        let is_in_task = move |volume: &&Volume| {
            let Some(claim) = claim_name(pod.as_value(), volume.as_value()) else { return false };
            self.parts.iter().any(|part| claim == part.subject.volume.claim)
        };
        pod.spec().volumes().iter().filter(is_in_task).map(Volume::name)
    }

    /// Waits until no container can write to the volume.
    pub(super) fn wait_for_containers(&self) -> io::Result<()> {
        let Some(kubelet) = self.kubelet()? else { return Ok(()) };
        self.wait_until(async || self.is_unused(kubelet).await, "a container that may use the volume is still running")
    }

    /// Has the watchdog kill the pods of the task's volumes, and waits until none of their processes can run again.
    pub(super) fn kill_and_wait(&self) -> io::Result<()> {
        let leases = &self.runner.leases;
        let pods = || self.parts.iter().flat_map(|part| leases.cgroups(&part.subject.volume));

        let stopping = async {
            while pods().any(|(_, cgroup)| watchdog::has_processes(&cgroup)) {
                sleep(POLL_INTERVAL).await;
            }
        };
        self.bridge.block_on(async { Ok(timeout(GRACE_PERIOD, stopping).await.is_ok()) })?;

        let evicted: BTreeMap<String, PathBuf> = pods().collect();
        leases.evict(evicted.clone())?;

        let are_killed = async || Ok(evicted.values().all(|cgroup| watchdog::is_killed(cgroup)));
        self.wait_until(are_killed, "a process of the volume's pods was not killed")
    }

    async fn is_unused(&self, kubelet: &KubeletHandles) -> io::Result<bool> {
        let containers = kubelet.runtime.containers().await.map_err(io::Error::other)?;
        let pods = self.pods(kubelet);

        // The spec of a pod that was deleted by force is gone, so any such pod in the namespace may be a writer.
        let may_write = |container: &Container| {
            let is_user = pods.iter().any(|pod| Pod::of(pod).metadata().uid() == container.pod.uid);
            let is_unknown = container.pod.namespace == self.volume().namespace
                && kubelet.pods.desired(&container.pod.uid).is_none();
            !matches!(container.state, ContainerState::Exited(_)) && (is_user || is_unknown)
        };
        Ok(!containers.iter().any(may_write))
    }

    fn wait_until(&self, condition: impl AsyncFn() -> io::Result<bool>, failure: &str) -> io::Result<()> {
        let waiting = async {
            while !condition().await? {
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };

        self.bridge
            .block_on(async { timeout(WAIT_TIMEOUT, waiting).await.unwrap_or_else(|_| Err(io::Error::other(failure))) })
    }
}
