//! The `/metrics/resource` endpoint: the CPU and memory metrics that metrics-server scrapes.
//!
//! See the kubelet metrics in <https://kubernetes.io/docs/reference/instrumentation/metrics/>.

use super::exposition::{Page, seconds, unix};
use super::{Container, NodeStats, Pod};

const CPU_HELP: &str = "Cumulative CPU time consumed, in seconds";
const MEMORY_HELP: &str = "Memory working set, in bytes";

/// Renders the CPU and memory usage of the node, its pods and their containers.
#[must_use]
pub fn resource(stats: &NodeStats) -> String {
    let mut page = Page::at(stats.at);
    container_families(&mut page, stats);

    page.family("node_cpu_usage_seconds_total", "counter", CPU_HELP).add(&[], seconds(stats.usage.cpu_nanos));
    page.family("node_memory_working_set_bytes", "gauge", MEMORY_HELP).add(&[], stats.usage.working_set);

    pod_families(&mut page, stats);

    page.family("resource_scrape_error", "gauge", "1 if there was an error collecting metrics, 0 otherwise")
        .add(&[], 0);
    page.text()
}

fn container_families(page: &mut Page, stats: &NodeStats) {
    let mut cpu = page.family("container_cpu_usage_seconds_total", "counter", CPU_HELP);
    for (pod, container) in stats.containers() {
        cpu.add(&container_labels(pod, container), seconds(container.usage.cpu_nanos));
    }

    let mut memory = page.family("container_memory_working_set_bytes", "gauge", MEMORY_HELP);
    for (pod, container) in stats.containers() {
        memory.add(&container_labels(pod, container), container.usage.working_set);
    }

    let mut start = page.family("container_start_time_seconds", "gauge", "Start time, in seconds since the Unix epoch");
    for (pod, container) in stats.containers() {
        start.add(&container_labels(pod, container), unix(container.started_at));
    }
}

fn pod_families(page: &mut Page, stats: &NodeStats) {
    let mut cpu = page.family("pod_cpu_usage_seconds_total", "counter", CPU_HELP);
    for pod in &stats.pods {
        cpu.add(&[("namespace", &pod.namespace), ("pod", &pod.name)], seconds(pod.usage.cpu_nanos));
    }

    let mut memory = page.family("pod_memory_working_set_bytes", "gauge", MEMORY_HELP);
    for pod in &stats.pods {
        memory.add(&[("namespace", &pod.namespace), ("pod", &pod.name)], pod.usage.working_set);
    }
}

fn container_labels<'a>(pod: &'a Pod, container: &'a Container) -> [(&'a str, &'a str); 3] {
    [("container", &container.name), ("namespace", &pod.namespace), ("pod", &pod.name)]
}
