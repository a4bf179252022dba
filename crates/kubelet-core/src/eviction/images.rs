//! Decides when image garbage collection runs, and which images it removes.
//!
//! See <https://kubernetes.io/docs/concepts/architecture/garbage-collection/#container-image-lifecycle>.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use api_views::{Pod, Volume};

use crate::config::ImageGcPolicy;
use crate::node::HostInfo;
use crate::pod_spec::PodContainers;

/// A local image.
#[derive(Clone, Debug)]
pub struct StoredImage {
    /// The full reference.
    pub reference: String,
    /// The time since it was stored.
    pub age: Duration,
    /// The time since a container last had it, if one has since the kubelet started.
    pub idle: Option<Duration>,
    /// Whether a container has it, or an active pod names it.
    pub is_needed: bool,
    /// Whether a registry can provide it again. That is not so for an imported image.
    pub can_repull: bool,
}

/// Returns the references of the images that may be removed, least recently used first.
#[must_use]
pub fn removal_order(mut images: Vec<StoredImage>, age_min: Duration) -> Vec<String> {
    images.retain(|image| image.can_repull && !image.is_needed && image.age >= age_min);
    images.sort_by_key(|image| Reverse(image.idle.unwrap_or(image.age)));

    images.into_iter().map(|image| image.reference).collect()
}

/// Returns the images that pods name for their containers and volumes.
pub fn named_by<'a>(pods: impl Iterator<Item = &'a Pod>) -> BTreeSet<String> {
    let mut references = BTreeSet::new();
    for pod in pods {
        references.extend(pod.all_containers().map(|(_, container)| container.image().to_owned()));

        let image_volumes = pod.spec().volumes().iter().filter_map(Volume::image_opt);
        references.extend(image_volumes.map(|image| image.reference().to_owned()));
    }

    references
}

/// Returns whether the image filesystem has reached the high threshold.
#[must_use]
pub fn is_due(host: &HostInfo, policy: ImageGcPolicy) -> bool {
    let is_enabled = policy.high < 100;
    is_enabled && bytes_above(host, policy.high) >= 0
}

/// Returns by how many bytes the usage of the image filesystem exceeds a percentage. It is negative below that.
#[must_use]
pub fn bytes_above(host: &HostInfo, percent: u8) -> i64 {
    let capacity = host.image_disk.map_or(host.disk_bytes, |disk| disk.bytes);
    let free = host.image_disk.map_or(host.disk_bytes_free, |disk| disk.bytes_free);

    capacity / 100 * (100 - i64::from(percent)) - free
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::node::Disk;

    #[test]
    fn frees_space_from_high_to_low_threshold() {
        let policy = ImageGcPolicy::default();

        for (free, expected) in [(151, None), (150, Some(50)), (0, Some(200))] {
            let shared = HostInfo { disk_bytes: 1000, disk_bytes_free: free, ..HostInfo::default() };
            let image_disk = Some(Disk { bytes: 1000, bytes_free: free, inodes: None });

            for host in [shared, HostInfo { image_disk, ..HostInfo::default() }] {
                assert_eq!(is_due(&host, policy).then(|| bytes_above(&host, policy.low)), expected, "{free}");
                assert!(!is_due(&host, ImageGcPolicy { high: 100, ..policy }));
            }
        }
    }

    #[test]
    fn removes_replaceable_images_by_last_use() {
        let image = |name: &str, seconds| StoredImage {
            reference: name.to_owned(),
            age: Duration::from_secs(seconds),
            idle: None,
            is_needed: false,
            can_repull: true,
        };
        let images = vec![
            image("young", 5),
            StoredImage { idle: Some(Duration::from_secs(60)), ..image("used", 900) },
            image("old", 500),
            StoredImage { is_needed: true, ..image("needed", 900) },
            StoredImage { can_repull: false, ..image("imported", 900) },
        ];

        let policy = ImageGcPolicy::default();
        assert_eq!(removal_order(images.clone(), policy.age), ["old", "used"]);
        assert_eq!(removal_order(images, policy.age_under_pressure), ["old", "used", "young"]);
    }

    #[test]
    fn pods_need_the_images_of_all_containers_and_volumes() {
        let spec = json!({
            "initContainers": [{"name": "init", "image": "a"}],
            "containers": [{"name": "app", "image": "b"}],
            "volumes": [{"name": "model", "image": {"reference": "c"}}],
        });
        let pod = Pod::from(json!({"spec": spec}));

        assert_eq!(Vec::from_iter(named_by([&pod].into_iter())), ["a", "b", "c"]);
    }
}
