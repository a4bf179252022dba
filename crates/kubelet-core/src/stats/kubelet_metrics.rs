//! The `/metrics` endpoint: kubelet and volume metrics.
//!
//! See the kubelet metrics in <https://kubernetes.io/docs/reference/instrumentation/metrics/>.

use super::NodeStats;
use super::exposition::Page;
use crate::node::Disk;

/// A gauge with one series for each mounted claim.
pub(super) struct VolumeMetric {
    pub(super) name: &'static str,
    help: &'static str,
    pub(super) value: fn(&Disk) -> Option<i64>,
}

pub(super) const VOLUME_METRICS: &[VolumeMetric] = &[
    VolumeMetric {
        name: "kubelet_volume_stats_capacity_bytes",
        help: "Capacity of the volume, in bytes",
        value: |disk| Some(disk.bytes),
    },
    VolumeMetric {
        name: "kubelet_volume_stats_available_bytes",
        help: "Available bytes in the volume",
        value: |disk| Some(disk.bytes_free),
    },
    VolumeMetric {
        name: "kubelet_volume_stats_used_bytes",
        help: "Used bytes in the volume",
        value: |disk| Some(disk.bytes - disk.bytes_free),
    },
    VolumeMetric {
        name: "kubelet_volume_stats_inodes",
        help: "Total inodes in the volume",
        value: |disk| count(disk.inodes?.total),
    },
    VolumeMetric {
        name: "kubelet_volume_stats_inodes_free",
        help: "Free inodes in the volume",
        value: |disk| count(disk.inodes?.free),
    },
    VolumeMetric {
        name: "kubelet_volume_stats_inodes_used",
        help: "Used inodes in the volume",
        value: |disk| count(disk.inodes?.used()),
    },
];

/// Renders the number of running pods and containers, the lifecycle counters, and the usage of each mounted claim.
#[must_use]
pub fn kubelet_metrics(stats: &NodeStats) -> String {
    let mut page = Page::default();
    page.family("kubelet_node_name", "gauge", "The node's name").add(&[("node", &stats.node)], 1);
    page.family("kubelet_running_pods", "gauge", "Number of running pods").add(&[], stats.pods.len());

    let mut containers = page.family("kubelet_running_containers", "gauge", "Number of running containers");
    containers.add(&[("container_state", "running")], stats.containers().count());

    stats.counters.render(&mut page);

    for metric in VOLUME_METRICS {
        let mut family = page.family(metric.name, "gauge", metric.help);
        for (pod, claim) in stats.claims() {
            if let Some(value) = (metric.value)(&claim.disk) {
                family.add(&[("namespace", &pod.namespace), ("persistentvolumeclaim", &claim.name)], value);
            }
        }
    }

    page.text()
}

fn count(count: u64) -> Option<i64> {
    i64::try_from(count).ok()
}
