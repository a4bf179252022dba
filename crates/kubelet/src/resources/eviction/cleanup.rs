//! Frees disk space without evicting a pod. The `eviction::cleanup` module of `kubelet-core` gives the order.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use container_runtime::ContainerState;
use kubelet_core::eviction::cleanup::{self, Cleanup};
use kubelet_core::eviction_thresholds::{Shortage, Signal};
use kubelet_core::node::HostInfo;
use supervisor::Error;
use tracing::{info, warn};

use super::EvictionManager;
use crate::Uid;
use crate::context::KubeletPaths;
use crate::logs::log_links;
use crate::runtime::runtime_cache::Scope;
use crate::volumes::dirs::readable_entries;
use crate::volumes::mounts::blocking;

impl EvictionManager {
    /// Deletes expendable data until a shortage ends, or none is left.
    pub(super) async fn clean_disk(&self, signal: Signal, has_image_disk: bool) {
        let has_evicted = std::mem::take(&mut self.state.lock().has_unflushed_eviction);
        if has_evicted {
            self.flush_removals().await;
        }

        for step in cleanup::steps(signal, has_image_disk) {
            if self.shortage(signal).await.is_none() {
                return;
            }

            // A failure must prevent neither the other steps nor the eviction.
            let has_freed = self.clean(step, signal).await.unwrap_or_else(|error| {
                warn!(?step, %error, "failed to free disk space");
                false
            });
            if has_freed {
                info!(?step, "deleted data to relieve disk pressure");
                self.flush_removals().await;
            }
        }
    }

    /// Measures the host again, and returns the signal's shortage, or `None` if it has ended.
    pub(super) async fn shortage(&self, signal: Signal) -> Option<Shortage> {
        let host = self.handles.host.info().await;
        host.eviction_thresholds.shortage(&host, signal)
    }

    async fn flush_removals(&self) {
        if let Err(error) = self.handles.runtime.flush_removals().await {
            warn!(%error, "failed to wait for the runtime's garbage collection");
        }
    }

    /// Runs one step. Returns whether it deleted something whose space may not show as free yet.
    async fn clean(&self, step: Cleanup, signal: Signal) -> Result<bool, Error> {
        match step {
            Cleanup::PartialPulls => Ok(self.handles.runtime.discard_partial_pulls(&BTreeSet::new()).await?),
            Cleanup::FinishedContainers => self.remove_finished_containers().await,
            Cleanup::UnusedImages => {
                let age_min = self.handles.node_info.get().config.images.age_under_pressure;
                let is_short = |host: &HostInfo| host.eviction_thresholds.shortage(host, signal).is_some();
                self.images.remove_while(age_min, is_short).await?;
                Ok(false)
            }
            Cleanup::ArchivedLogs => Ok(self.handles.log_archive.clear().await > 0),
            Cleanup::FinishedLogs => {
                let paths = self.handles.paths.clone();
                let finished = self.finished_pods();
                Ok(blocking(move || Ok(remove_logs(&paths, &finished))).await?)
            }
            Cleanup::DeletedVolumes => self.purge_deleted_volumes(signal).await.map(|()| false),
        }
    }

    /// Returns the pods that will not run again. That includes evicted ones whose status cannot be written.
    fn finished_pods(&self) -> BTreeSet<Uid> {
        let mut pods = self.handles.pods.finished_uids();
        pods.extend(self.unreported_evictions());
        pods
    }

    /// Removes the stopped containers of finished pods. Returns whether any was removed.
    async fn remove_finished_containers(&self) -> Result<bool, Error> {
        let finished = self.finished_pods();
        let mut removed = Vec::new();

        for container in self.handles.cache.containers() {
            if !finished.contains(&container.pod.uid) || matches!(container.state, ContainerState::Running { .. }) {
                continue;
            }

            match self.handles.runtime.remove(&container.id).await {
                Ok(()) => removed.push(container.id),
                Err(error) => warn!(%error, container = %container.id, "failed to remove a finished pod's container"),
            }
        }

        self.handles.cache.refresh_and_wake(Scope::Containers(&removed), &self.handles.queue).await?;
        Ok(!removed.is_empty())
    }

    /// Frees the space of deleted volumes on the disk that `signal` refers to, until the shortage ends or none is left.
    async fn purge_deleted_volumes(&self, signal: Signal) -> Result<(), Error> {
        let dir = if signal.covers_pod_files() {
            Some(self.handles.paths.pods.clone())
        } else {
            self.handles.runtime.images_dir().await?
        };
        let Some(dir) = dir else { return Ok(()) };

        while self.shortage(signal).await.is_some() {
            let dir = dir.clone();
            if !blocking(move || Ok(host_fs::reclaim::request(fs::File::open(dir)?, 0))).await? {
                break;
            }
        }
        Ok(())
    }
}

/// Removes the logs of pods. Returns whether there were any. Blocking.
fn remove_logs(paths: &KubeletPaths, pods: &BTreeSet<Uid>) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    let mut has_removed = false;

    for dir in readable_entries(&paths.logs) {
        // The name is `<namespace>_<name>_<uid>`. It links to `/var/log`, which may be on another disk.
        let is_selected = dir.file_name().to_string_lossy().rsplit('_').next().is_some_and(|uid| pods.contains(uid));
        if !is_selected || device(&dir.path()) != device(&paths.pods) {
            continue;
        }

        match log_links::remove(&dir.path()) {
            Ok(()) => has_removed = true,
            Err(error) => warn!(%error, dir = %dir.path().display(), "failed to remove a finished pod's logs"),
        }
    }

    has_removed
}
