//! Converts node stats to samples for the monitoring history, with the names and labels that standard dashboards query.
//!
//! The `id` and `name` labels are omitted, so a container's series continue across restarts.

use std::collections::BTreeMap;

use super::cadvisor::{CGROUP_METRICS, NETWORK_METRICS};
use super::exposition::unix;
use super::kubelet_metrics::VOLUME_METRICS;
use super::{Container, NodeStats, Pod};
use crate::node::Disk;

/// Label pairs sorted by name, and the sample value.
pub type Sample<'a> = (Vec<(&'a str, &'a str)>, f64);

/// Values are rounded to thousandths, which stores CPU time in a third of the space.
const MILLIS: f64 = 1000.0;

/// The labels that Prometheus adds when it scrapes a kubelet. Kubelet and volume metrics come from a different path
/// than cAdvisor metrics.
const JOB: (&str, &str) = ("job", "kubelet");
const PATHS: [&str; 2] = ["/metrics", "/metrics/cadvisor"];

/// Returns the samples to store. `others` holds more of them, with their names under `__name__`.
#[must_use]
pub fn samples<'a>(stats: &'a NodeStats, others: &'a [(BTreeMap<String, String>, f64)]) -> Vec<Sample<'a>> {
    let mut samples = Vec::new();
    let mut add = |name: &'a str, labels: &[(&'a str, &'a str)], value: f64| {
        let base_labels = [("__name__", name), ("instance", &stats.node), ("node", &stats.node)];
        let is_kubelet_metric = name.starts_with("kubelet_") || name == "up";
        let job = [JOB, ("metrics_path", PATHS[usize::from(!is_kubelet_metric)])];
        let mut all = [&base_labels, &job[..], labels].concat();
        all.retain(|(_, value)| !value.is_empty());
        all.sort_unstable();
        samples.push((all, (value * MILLIS).round() / MILLIS));
    };
    for (name, _, _, value) in CGROUP_METRICS {
        let cpu = if name.starts_with("container_cpu_usage") { ("cpu", "total") } else { ("cpu", "") };
        add(name, &[cpu, ("id", "/")], value(&stats.usage));
        for pod in &stats.pods {
            add(name, &[cpu, ("namespace", &pod.namespace), ("pod", &pod.name)], value(&pod.usage));
            pod.containers
                .iter()
                .for_each(|one| add(name, &[&[cpu][..], &container_labels(pod, one)].concat(), value(&one.usage)));
        }
    }
    for pod in &stats.pods {
        pod.containers
            .iter()
            .for_each(|one| add("container_start_time_seconds", &container_labels(pod, one), unix(one.started_at)));
    }
    for (name, received, value) in NETWORK_METRICS {
        let none = ("", "");
        let own = stats.devices.iter().map(|device| (none, device));
        let of_pods = stats.pods.iter().flat_map(|pod| {
            pod.devices.iter().map(move |device| ((pod.namespace.as_str(), pod.name.as_str()), device))
        });
        for ((namespace, pod), device) in own.chain(of_pods) {
            let traffic = if *received { &device.received } else { &device.sent };
            let id = if pod.is_empty() { "/" } else { "" };
            let labels = [("id", id), ("interface", &device.name), ("namespace", namespace), ("pod", pod)];
            add(name, &labels, value(traffic) as f64);
        }
    }
    for (name, _, value) in VOLUME_METRICS {
        let claims = stats.pods.iter().flat_map(|pod| pod.claims.iter().map(move |claim| (pod, claim)));
        for (pod, claim) in claims {
            let labels = [("namespace", pod.namespace.as_str()), ("persistentvolumeclaim", &claim.name)];
            value(claim).into_iter().for_each(|value| add(name, &labels, value as f64));
        }
    }
    for (labels, value) in others {
        let own = labels.iter().filter(|(label, _)| *label != "__name__").map(|(label, value)| (&**label, &**value));
        add(labels.get("__name__").map_or("", |name| name), &own.collect::<Vec<_>>(), *value);
    }
    add("machine_cpu_cores", &[], stats.cpus as f64);
    add("machine_memory_bytes", &[], stats.memory.0 as f64);
    add("node_memory_MemTotal_bytes", &[], stats.memory.0 as f64);
    add("node_memory_MemAvailable_bytes", &[], stats.memory.1 as f64);
    add("up", &[], 1.0);
    add("kubelet_node_name", &[], 1.0);
    add("kubelet_running_pods", &[], stats.pods.len() as f64);
    let containers: usize = stats.pods.iter().map(|pod| pod.containers.len()).sum();
    add("kubelet_running_containers", &[("container_state", "running")], containers as f64);
    let mut disk = |mount: &'a str, disk: &Disk| {
        add("node_filesystem_size_bytes", &[("mountpoint", mount)], disk.bytes as f64);
        add("node_filesystem_avail_bytes", &[("mountpoint", mount)], disk.bytes_free as f64);
    };
    disk("/", &stats.disks.0);
    stats.disks.1.iter().for_each(|images| disk("images", images));
    samples
}

fn container_labels<'a>(pod: &'a Pod, one: &'a Container) -> [(&'static str, &'a str); 4] {
    [("container", &one.name), ("image", &one.image), ("namespace", &pod.namespace), ("pod", &pod.name)]
}
