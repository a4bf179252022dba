//! The Summary API, `/stats/summary`. Per-container disk usage is omitted.
//!
//! See `Summary` in <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/stats/v1alpha1/types.go>.

use api_json::{Value, json};
use jiff::Timestamp;

use super::{Claim, Container, Device, NodeStats, Pod, Usage};
use crate::node::Disk;

/// Returns the usage of the node and its pods. CPU rates are computed against the earlier snapshot `before`.
#[must_use]
pub fn summary(stats: &NodeStats, before: Option<&NodeStats>) -> Value {
    let at = stats.at;
    let rate = |now: &Usage, then: Option<&Usage>| rate(now, then?, at, before?.at);
    let (disk, images) = &stats.disks;
    let mut memory = memory(at, &stats.usage);
    memory["availableBytes"] = stats.memory.1.into();
    let pods = stats.pods.iter().map(|pod| {
        let old = before.and_then(|before| before.pods.iter().find(|one| one.uid == pod.uid));
        let containers = pod.containers.iter().map(|one| {
            let old = old.and_then(|old| old.containers.iter().find(|other| other.id == one.id));
            container(at, one, rate(&one.usage, old.map(|old| &old.usage)))
        });
        self::pod(at, pod, rate(&pod.usage, old.map(|old| &old.usage)), containers.collect())
    });
    let mut node = json!({
        "nodeName": stats.node,
        "startTime": format_time(stats.started_at),
        "cpu": cpu(at, &stats.usage, rate(&stats.usage, before.map(|before| &before.usage))),
        "memory": memory,
        "fs": file_system(at, disk),
        "runtime": { "imageFs": file_system(at, images.as_ref().unwrap_or(disk)) },
    });
    let mut set = |name: &str, value: Option<Value>| value.into_iter().for_each(|value| node[name] = value.clone());
    set("network", network(at, &stats.devices));
    set(
        "rlimit",
        stats.processes.map(|(now, most)| json!({ "time": format_time(at), "maxpid": most, "curproc": now })),
    );
    json!({ "node": node, "pods": pods.collect::<Vec<_>>() })
}

fn format_time(at: Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Returns the CPU usage between two snapshots, in nanocores.
fn rate(now: &Usage, then: &Usage, at: Timestamp, before: Timestamp) -> Option<u64> {
    let passed = u128::try_from(at.duration_since(before).as_nanos()).ok().filter(|passed| *passed > 0)?;
    let used = u128::from(now.cpu_nanos.checked_sub(then.cpu_nanos)?);
    u64::try_from(used * 1_000_000_000 / passed).ok()
}

fn cpu(at: Timestamp, usage: &Usage, rate: Option<u64>) -> Value {
    let mut cpu = json!({ "time": format_time(at), "usageCoreNanoSeconds": usage.cpu_nanos });
    rate.into_iter().for_each(|rate| cpu["usageNanoCores"] = rate.into());
    cpu
}

fn memory(at: Timestamp, usage: &Usage) -> Value {
    let (all, major) = usage.page_faults;
    json!({
        "time": format_time(at), "usageBytes": usage.memory, "workingSetBytes": usage.working_set, "rssBytes": usage.resident,
        "pageFaults": all, "majorPageFaults": major,
    })
}

fn container(at: Timestamp, one: &Container, rate: Option<u64>) -> Value {
    json!({
        "name": one.name, "startTime": format_time(one.started_at),
        "cpu": cpu(at, &one.usage, rate), "memory": memory(at, &one.usage),
    })
}

fn pod(at: Timestamp, pod: &Pod, rate: Option<u64>, containers: Vec<Value>) -> Value {
    let mut entry = json!({
        "podRef": { "name": pod.name, "namespace": pod.namespace, "uid": pod.uid },
        "startTime": format_time(pod.started_at),
        "containers": containers,
        "cpu": cpu(at, &pod.usage, rate),
        "memory": memory(at, &pod.usage),
    });
    network(at, &pod.devices).into_iter().for_each(|network| entry["network"] = network.clone());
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
    if let Some((free, all)) = disk.inodes {
        entry["inodesFree"] = free.into();
        entry["inodes"] = all.into();
        entry["inodesUsed"] = all.saturating_sub(free).into();
    }
    entry
}

/// Returns the network stats, with the first interface as the default one.
fn network(at: Timestamp, devices: &[Device]) -> Option<Value> {
    let each = |device: &Device| {
        let Device { name, received, sent } = device;
        json!({
            "name": name, "rxBytes": received.bytes, "rxErrors": received.errors,
            "txBytes": sent.bytes, "txErrors": sent.errors,
        })
    };
    let mut first = each(devices.first()?);
    first["time"] = format_time(at).into();
    first["interfaces"] = devices.iter().map(each).collect();
    Some(first)
}
