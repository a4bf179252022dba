//! Converts node stats to samples for the monitoring history, with the names and labels that standard dashboards query.
//!
//! The `id` and `name` labels are omitted, so a container's series continue across restarts.

use std::collections::BTreeMap;

use super::cadvisor::{CGROUP_METRICS, CgroupMetric, NETWORK_METRICS, NetworkMetric};
use super::exposition::unix;
use super::kubelet_metrics::VOLUME_METRICS;
use super::{Container, NodeStats, Pod};
use crate::node::Disk;

/// Label pairs sorted by name, and the sample value.
pub type Sample<'a> = (Vec<(&'a str, &'a str)>, f64);

/// Values are rounded to thousandths, which stores CPU time in a third of the space.
const MILLIS: f64 = 1000.0;

/// Returns the samples to store. `others` holds more of them, with their names under `__name__`.
#[must_use]
pub fn samples<'a>(stats: &'a NodeStats, others: &'a [(BTreeMap<String, String>, f64)]) -> Vec<Sample<'a>> {
    let mut collector = Collector { stats, samples: Vec::new() };

    for metric in CGROUP_METRICS {
        collector.add_cgroups(metric);
    }
    for (pod, container) in stats.containers() {
        collector.add("container_start_time_seconds", &container_labels(pod, container), unix(container.started_at));
    }
    for metric in NETWORK_METRICS {
        collector.add_interfaces(metric);
    }
    collector.add_volumes();
    for (labels, value) in others {
        collector.add_labelled(labels, *value);
    }
    collector.add_node();

    collector.samples
}

struct Collector<'a> {
    stats: &'a NodeStats,
    samples: Vec<Sample<'a>>,
}

impl<'a> Collector<'a> {
    /// Adds a sample, with the labels that Prometheus adds when it scrapes a kubelet. Empty labels are left out.
    fn add(&mut self, name: &'a str, labels: &[(&'a str, &'a str)], value: f64) {
        let node = self.stats.node.as_str();
        let path = if name.starts_with("kubelet_") || name == "up" { "/metrics" } else { "/metrics/cadvisor" };
        let scrape_labels =
            [("__name__", name), ("instance", node), ("node", node), ("job", "kubelet"), ("metrics_path", path)];

        let mut labels = [&scrape_labels, labels].concat();
        labels.retain(|(_, text)| !text.is_empty());
        labels.sort_unstable();

        self.samples.push((labels, (value * MILLIS).round() / MILLIS));
    }

    /// Adds a sample whose name is one of its labels.
    fn add_labelled(&mut self, labels: &'a BTreeMap<String, String>, value: f64) {
        let name = labels.get("__name__").map_or("", String::as_str);
        let pairs = labels.iter().map(|(label, text)| (label.as_str(), text.as_str()));
        let other_labels: Vec<_> = pairs.filter(|(label, _)| *label != "__name__").collect();

        self.add(name, &other_labels, value);
    }

    fn add_cgroups(&mut self, metric: &CgroupMetric) {
        let CgroupMetric { name, value, .. } = *metric;
        let cpu = metric.cpu_label().unwrap_or(("cpu", ""));

        self.add(name, &[cpu, ("id", "/")], value(&self.stats.usage));
        for pod in &self.stats.pods {
            self.add(name, &[cpu, ("namespace", &pod.namespace), ("pod", &pod.name)], value(&pod.usage));
            for container in &pod.containers {
                let labels = [[cpu].as_slice(), &container_labels(pod, container)].concat();
                self.add(name, &labels, value(&container.usage));
            }
        }
    }

    fn add_interfaces(&mut self, metric: &NetworkMetric) {
        let NetworkMetric { name, value } = *metric;

        for device in &self.stats.devices {
            self.add(name, &[("id", "/"), ("interface", &device.name)], value(device) as f64);
        }
        for pod in &self.stats.pods {
            for device in &pod.devices {
                let labels = [("interface", device.name.as_str()), ("namespace", &pod.namespace), ("pod", &pod.name)];
                self.add(name, &labels, value(device) as f64);
            }
        }
    }

    fn add_volumes(&mut self) {
        for metric in VOLUME_METRICS {
            for (pod, claim) in self.stats.claims() {
                let Some(value) = (metric.value)(&claim.disk) else { continue };
                let labels = [("namespace", pod.namespace.as_str()), ("persistentvolumeclaim", &claim.name)];
                self.add(metric.name, &labels, value as f64);
            }
        }
    }

    fn add_node(&mut self) {
        let stats = self.stats;

        self.add("machine_cpu_cores", &[], stats.cpus as f64);
        self.add("machine_memory_bytes", &[], stats.memory_bytes as f64);
        self.add("node_memory_MemTotal_bytes", &[], stats.memory_bytes as f64);
        self.add("node_memory_MemAvailable_bytes", &[], stats.memory_bytes_available as f64);

        self.add("up", &[], 1.0);
        self.add("kubelet_node_name", &[], 1.0);
        self.add("kubelet_running_pods", &[], stats.pods.len() as f64);
        self.add("kubelet_running_containers", &[("container_state", "running")], stats.containers().count() as f64);

        self.add_disk("/", &stats.disk);
        if let Some(disk) = &stats.image_disk {
            self.add_disk("images", disk);
        }
    }

    fn add_disk(&mut self, mount: &'a str, disk: &Disk) {
        self.add("node_filesystem_size_bytes", &[("mountpoint", mount)], disk.bytes as f64);
        self.add("node_filesystem_avail_bytes", &[("mountpoint", mount)], disk.bytes_free as f64);
    }
}

fn container_labels<'a>(pod: &'a Pod, container: &'a Container) -> [(&'static str, &'a str); 4] {
    [("container", &container.name), ("image", &container.image), ("namespace", &pod.namespace), ("pod", &pod.name)]
}
