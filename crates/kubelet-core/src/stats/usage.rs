//! The `/stats/usage` endpoint: CPU rate and memory working set in the shape of `metrics.k8s.io`. API servers query it
//! on each node.
//!
//! See `NodeMetrics` and `PodMetrics` in
//! <https://github.com/kubernetes/metrics/blob/master/pkg/apis/metrics/v1beta1/types.go>.

use api::meta;
use api::quantity::{Format, Quantity};
use api_json::{Value, json};
use jiff::Timestamp;

use super::{Container, NodeStats, Pod, Usage};

/// Shortest window that gives a meaningful rate, in nanoseconds.
const WINDOW_MIN: i128 = 900_000_000;

/// Time units, in nanoseconds.
const SECOND: i128 = 1_000_000_000;
const MILLISECOND: i128 = 1_000_000;

/// Returns the usage of the node and its pods since the snapshot `before`. A pod is omitted if any of its containers
/// has no rate yet.
#[must_use]
pub fn usage(now: &NodeStats, before: &NodeStats) -> Value {
    let nanos = since(now.at, before.at);
    let node =
        rate(&now.usage, before.usage.cpu_nanos, nanos).map(|usage| metrics_object(now.at, nanos, "usage", usage));
    let pods: Vec<Value> = now.pods.iter().filter_map(|pod| pod_metrics(pod, now.at, before)).collect();

    json!({ "node": node, "pods": pods })
}

/// Returns a pod's PodMetrics for the time since the sample `before`, or `None` if any container's usage is unknown.
fn pod_metrics(pod: &Pod, at: Timestamp, before: &NodeStats) -> Option<Value> {
    let previous_pod = before.pod(&pod.uid);

    let mut window = 0;
    let mut containers = Vec::new();
    for container in &pod.containers {
        let previous = previous_pod.and_then(|earlier| earlier.container(&container.id));
        let (usage, nanos) = container_usage(container, previous, at, before.at)?;
        window = window.max(nanos);
        containers.push(json!({ "name": container.name, "usage": usage }));
    }

    let mut metrics = metrics_object(at, window, "containers", containers.into());
    metrics["metadata"] = json!({ "name": pod.name, "namespace": pod.namespace });
    Some(metrics)
}

/// Returns a container's usage and its window. A container that is missing from the earlier snapshot is measured from
/// its start.
fn container_usage(
    container: &Container,
    previous: Option<&Container>,
    at: Timestamp,
    before: Timestamp,
) -> Option<(Value, i128)> {
    // An empty working set means that the container has exited.
    if container.usage.working_set <= 0 {
        return None;
    }

    let window = since(at, if previous.is_some() { before } else { container.started_at });
    let previous_cpu_nanos = previous.map_or(0, |previous| previous.usage.cpu_nanos);
    Some((rate(&container.usage, previous_cpu_nanos, window)?, window))
}

fn since(at: Timestamp, then: Timestamp) -> i128 {
    at.duration_since(then).as_nanos()
}

/// Returns the average CPU usage over `window` nanoseconds, and the current memory usage. Returns `None` if the window
/// is too short or the CPU counter went backwards.
fn rate(usage: &Usage, previous_cpu_nanos: u64, window: i128) -> Option<Value> {
    if window < WINDOW_MIN {
        return None;
    }

    let used = usage.cpu_nanos.checked_sub(previous_cpu_nanos)?;
    // A quantity counts in billionths of its unit, and `SECOND` serves as that factor.
    let cpu = Quantity::from_nanos(i128::from(used) * SECOND / window, Format::DecimalSi);
    let memory = Quantity::from_nanos(i128::from(usage.working_set) * SECOND, Format::BinarySi);
    Some(json!({ "cpu": cpu.to_string(), "memory": memory.to_string() }))
}

fn metrics_object(at: Timestamp, window: i128, field: &str, value: Value) -> Value {
    json!({ "timestamp": meta::time(at), "window": duration(window), field: value })
}

/// Formats a duration like Go, with millisecond precision.
fn duration(nanos: i128) -> String {
    let millis = u64::try_from(nanos / MILLISECOND).unwrap_or_default();
    go_compat::duration::format(std::time::Duration::from_millis(millis))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_windows_like_go() {
        let cases = [(10_000_000_000, "10s"), (1_062_900_000, "1.062s"), (75_500_000_000, "1m15.5s"), (0, "0s")];
        cases.into_iter().for_each(|(nanos, expect)| assert_eq!(duration(nanos), expect));
    }
}
