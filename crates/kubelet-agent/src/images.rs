//! Image garbage collection: removes unused images when the disk is too full. Imported images are kept, because no
//! registry can provide them again.
//!
//! See <https://kubernetes.io/docs/concepts/architecture/garbage-collection/#container-image-lifecycle>.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use kubelet::config::ImageMarks;
use kubelet::node::Facts;
use parking_lot::Mutex;
use runtime::Image;
use tokio::time::Instant;
use tracing::{info, warn};

use super::context::KubeletContext;
use supervisor::Error;

/// The retry delay after too little space was freed. Upstream's period.
const REST: Duration = Duration::from_secs(300);

/// Tracks when each image was last used since this process started.
#[derive(Debug, Default)]
pub struct Images {
    known: Mutex<BTreeMap<String, Used>>,
    rests_until: Mutex<Option<Instant>>,
}

#[derive(Clone, Copy, Debug)]
struct Used {
    first_seen: Instant,
    last: Instant,
}

impl Images {
    /// Frees space if the disk is above the high threshold. With `urgent`, removes all eligible images regardless.
    /// Returns the bytes freed.
    ///
    /// # Errors
    /// Returns the runtime's error.
    pub async fn collect(&self, kubelet: &KubeletContext, facts: &Facts, urgent: bool) -> Result<i64, Error> {
        let marks = kubelet.facts().config.images;
        let wanted = if urgent { i64::MAX } else { excess(facts, marks) };
        let rests = !urgent && self.rests_until.lock().is_some_and(|until| Instant::now() < until);
        if wanted <= 0 || rests {
            return Ok(0);
        }
        let mut freed = 0_i64;
        for image in self.unused(kubelet, marks.age).await? {
            if freed >= wanted {
                break;
            }
            kubelet.runtime.remove_image(&image.reference).await?;
            info!(image = image.reference, size = image.size, "removed an unused image to free disk space");
            freed = freed.saturating_add(i64::try_from(image.size).unwrap_or(i64::MAX));
        }
        if freed > 0 {
            kubelet.cache.forget_images();
        }
        if freed < wanted && !urgent {
            *self.rests_until.lock() = Some(Instant::now() + REST);
            tell(kubelet, wanted, freed);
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
            let used = known.entry(image.reference.clone()).or_insert(Used { first_seen: now, last: now });
            if in_use.contains(&image.digest) {
                used.last = now;
            } else if now.duration_since(used.first_seen) >= age
                && kubelet.pulled.comes_back(&image.reference, &image.digest)
            {
                unused.push((used.last, Reverse(image.size), image));
            }
        }
        unused.sort_by_key(|(last, size, _)| (*last, *size));
        Ok(unused.into_iter().map(|(.., image)| image).collect())
    }
}

/// Returns how many bytes must be freed on the image filesystem.
fn excess(facts: &Facts, marks: ImageMarks) -> i64 {
    let (all, free) =
        facts.image_disk.map_or((facts.disk_bytes, facts.disk_bytes_free), |disk| (disk.bytes, disk.bytes_free));
    let left = |full: u8| all / 100 * i64::from(100 - full);
    if marks.high == 100 || free > left(marks.high) { 0 } else { left(marks.low) - free }
}

fn tell(kubelet: &KubeletContext, wanted: i64, freed: i64) {
    let message = format!(
        "Failed to garbage collect required amount of images. Attempted to free {wanted} bytes, but only found {freed} bytes eligible to free."
    );
    warn!(wanted, freed, "image garbage collection could not free enough disk space");
    kubelet.recorder.node(&kubelet.name, "Warning", "FreeDiskSpaceFailed", &message);
}

#[cfg(test)]
mod tests {
    use kubelet::node::Disk;

    use super::*;

    #[test]
    fn frees_space_from_high_to_low_threshold() {
        let check = |free: i64, expect: i64| {
            let own = Facts { disk_bytes: 1000, disk_bytes_free: free, ..Facts::default() };
            let apart =
                Facts { image_disk: Some(Disk { bytes: 1000, bytes_free: free, inodes: None }), ..Facts::default() };
            assert_eq!(
                [excess(&own, ImageMarks::default()), excess(&apart, ImageMarks::default())],
                [expect; 2],
                "{free}"
            );
        };
        check(151, 0);
        check(150, 50);
        check(0, 200);
        let never = ImageMarks { high: 100, ..ImageMarks::default() };
        assert_eq!(excess(&Facts { disk_bytes: 1000, ..Facts::default() }, never), 0);
    }
}
