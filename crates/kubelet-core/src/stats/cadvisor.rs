//! The `/metrics/cadvisor` endpoint: cgroup metrics under cAdvisor's names.
//!
//! See <https://github.com/google/cadvisor/blob/master/docs/storage/prometheus.md>. Disk, socket and container limit
//! metrics are omitted; limits are available from the API.

use super::exposition::{Page, seconds, unix};
use super::{Container, Device, NodeStats, Pod, Usage};

/// A metric family with one series for each cgroup.
pub(super) struct CgroupMetric {
    pub(super) name: &'static str,
    kind: &'static str,
    help: &'static str,
    pub(super) value: fn(&Usage) -> f64,
}

impl CgroupMetric {
    /// Returns the label with which queries select the sum over all CPUs, if this metric has it.
    pub(super) fn cpu_label(&self) -> Option<(&'static str, &'static str)> {
        self.name.starts_with("container_cpu_usage").then_some(("cpu", "total"))
    }
}

pub(super) const CGROUP_METRICS: &[CgroupMetric] = &[
    CgroupMetric {
        name: "container_cpu_usage_seconds_total",
        kind: "counter",
        help: "Cumulative CPU time consumed, in seconds",
        value: |usage| seconds(usage.cpu_nanos),
    },
    CgroupMetric {
        name: "container_cpu_cfs_periods_total",
        kind: "counter",
        help: "Number of elapsed CFS enforcement periods",
        value: |usage| usage.periods as f64,
    },
    CgroupMetric {
        name: "container_cpu_cfs_throttled_periods_total",
        kind: "counter",
        help: "Number of throttled CFS periods",
        value: |usage| usage.throttled as f64,
    },
    CgroupMetric {
        name: "container_cpu_cfs_throttled_seconds_total",
        kind: "counter",
        help: "Total time throttled, in seconds",
        value: |usage| seconds(usage.throttled_nanos),
    },
    CgroupMetric {
        name: "container_memory_usage_bytes",
        kind: "gauge",
        help: "Memory usage, in bytes",
        value: |usage| usage.memory as f64,
    },
    CgroupMetric {
        name: "container_memory_working_set_bytes",
        kind: "gauge",
        help: "Memory working set, in bytes",
        value: |usage| usage.working_set as f64,
    },
    CgroupMetric {
        name: "container_memory_rss",
        kind: "gauge",
        help: "Anonymous memory (RSS), in bytes",
        value: |usage| usage.resident as f64,
    },
    CgroupMetric {
        name: "container_memory_cache",
        kind: "gauge",
        help: "Page cache memory, in bytes",
        value: |usage| (usage.memory - usage.resident).max(0) as f64,
    },
    CgroupMetric {
        name: "container_oom_events_total",
        kind: "counter",
        help: "Number of processes killed for lack of memory",
        value: |usage| usage.oom_kills as f64,
    },
];

/// A counter with one series for each network interface.
pub(super) struct NetworkMetric {
    pub(super) name: &'static str,
    pub(super) value: fn(&Device) -> u64,
}

pub(super) const NETWORK_METRICS: &[NetworkMetric] = &[
    NetworkMetric { name: "container_network_receive_bytes_total", value: |device| device.received.bytes },
    NetworkMetric { name: "container_network_receive_packets_total", value: |device| device.received.packets },
    NetworkMetric { name: "container_network_receive_errors_total", value: |device| device.received.errors },
    NetworkMetric { name: "container_network_receive_packets_dropped_total", value: |device| device.received.dropped },
    NetworkMetric { name: "container_network_transmit_bytes_total", value: |device| device.sent.bytes },
    NetworkMetric { name: "container_network_transmit_packets_total", value: |device| device.sent.packets },
    NetworkMetric { name: "container_network_transmit_errors_total", value: |device| device.sent.errors },
    NetworkMetric { name: "container_network_transmit_packets_dropped_total", value: |device| device.sent.dropped },
];

/// Renders the metrics of the node, pod and container cgroups.
#[must_use]
pub fn cadvisor(stats: &NodeStats) -> String {
    let mut page = Page::at(stats.at);

    for metric in CGROUP_METRICS {
        cgroup_family(&mut page, metric, stats);
    }
    start_times(&mut page, stats);
    for metric in NETWORK_METRICS {
        network_family(&mut page, metric, stats);
    }

    page.family("machine_cpu_cores", "gauge", "CPUs").add(&[], stats.cpus);
    page.family("machine_memory_bytes", "gauge", "Total memory of the machine, in bytes").add(&[], stats.memory_bytes);
    page.text()
}

/// Writes one metric for the node, each pod and each container.
fn cgroup_family(page: &mut Page, metric: &CgroupMetric, stats: &NodeStats) {
    let mut family = page.family(metric.name, metric.kind, metric.help);
    let mut add = |labels: &[(&str, &str)], usage: &Usage| {
        family.add(&[metric.cpu_label().as_slice(), labels].concat(), (metric.value)(usage));
    };

    add(&labels(None, None), &stats.usage);
    for pod in &stats.pods {
        add(&labels(Some(pod), None), &pod.usage);
        for container in &pod.containers {
            add(&labels(Some(pod), Some(container)), &container.usage);
        }
    }
}

fn start_times(page: &mut Page, stats: &NodeStats) {
    let mut family =
        page.family("container_start_time_seconds", "gauge", "Start time, in seconds since the Unix epoch");

    family.add(&labels(None, None), unix(stats.started_at));
    for pod in &stats.pods {
        family.add(&labels(Some(pod), None), unix(pod.started_at));
        for container in &pod.containers {
            family.add(&labels(Some(pod), Some(container)), unix(container.started_at));
        }
    }
}

fn network_family(page: &mut Page, metric: &NetworkMetric, stats: &NodeStats) {
    let mut family = page.family(metric.name, "counter", "Cumulative traffic counter of a network interface");
    let mut add = |pod: Option<&Pod>, devices: &[Device]| {
        let [_container, id, image, name, namespace, pod] = labels(pod, None);
        for device in devices {
            family.add(&[id, image, ("interface", &device.name), name, namespace, pod], (metric.value)(device));
        }
    };

    add(None, &stats.devices);
    for pod in &stats.pods {
        add(Some(pod), &pod.devices);
    }
}

/// Returns the labels of a container's cgroup, or else a pod's, or else the node's.
fn labels<'a>(pod: Option<&'a Pod>, container: Option<&'a Container>) -> [(&'static str, &'a str); 6] {
    let cgroup = container.map(|container| container.cgroup.as_str()).or(pod.map(|pod| pod.cgroup.as_str()));
    [
        ("container", container.map_or("", |container| &container.name)),
        ("id", cgroup.unwrap_or("/")),
        ("image", container.map_or("", |container| &container.image)),
        ("name", container.map_or("", |container| &container.id)),
        ("namespace", pod.map_or("", |pod| &pod.namespace)),
        ("pod", pod.map_or("", |pod| &pod.name)),
    ]
}
