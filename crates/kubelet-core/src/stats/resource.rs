//! The `/metrics/resource` endpoint: the CPU and memory metrics that metrics-server scrapes.
//!
//! See the kubelet metrics in <https://kubernetes.io/docs/reference/instrumentation/metrics/>.

use super::exposition::{Page, seconds, unix};
use super::{NodeStats, Usage};

/// Renders the CPU and memory usage of the node, its pods and their containers.
#[must_use]
pub fn resource(stats: &NodeStats) -> String {
    let mut page = Page::at(stats.at);
    let containers = || stats.pods.iter().flat_map(|pod| pod.containers.iter().map(move |one| (pod, one)));
    let help = "Cumulative CPU time consumed, in seconds";
    let mut of_containers = page.family("container_cpu_usage_seconds_total", "counter", help);
    for (pod, one) in containers() {
        of_containers.add(&container_labels(&one.name, &pod.namespace, &pod.name), seconds(one.usage.cpu_nanos));
    }
    let mut of_containers = page.family("container_memory_working_set_bytes", "gauge", "Memory working set, in bytes");
    for (pod, one) in containers() {
        of_containers.add(&container_labels(&one.name, &pod.namespace, &pod.name), one.usage.working_set);
    }
    let mut of_containers =
        page.family("container_start_time_seconds", "gauge", "Start time, in seconds since the Unix epoch");
    for (pod, one) in containers() {
        of_containers.add(&container_labels(&one.name, &pod.namespace, &pod.name), unix(one.started_at));
    }
    page.family("node_cpu_usage_seconds_total", "counter", help).add(&[], seconds(stats.usage.cpu_nanos));
    let mut of_node = page.family("node_memory_working_set_bytes", "gauge", "Memory working set, in bytes");
    of_node.add(&[], stats.usage.working_set);
    let mut pods = |name, kind, help, value: fn(&Usage) -> f64| {
        let mut of_pods = page.family(name, kind, help);
        for pod in &stats.pods {
            of_pods.add(&[("namespace", &pod.namespace), ("pod", &pod.name)], value(&pod.usage));
        }
    };
    pods("pod_cpu_usage_seconds_total", "counter", help, |usage| seconds(usage.cpu_nanos));
    pods("pod_memory_working_set_bytes", "gauge", "Memory working set, in bytes", |usage| usage.working_set as f64);
    page.family("resource_scrape_error", "gauge", "1 if there was an error collecting metrics, 0 otherwise")
        .add(&[], 0);
    page.text()
}

fn container_labels<'a>(container: &'a str, namespace: &'a str, pod: &'a str) -> [(&'a str, &'a str); 3] {
    [("container", container), ("namespace", namespace), ("pod", pod)]
}
