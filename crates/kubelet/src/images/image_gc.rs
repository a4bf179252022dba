//! Image garbage collection: removes unused images when the disk is too full. Imported images are kept, because no
//! registry can provide them again.
//!
//! See <https://kubernetes.io/docs/concepts/architecture/garbage-collection/#container-image-lifecycle>.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use container_runtime::{ContainerRuntime, Image};
use kubelet_core::config::ImageGcPolicy;
use kubelet_core::node::HostInfo;
use parking_lot::Mutex;
use supervisor::Error;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::events::Recorder;
use crate::images::pull_records::PullRecords;
use crate::node::node_info::SharedNodeInfo;
use crate::runtime::runtime_cache::RuntimeCache;

/// The retry delay after too little space was freed. Upstream's period.
const RETRY_DELAY: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) node_info: SharedNodeInfo,
    pub(crate) runtime: Arc<dyn ContainerRuntime>,
    pub(crate) cache: Arc<RuntimeCache>,
    pub(crate) pulled: Arc<PullRecords>,
    pub(crate) recorder: Recorder,
}

/// Tracks when each image was last used since this process started.
#[derive(Debug, Default)]
pub(crate) struct ImageGc {
    records: Mutex<BTreeMap<String, ImageRecord>>,
    retry_at: Mutex<Option<Instant>>,
}

#[derive(Clone, Copy, Debug)]
struct ImageRecord {
    first_seen: Instant,
    last_used: Instant,
}

impl ImageGc {
    /// Frees space if the disk is above the high threshold. With `urgent`, removes all eligible images regardless.
    /// Returns the bytes freed.
    ///
    /// # Errors
    /// Returns the runtime's error.
    pub(crate) async fn collect(&self, handles: &Handles, host: &HostInfo, urgent: bool) -> Result<i64, Error> {
        let policy = handles.node_info.get().config.images;
        let to_free = if urgent { i64::MAX } else { excess(host, policy) };
        let backing_off = !urgent && self.retry_at.lock().is_some_and(|until| Instant::now() < until);
        if to_free <= 0 || backing_off {
            return Ok(0);
        }

        let mut freed = 0_i64;
        for image in self.unused(handles, policy.age).await? {
            if freed >= to_free {
                break;
            }

            handles.runtime.remove_image(&image.reference).await?;
            info!(image = image.reference, size = image.size, "removed an unused image to free disk space");
            freed = freed.saturating_add(i64::try_from(image.size).unwrap_or(i64::MAX));
        }

        if freed > 0 {
            handles.cache.forget_images();
        }
        if freed < to_free && !urgent {
            *self.retry_at.lock() = Some(Instant::now() + RETRY_DELAY);
            report_failure(handles, to_free, freed);
        }

        Ok(freed)
    }

    /// Returns the images that can be removed, least recently used first.
    async fn unused(&self, handles: &Handles, age: Duration) -> Result<Vec<Image>, Error> {
        let images = handles.runtime.images().await?;
        let in_use = handles.cache.images_in_use();
        let now = Instant::now();

        let mut records = self.records.lock();
        records.retain(|reference, _| images.iter().any(|image| image.reference == *reference));

        let mut unused = Vec::new();
        for image in images {
            let record =
                records.entry(image.reference.clone()).or_insert(ImageRecord { first_seen: now, last_used: now });
            if in_use.contains(&image.digest) {
                record.last_used = now;
            } else if now.duration_since(record.first_seen) >= age
                && handles.pulled.can_repull(&image.reference, &image.digest)
            {
                unused.push((record.last_used, image));
            }
        }

        unused.sort_by_key(|(last_used, image)| (*last_used, Reverse(image.size)));
        Ok(unused.into_iter().map(|(_, image)| image).collect())
    }
}

/// Returns how many bytes must be freed on the image filesystem.
fn excess(host: &HostInfo, policy: ImageGcPolicy) -> i64 {
    let capacity = host.image_disk.map_or(host.disk_bytes, |disk| disk.bytes);
    let free = host.image_disk.map_or(host.disk_bytes_free, |disk| disk.bytes_free);
    let free_at = |percent_used: u8| capacity / 100 * i64::from(100 - percent_used);

    let is_disabled = policy.high == 100;
    if is_disabled || free > free_at(policy.high) {
        return 0;
    }
    free_at(policy.low) - free
}

fn report_failure(handles: &Handles, to_free: i64, freed: i64) {
    let message = format!(
        "Failed to garbage collect required amount of images. Attempted to free {to_free} bytes, but only found {freed} bytes eligible to free."
    );
    warn!(to_free, freed, "image garbage collection could not free enough disk space");
    handles.recorder.node(&handles.node_info.get().name, "Warning", "FreeDiskSpaceFailed", &message);
}

#[cfg(test)]
mod tests {
    use kubelet_core::node::Disk;

    use super::*;

    #[test]
    fn frees_space_from_high_to_low_threshold() {
        let check = |free: i64, expect: i64| {
            let own = HostInfo { disk_bytes: 1000, disk_bytes_free: free, ..HostInfo::default() };
            let apart = HostInfo {
                image_disk: Some(Disk { bytes: 1000, bytes_free: free, inodes: None }),
                ..HostInfo::default()
            };
            assert_eq!(
                [excess(&own, ImageGcPolicy::default()), excess(&apart, ImageGcPolicy::default())],
                [expect; 2],
                "{free}"
            );
        };
        check(151, 0);
        check(150, 50);
        check(0, 200);
        let never = ImageGcPolicy { high: 100, ..ImageGcPolicy::default() };
        assert_eq!(excess(&HostInfo { disk_bytes: 1000, ..HostInfo::default() }, never), 0);
    }
}
