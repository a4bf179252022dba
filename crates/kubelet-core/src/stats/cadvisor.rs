//! The `/metrics/cadvisor` endpoint: cgroup metrics under cAdvisor's names.
//!
//! See <https://github.com/google/cadvisor/blob/master/docs/storage/prometheus.md>. Disk, socket and container limit
//! metrics are omitted; limits are available from the API.

use super::exposition::{Page, seconds, unix};
use super::{Container, Device, NodeStats, Pod, Traffic, Usage};

/// A cgroup metric family: name, type, help text and value getter.
pub(super) type CgroupMetric = (&'static str, &'static str, &'static str, fn(&Usage) -> f64);

pub(super) const CGROUP_METRICS: &[CgroupMetric] = &[
    ("container_cpu_usage_seconds_total", "counter", "Cumulative CPU time consumed, in seconds", |one| {
        seconds(one.cpu_nanos)
    }),
    ("container_cpu_cfs_periods_total", "counter", "Number of elapsed CFS enforcement periods", |one| {
        one.periods as f64
    }),
    ("container_cpu_cfs_throttled_periods_total", "counter", "Number of throttled CFS periods", |one| {
        one.throttled as f64
    }),
    ("container_cpu_cfs_throttled_seconds_total", "counter", "Total time throttled, in seconds", |one| {
        seconds(one.throttled_nanos)
    }),
    ("container_memory_usage_bytes", "gauge", "Memory usage, in bytes", |one| one.memory as f64),
    ("container_memory_working_set_bytes", "gauge", "Memory working set, in bytes", |one| one.working_set as f64),
    ("container_memory_rss", "gauge", "Anonymous memory (RSS), in bytes", |one| one.resident as f64),
    ("container_memory_cache", "gauge", "Page cache memory, in bytes", |one| (one.memory - one.resident).max(0) as f64),
    ("container_oom_events_total", "counter", "Number of processes killed for lack of memory", |one| {
        one.oom_kills as f64
    }),
];

/// A network metric family: name, whether it counts received traffic, and value getter.
pub(super) type NetworkMetric = (&'static str, bool, fn(&Traffic) -> u64);

pub(super) const NETWORK_METRICS: &[NetworkMetric] = &[
    ("container_network_receive_bytes_total", true, |one| one.bytes),
    ("container_network_receive_packets_total", true, |one| one.packets),
    ("container_network_receive_errors_total", true, |one| one.errors),
    ("container_network_receive_packets_dropped_total", true, |one| one.dropped),
    ("container_network_transmit_bytes_total", false, |one| one.bytes),
    ("container_network_transmit_packets_total", false, |one| one.packets),
    ("container_network_transmit_errors_total", false, |one| one.errors),
    ("container_network_transmit_packets_dropped_total", false, |one| one.dropped),
];

/// Renders the metrics of the node, pod and container cgroups.
#[must_use]
pub fn cadvisor(stats: &NodeStats) -> String {
    let mut page = Page::at(stats.at);
    for (name, kind, help, value) in CGROUP_METRICS {
        let mut family = page.family(name, kind, help);
        // Queries use this label to select the sum over all CPUs.
        let total = name.starts_with("container_cpu_usage").then_some(("cpu", "total"));
        let mut add = |labels: &[(&str, &str)], usage: &Usage| {
            let labels: Vec<(&str, &str)> = total.into_iter().chain(labels.iter().copied()).collect();
            family.add(&labels, value(usage));
        };
        add(&labels(None, None), &stats.usage);
        for pod in &stats.pods {
            add(&labels(Some(pod), None), &pod.usage);
            pod.containers.iter().for_each(|one| add(&labels(Some(pod), Some(one)), &one.usage));
        }
    }
    let mut started =
        page.family("container_start_time_seconds", "gauge", "Start time, in seconds since the Unix epoch");
    started.add(&labels(None, None), unix(stats.started_at));
    for pod in &stats.pods {
        started.add(&labels(Some(pod), None), unix(pod.started_at));
        pod.containers.iter().for_each(|one| started.add(&labels(Some(pod), Some(one)), unix(one.started_at)));
    }
    network(&mut page, stats);
    page.family("machine_cpu_cores", "gauge", "CPUs").add(&[], stats.cpus);
    page.family("machine_memory_bytes", "gauge", "Total memory of the machine, in bytes").add(&[], stats.memory.0);
    page.text()
}

fn network(page: &mut Page, stats: &NodeStats) {
    for (name, received, value) in NETWORK_METRICS {
        let mut family = page.family(name, "counter", "Cumulative traffic counter of a network interface");
        let mut add = |pod: Option<&Pod>, device: &Device| {
            let [_, id, image, named, namespace, of] = labels(pod, None);
            let traffic = if *received { &device.received } else { &device.sent };
            family.add(&[id, image, ("interface", &device.name), named, namespace, of], value(traffic));
        };
        stats.devices.iter().for_each(|device| add(None, device));
        stats.pods.iter().for_each(|pod| pod.devices.iter().for_each(|device| add(Some(pod), device)));
    }
}

fn labels<'a>(pod: Option<&'a Pod>, container: Option<&'a Container>) -> [(&'static str, &'a str); 6] {
    let group = container.map(|one| one.cgroup.as_str()).or(pod.map(|pod| pod.cgroup.as_str()));
    [
        ("container", container.map_or("", |one| &one.name)),
        ("id", group.unwrap_or("/")),
        ("image", container.map_or("", |one| &one.image)),
        ("name", container.map_or("", |one| &one.id)),
        ("namespace", pod.map_or("", |pod| &pod.namespace)),
        ("pod", pod.map_or("", |pod| &pod.name)),
    ]
}
