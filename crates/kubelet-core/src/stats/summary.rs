//! The Summary API, `/stats/summary`. Per-container disk usage is omitted.
//!
//! See `Summary` in <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/stats/v1alpha1/types.go>.

use api_json::{Value, json};
use jiff::Timestamp;

use super::{Claim, Container, Device, NodeStats, Pod, Usage};
use crate::node::Disk;
use crate::resources::NANOS_PER_UNIT;

/// The time between two snapshots.
#[derive(Clone, Copy)]
struct Window {
    end: Timestamp,
    /// Zero if there is no earlier snapshot.
    nanos: i128,
}

impl Window {
    /// Returns the CPU usage within the window, in nanocores.
    fn cpu_rate(self, usage: &Usage, previous: Option<&Usage>) -> Option<u64> {
        if self.nanos <= 0 {
            return None;
        }

        let used = usage.cpu_nanos.checked_sub(previous?.cpu_nanos)?;
        u64::try_from(i128::from(used) * NANOS_PER_UNIT / self.nanos).ok()
    }
}

/// Returns the usage of the node and its pods. CPU rates are computed against the earlier snapshot `before`.
#[must_use]
pub fn summary(stats: &NodeStats, before: Option<&NodeStats>) -> Value {
    let nanos = before.map_or(0, |before| stats.at.duration_since(before.at).as_nanos());
    let window = Window { end: stats.at, nanos };

    let previous = |pod: &Pod| before?.pod(&pod.uid);
    let pods: Vec<Value> = stats.pods.iter().map(|pod| pod_summary(window, pod, previous(pod))).collect();

    json!({ "node": node_summary(window, stats, before), "pods": pods })
}

fn node_summary(window: Window, stats: &NodeStats, previous: Option<&NodeStats>) -> Value {
    let at = window.end;
    let mut memory = memory(at, &stats.usage);
    memory["availableBytes"] = stats.memory_bytes_available.into();

    let mut node = json!({
        "nodeName": stats.node,
        "startTime": format_time(stats.started_at),
        "cpu": cpu(window, &stats.usage, previous.map(|previous| &previous.usage)),
        "memory": memory,
        "fs": file_system(at, &stats.disk),
        "runtime": { "imageFs": file_system(at, &stats.image_disk.unwrap_or(stats.disk)) },
    });
    if let Some(network) = network(at, &stats.devices) {
        node["network"] = network;
    }
    if let Some(pids) = stats.processes {
        node["rlimit"] = json!({ "time": format_time(at), "maxpid": pids.limit, "curproc": pids.used });
    }

    node
}

fn format_time(at: Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

fn cpu(window: Window, usage: &Usage, previous: Option<&Usage>) -> Value {
    let mut cpu = json!({ "time": format_time(window.end), "usageCoreNanoSeconds": usage.cpu_nanos });
    if let Some(rate) = window.cpu_rate(usage, previous) {
        cpu["usageNanoCores"] = rate.into();
    }
    cpu
}

fn memory(at: Timestamp, usage: &Usage) -> Value {
    let (page_faults, major_page_faults) = usage.page_faults;
    json!({
        "time": format_time(at), "usageBytes": usage.memory, "workingSetBytes": usage.working_set, "rssBytes": usage.resident,
        "pageFaults": page_faults, "majorPageFaults": major_page_faults,
    })
}

fn container_summary(window: Window, container: &Container, previous: Option<&Container>) -> Value {
    json!({
        "name": container.name,
        "startTime": format_time(container.started_at),
        "cpu": cpu(window, &container.usage, previous.map(|previous| &previous.usage)),
        "memory": memory(window.end, &container.usage),
    })
}

fn pod_summary(window: Window, pod: &Pod, previous: Option<&Pod>) -> Value {
    let at = window.end;

    let mut containers = Vec::new();
    for container in &pod.containers {
        let previous = previous.and_then(|earlier| earlier.container(&container.id));
        containers.push(container_summary(window, container, previous));
    }

    let mut entry = json!({
        "podRef": { "name": pod.name, "namespace": pod.namespace, "uid": pod.uid },
        "startTime": format_time(pod.started_at),
        "containers": containers,
        "cpu": cpu(window, &pod.usage, previous.map(|previous| &previous.usage)),
        "memory": memory(at, &pod.usage),
    });
    if let Some(network) = network(at, &pod.devices) {
        entry["network"] = network;
    }
    if !pod.claims.is_empty() {
        entry["volume"] = pod.claims.iter().map(|claim| volume(at, &pod.namespace, claim)).collect();
    }

    entry
}

fn volume(at: Timestamp, namespace: &str, claim: &Claim) -> Value {
    let mut entry = file_system(at, &claim.disk);
    entry["name"] = claim.volume.as_str().into();
    entry["pvcRef"] = json!({ "name": claim.name, "namespace": namespace });
    entry
}

fn file_system(at: Timestamp, disk: &Disk) -> Value {
    let mut entry = json!({
        "time": format_time(at), "capacityBytes": disk.bytes, "availableBytes": disk.bytes_free,
        "usedBytes": disk.bytes - disk.bytes_free,
    });
    if let Some(inodes) = disk.inodes {
        entry["inodesFree"] = inodes.free.into();
        entry["inodes"] = inodes.total.into();
        entry["inodesUsed"] = inodes.used().into();
    }

    entry
}

/// Returns the network stats, with the first interface as the default one.
fn network(at: Timestamp, devices: &[Device]) -> Option<Value> {
    let interface = |device: &Device| {
        let Device { name, received, sent } = device;
        json!({
            "name": name, "rxBytes": received.bytes, "rxErrors": received.errors,
            "txBytes": sent.bytes, "txErrors": sent.errors,
        })
    };

    let mut first = interface(devices.first()?);
    first["time"] = format_time(at).into();
    first["interfaces"] = devices.iter().map(interface).collect();
    Some(first)
}
