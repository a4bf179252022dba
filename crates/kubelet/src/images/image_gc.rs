//! Image garbage collection: removes unused images when the disk is too full. Imported images are kept, because no
//! registry can provide them again.
//!
//! See <https://kubernetes.io/docs/concepts/architecture/garbage-collection/#container-image-lifecycle>.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use container_runtime::Image;
use kubelet_core::config::ImageGcPolicy;
use kubelet_core::node::HostInfo;
use parking_lot::Mutex;
use supervisor::Error;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::context::KubeletContext;

/// The retry delay after too little space was freed. Upstream's period.
const RETRY_DELAY: Duration = Duration::from_secs(300);

/// Tracks when each image was last used since this process started.
#[derive(Debug, Default)]
pub struct ImageGc {
    known: Mutex<BTreeMap<String, ImageRecord>>,
    retry_at: Mutex<Option<Instant>>,
}

#[derive(Clone, Copy, Debug)]
struct ImageRecord {
    first_seen: Instant,
    last: Instant,
}

impl ImageGc {
    /// Frees space if the disk is above the high threshold. With `urgent`, removes all eligible images regardless.
    /// Returns the bytes freed.
    ///
    /// # Errors
    /// Returns the runtime's error.
    pub async fn collect(&self, kubelet: &KubeletContext, host: &HostInfo, urgent: bool) -> Result<i64, Error> {
        let policy = kubelet.node_info().config.images;
        let to_free = if urgent { i64::MAX } else { excess(host, policy) };
        let backing_off = !urgent && self.retry_at.lock().is_some_and(|until| Instant::now() < until);
        if to_free <= 0 || backing_off {
            return Ok(0);
        }
        let mut freed = 0_i64;
        for image in self.unused(kubelet, policy.age).await? {
            if freed >= to_free {
                break;
            }
            kubelet.runtime.remove_image(&image.reference).await?;
            info!(image = image.reference, size = image.size, "removed an unused image to free disk space");
            freed = freed.saturating_add(i64::try_from(image.size).unwrap_or(i64::MAX));
        }
        if freed > 0 {
            kubelet.cache.forget_images();
        }
        if freed < to_free && !urgent {
            *self.retry_at.lock() = Some(Instant::now() + RETRY_DELAY);
            report_failure(kubelet, to_free, freed);
        }
        Ok(freed)
    }

    /// Returns the images that can be removed, least recently used first.
    async fn unused(&self, kubelet: &KubeletContext, age: Duration) -> Result<Vec<Image>, Error> {
        let (all, in_use, now) = (kubelet.runtime.images().await?, kubelet.cache.images_in_use(), Instant::now());
        let mut known = self.known.lock();
        known.retain(|reference, _| all.iter().any(|image| image.reference == *reference));
        let mut unused = Vec::new();
        for image in all {
            let used = known.entry(image.reference.clone()).or_insert(ImageRecord { first_seen: now, last: now });
            if in_use.contains(&image.digest) {
                used.last = now;
            } else if now.duration_since(used.first_seen) >= age
                && kubelet.pulled.can_repull(&image.reference, &image.digest)
            {
                unused.push((used.last, Reverse(image.size), image));
            }
        }
        unused.sort_by_key(|(last, size, _)| (*last, *size));
        Ok(unused.into_iter().map(|(.., image)| image).collect())
    }
}

/// Returns how many bytes must be freed on the image filesystem.
fn excess(host: &HostInfo, policy: ImageGcPolicy) -> i64 {
    let (all, free) =
        host.image_disk.map_or((host.disk_bytes, host.disk_bytes_free), |disk| (disk.bytes, disk.bytes_free));
    let left = |full: u8| all / 100 * i64::from(100 - full);
    if policy.high == 100 || free > left(policy.high) { 0 } else { left(policy.low) - free }
}

fn report_failure(kubelet: &KubeletContext, to_free: i64, freed: i64) {
    let message = format!(
        "Failed to garbage collect required amount of images. Attempted to free {to_free} bytes, but only found {freed} bytes eligible to free."
    );
    warn!(to_free, freed, "image garbage collection could not free enough disk space");
    kubelet.recorder.node(&kubelet.name, "Warning", "FreeDiskSpaceFailed", &message);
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
