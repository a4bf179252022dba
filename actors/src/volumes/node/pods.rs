//! Finds the pods and containers on this node that use a volume.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::pod::claim_name;
use api::kinds::read::items;
use api::meta;
use api_json::Value;
use container_runtime::{Container, ContainerState};
use kubelet::context::KubeletContext;
use tokio::time::{sleep, timeout};

use super::Worker;

/// How long to wait for the kubelet to start, or for deleted pods' containers to exit.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The interval between checks during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Worker {
    /// Returns the kubelet once it knows its pods, or `None` if this node runs none.
    pub(super) fn kubelet(&self) -> io::Result<Option<Arc<KubeletContext>>> {
        if self.context.runtime.is_none() {
            return Ok(None);
        }
        let ready = || async {
            Ok(self.context.volumes.kubelet.get().and_then(|one| one.upgrade()).filter(|one| one.pods.synced()))
        };
        self.wait_for(ready, "the kubelet has not loaded its pods").map(Some)
    }

    /// Returns the pods that refer to any of the task's claims.
    pub(super) fn pods(&self, kubelet: &KubeletContext) -> Vec<Arc<Value>> {
        let mut pods = kubelet.pods.list();
        pods.retain(|pod| meta::namespace(pod) == self.volume().namespace && self.volume_names(pod).next().is_some());
        pods
    }

    /// Returns the names under which a pod has the task's volumes.
    pub(super) fn volume_names<'a>(&'a self, pod: &'a Value) -> impl Iterator<Item = &'a Value> {
        let is_this = move |volume: &&Value| {
            claim_name(pod, volume)
                .is_some_and(|claim| self.parts.iter().any(|part| claim == part.subject.volume.claim))
        };
        items(pod, "/spec/volumes").iter().filter(is_this).map(|volume| &volume["name"])
    }

    /// Waits until no container can write to the volume.
    pub(super) fn wait_for_containers(&self) -> io::Result<()> {
        let Some(kubelet) = self.kubelet()? else { return Ok(()) };
        let unused = || async {
            let containers = kubelet.runtime.containers().await.map_err(io::Error::other)?;
            let pods = self.pods(&kubelet);

            // The spec of a pod that was deleted by force is gone, so any such pod in the namespace may be a writer.
            let may_write = |container: &Container| {
                let is_user = pods.iter().any(|pod| meta::uid(pod) == container.pod.uid);
                let is_unknown =
                    container.pod.namespace == self.volume().namespace && kubelet.pod(&container.pod.uid).is_none();
                !matches!(container.state, ContainerState::Exited(_)) && (is_user || is_unknown)
            };
            Ok((!containers.iter().any(may_write)).then_some(()))
        };
        self.wait_for(unused, "a container that may use the volume is still running")
    }

    fn wait_for<T, F: Future<Output = io::Result<Option<T>>>>(
        &self,
        check: impl Fn() -> F,
        failure: &str,
    ) -> io::Result<T> {
        let waiting = async {
            loop {
                match check().await? {
                    Some(found) => return Ok(found),
                    None => sleep(POLL_INTERVAL).await,
                }
            }
        };
        self.bridge
            .block_on(async { timeout(WAIT_TIMEOUT, waiting).await.unwrap_or_else(|_| Err(io::Error::other(failure))) })
    }
}
