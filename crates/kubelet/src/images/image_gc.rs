//! Image garbage collection. The `eviction::images` module of `kubelet-core` selects the images.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use container_runtime::{ContainerRuntime, RuntimeError};
use kubelet_core::eviction::images::{self, StoredImage};
use kubelet_core::node::HostInfo;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::events::Recorder;
use crate::images::pull_records::PullRecords;
use crate::node::host_monitor::HostMonitor;
use crate::node::node_info::SharedNodeInfo;
use crate::pods::pod_manager::PodManager;
use crate::runtime::runtime_cache::RuntimeCache;

/// The retry delay after too little space was freed. Upstream's period.
const RETRY_DELAY: Duration = Duration::from_secs(300);

/// Maximum images whose last use is tracked. Beyond it, tracking starts again.
const TRACKED_MAX: usize = 4096;

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) node_info: SharedNodeInfo,
    pub(crate) host: HostMonitor,
    pub(crate) runtime: Arc<dyn ContainerRuntime>,
    pub(crate) cache: Arc<RuntimeCache>,
    pub(crate) pods: Arc<PodManager>,
    pub(crate) pulled: Arc<PullRecords>,
    pub(crate) recorder: Recorder,
}

/// Removes unused images, and the layers of failed pulls.
pub(crate) struct ImageGc {
    handles: Handles,
    /// When a container last had each image, by digest.
    last_used: Mutex<BTreeMap<String, Instant>>,
    retry_at: Mutex<Option<Instant>>,
}

impl ImageGc {
    pub(crate) fn new(handles: Handles) -> Self {
        Self { handles, last_used: Mutex::default(), retry_at: Mutex::default() }
    }

    /// Does the periodic work. Below the high threshold, it only discards the failed pulls that no pod will retry.
    pub(crate) async fn collect(&self, host: &HostInfo) -> Result<(), RuntimeError> {
        let runtime = &self.handles.runtime;
        let policy = self.handles.node_info.get().config.images;
        self.track_use();

        let is_backing_off = self.retry_at.lock().is_some_and(|until| Instant::now() < until);
        if is_backing_off || !images::is_due(host, policy) {
            return runtime.discard_partial_pulls(&self.named_by_pods()).await.map(drop);
        }

        let excess = |measured: &HostInfo| images::bytes_above(measured, policy.low);
        runtime.discard_partial_pulls(&BTreeSet::new()).await?;
        self.remove_while(policy.age, |measured| excess(measured) > 0).await?;

        self.forget_removed().await?;

        let remaining = excess(&self.handles.host.info().await);
        if remaining > 0 {
            *self.retry_at.lock() = Some(Instant::now() + RETRY_DELAY);
            self.report_failure(excess(host), (excess(host) - remaining).max(0));
        }
        Ok(())
    }

    /// Removes unused images while the disk is too full. It is measured after each one, because an image's size does not
    /// show what its removal frees: layers are compressed, and may be shared.
    pub(crate) async fn remove_while(
        &self,
        age_min: Duration,
        is_too_full: impl Fn(&HostInfo) -> bool,
    ) -> Result<(), RuntimeError> {
        let Handles { host, runtime, cache, .. } = &self.handles;

        for image in images::removal_order(self.stored_images().await?, age_min) {
            if !is_too_full(&host.info().await) {
                break;
            }

            let removed = runtime.remove_image(&image).await;
            cache.forget_images();
            match removed.and(runtime.flush_removals().await) {
                Ok(()) => info!(image, "removed an unused image to free disk space"),
                Err(error) => warn!(image, %error, "failed to remove an unused image"),
            }
        }

        Ok(())
    }

    /// Deletes the pull records of the images that are gone.
    async fn forget_removed(&self) -> Result<(), RuntimeError> {
        let pulled = self.handles.pulled.clone();
        let arrivals = pulled.arrivals();
        let listed = self.handles.runtime.images().await?.into_iter().map(|image| image.digest).collect();

        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || pulled.retain(&listed, arrivals)).await {
            warn!(%error, "cannot write the image pull records");
        }
        Ok(())
    }

    /// Records the current time as the last use of each image that is in use.
    fn track_use(&self) {
        let in_use = self.handles.cache.images_in_use();
        let now = Instant::now();

        let mut last_used = self.last_used.lock();
        if last_used.len() > TRACKED_MAX {
            last_used.clear();
        }
        last_used.extend(in_use.into_iter().map(|digest| (digest, now)));
    }

    fn named_by_pods(&self) -> BTreeSet<String> {
        images::named_by(self.handles.pods.running().iter())
    }

    /// Lists the runtime's images with what the garbage collector needs to know about each.
    async fn stored_images(&self) -> Result<Vec<StoredImage>, RuntimeError> {
        let Handles { runtime, cache, pulled, .. } = &self.handles;
        let images = runtime.images().await?;
        let ages = runtime.image_ages().await?;

        // The pods are read last, so that an image which was just pulled is never listed without its pod.
        let mut needed = cache.images_in_use();
        needed.extend(cache.images(self.named_by_pods()).await.into_values().map(|image| image.digest));

        let last_used = self.last_used.lock();
        let stored = images.into_iter().map(|image| StoredImage {
            // A wrong clock must not protect an image for years.
            age: ages.get(&image.reference).copied().unwrap_or(Duration::MAX),
            idle: last_used.get(&image.digest).map(Instant::elapsed),
            is_needed: needed.contains(&image.digest),
            can_repull: pulled.can_repull(&image.reference, &image.digest),
            reference: image.reference,
        });
        Ok(stored.collect())
    }

    fn report_failure(&self, to_free: i64, freed: i64) {
        let message = format!(
            "Failed to garbage collect required amount of images. Attempted to free {to_free} bytes, but only found \
             {freed} bytes eligible to free."
        );

        warn!(to_free, freed, "image garbage collection could not free enough disk space");
        self.handles.recorder.node(&self.handles.node_info.get().name, "Warning", "FreeDiskSpaceFailed", &message);
    }
}
