//! The `/metrics` endpoint: kubelet and volume metrics.
//!
//! See the kubelet metrics in <https://kubernetes.io/docs/reference/instrumentation/metrics/>.

use super::exposition::Page;
use super::{Claim, NodeStats};

/// A volume metric family: name, help text and value getter.
pub(super) type VolumeMetric = (&'static str, &'static str, fn(&Claim) -> Option<i64>);

pub(super) const VOLUME_METRICS: &[VolumeMetric] = &[
    ("kubelet_volume_stats_capacity_bytes", "Capacity of the volume, in bytes", |one| Some(one.disk.bytes)),
    ("kubelet_volume_stats_available_bytes", "Available bytes in the volume", |one| Some(one.disk.bytes_free)),
    ("kubelet_volume_stats_used_bytes", "Used bytes in the volume", |one| Some(one.disk.bytes - one.disk.bytes_free)),
    ("kubelet_volume_stats_inodes", "Total inodes in the volume", |one| count(one.disk.inodes?.1)),
    ("kubelet_volume_stats_inodes_free", "Free inodes in the volume", |one| count(one.disk.inodes?.0)),
    ("kubelet_volume_stats_inodes_used", "Used inodes in the volume", |one| {
        let (free, all) = one.disk.inodes?;
        count(all.saturating_sub(free))
    }),
];

/// Renders the number of running pods and containers, the lifecycle counters, and the usage of each mounted claim.
#[must_use]
pub fn kubelet_metrics(stats: &NodeStats) -> String {
    let mut page = Page::default();
    page.family("kubelet_node_name", "gauge", "The node's name").add(&[("node", &stats.node)], 1);
    page.family("kubelet_running_pods", "gauge", "Number of running pods").add(&[], stats.pods.len());
    let running: usize = stats.pods.iter().map(|pod| pod.containers.len()).sum();
    let mut containers = page.family("kubelet_running_containers", "gauge", "Number of running containers");
    containers.add(&[("container_state", "running")], running);
    stats.counters.render(&mut page);
    for (name, help, value) in VOLUME_METRICS {
        let mut family = page.family(name, "gauge", help);
        for pod in &stats.pods {
            for claim in &pod.claims {
                let labels = [("namespace", pod.namespace.as_str()), ("persistentvolumeclaim", &claim.name)];
                value(claim).into_iter().for_each(|value| family.add(&labels, value));
            }
        }
    }
    page.text()
}

fn count(count: u64) -> Option<i64> {
    i64::try_from(count).ok()
}
