//! Tests of the stats endpoints for a node with one pod.

use super::*;
use crate::node::Inodes;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// Returns the stats of a node with one pod that has used `cpu_nanos` of CPU time.
fn node_stats(second: i64, cpu_nanos: u64) -> NodeStats {
    let usage = Usage { cpu_nanos, memory: 4096, working_set: 3000, resident: 2048, ..Usage::default() };
    let disk = Disk { bytes: 100, bytes_free: 60, inodes: Some(Inodes { free: 7, total: 10 }) };
    let container = Container {
        name: "c".into(),
        id: "1".into(),
        image: "a/\"b\"".into(),
        cgroup: "/mesh/1".into(),
        started_at: at(5),
        usage,
    };
    let received = Traffic { bytes: 9, packets: 1, ..Traffic::default() };
    let device = Device { name: "eth0".into(), received, ..Device::default() };
    let pod = Pod {
        namespace: "n".into(),
        name: "p".into(),
        uid: "u".into(),
        cgroup: "/mesh".into(),
        started_at: at(4),
        usage,
        devices: vec![device],
        containers: vec![container],
        claims: vec![Claim { volume: "data".into(), name: "data-p".into(), disk }],
    };
    NodeStats {
        counters: LifecycleCounters::default(),
        at: at(second),
        node: "node".into(),
        started_at: at(1),
        usage,
        cpus: 2,
        memory_bytes: 8192,
        memory_bytes_available: 4096,
        processes: Some(Pids { used: 3, limit: 100 }),
        devices: Vec::new(),
        disk,
        image_disk: None,
        pods: vec![pod],
    }
}

fn check(page: &str, rows: &[&str]) {
    for row in rows {
        assert!(page.lines().any(|line| line == *row), "{row}\n{page}");
    }
}

#[test]
fn endpoints_use_standard_names() {
    let node_stats = node_stats(10, 2_500_000_000);
    check(
        &resource(&node_stats),
        &[
            "# TYPE container_cpu_usage_seconds_total counter",
            "container_cpu_usage_seconds_total{container=\"c\",namespace=\"n\",pod=\"p\"} 2.5 10000",
            "container_memory_working_set_bytes{container=\"c\",namespace=\"n\",pod=\"p\"} 3000 10000",
            "container_start_time_seconds{container=\"c\",namespace=\"n\",pod=\"p\"} 5 10000",
            "node_cpu_usage_seconds_total 2.5 10000",
            "node_memory_working_set_bytes 3000 10000",
            "pod_memory_working_set_bytes{namespace=\"n\",pod=\"p\"} 3000 10000",
        ],
    );
    let container = "container=\"c\",id=\"/mesh/1\",image=\"a/\\\"b\\\"\",name=\"1\",namespace=\"n\",pod=\"p\"";
    check(
        &cadvisor(&node_stats),
        &[
            &format!("container_cpu_usage_seconds_total{{cpu=\"total\",{container}}} 2.5 10000"),
            &format!("container_memory_rss{{{container}}} 2048 10000"),
            "container_network_receive_bytes_total{id=\"/mesh\",image=\"\",interface=\"eth0\",name=\"\",namespace=\"n\",pod=\"p\"} 9 10000",
            "machine_cpu_cores 2 10000",
        ],
    );
    check(
        &kubelet_metrics(&node_stats),
        &[
            "kubelet_running_pods 1",
            "kubelet_volume_stats_available_bytes{namespace=\"n\",persistentvolumeclaim=\"data-p\"} 60",
            "kubelet_volume_stats_inodes_used{namespace=\"n\",persistentvolumeclaim=\"data-p\"} 3",
        ],
    );
}

#[test]
fn cpu_rate_needs_two_snapshots() {
    let before = node_stats(10, 1_000_000_000);
    let now = node_stats(20, 6_000_000_000);
    let first = summary(&before, None);
    assert_eq!(first["node"]["cpu"].get("usageNanoCores"), None);
    let report = summary(&now, Some(&before));
    let container = &report["pods"][0]["containers"][0];
    for cpu in [&report["node"]["cpu"], &report["pods"][0]["cpu"], &container["cpu"]] {
        assert_eq!((&cpu["usageNanoCores"], &cpu["time"]), (&500_000_000.into(), &"1970-01-01T00:00:20Z".into()));
    }
    assert_eq!(container["memory"]["workingSetBytes"], 3000);
    assert_eq!(report["pods"][0]["volume"][0]["pvcRef"]["name"], "data-p");
    assert_eq!(report["pods"][0]["network"]["rxBytes"], 9);
    assert_eq!(report["node"]["rlimit"]["curproc"], 3);
    // A restarted container has no rate yet.
    assert_eq!(summary(&before, Some(&now))["node"]["cpu"].get("usageNanoCores"), None);
}

#[test]
fn reports_pod_usage_for_metrics_api() {
    let before = node_stats(10, 1_000_000_000);
    let mut now = node_stats(20, 6_000_000_000);
    let report = usage(&now, &before);
    let same = |value: &api_json::Value| {
        assert_eq!((&value["timestamp"], &value["window"]), (&"1970-01-01T00:00:20Z".into(), &"10s".into()));
    };
    same(&report["node"]);
    same(&report["pods"][0]);
    assert_eq!(report["node"]["usage"], api_json::json!({ "cpu": "500m", "memory": "3000" }));
    assert_eq!(report["pods"][0]["containers"][0]["usage"]["cpu"], "500m");
    assert_eq!(report["pods"][0]["metadata"]["namespace"], "n");
    // A container that started after the earlier snapshot is measured from its start.
    let container = &mut now.pods[0].containers[0];
    (container.id, container.started_at) = ("2".into(), at(18));
    let report = usage(&now, &before);
    assert_eq!(
        (&report["pods"][0]["window"], &report["pods"][0]["containers"][0]["usage"]["cpu"]),
        (&"2s".into(), &"3".into())
    );
    // There is no rate for a container that just started, or for a node with a single snapshot.
    now.pods[0].containers[0].started_at = at(20);
    assert_eq!(usage(&now, &before)["pods"], api_json::json!([]));
    assert_eq!(usage(&now, &now)["node"], api_json::Value::Null);
}

#[test]
fn samples_have_dashboard_labels() {
    let node_stats = node_stats(10, 2_500_400_000);
    let others = [([("__name__".into(), "node_pressure_cpu_waiting_seconds_total".into())].into(), 1.5)];
    let all_samples = samples(&node_stats, &others);
    let value = |selector: &[(&str, &str)]| {
        let has = |labels: &[(&str, &str)]| selector.iter().all(|label| labels.contains(label));
        let found: Vec<f64> = all_samples.iter().filter(|(labels, _)| has(labels)).map(|(_, value)| *value).collect();
        assert_eq!(found.len(), 1, "{selector:?}");
        found[0]
    };
    let cpu = ("__name__", "container_cpu_usage_seconds_total");
    let of = [
        cpu,
        ("namespace", "n"),
        ("pod", "p"),
        ("container", "c"),
        ("node", "node"),
        ("job", "kubelet"),
        ("cpu", "total"),
    ];
    assert_eq!(value(&of), 2.5);
    assert_eq!(value(&[cpu, ("id", "/")]), 2.5);
    assert_eq!(
        value(&[("__name__", "container_network_receive_bytes_total"), ("interface", "eth0"), ("pod", "p")]),
        9.0
    );
    assert_eq!(value(&[("__name__", "kubelet_volume_stats_used_bytes"), ("persistentvolumeclaim", "data-p")]), 40.0);
    assert_eq!(value(&[("__name__", "node_pressure_cpu_waiting_seconds_total")]), 1.5);
    assert!(all_samples.iter().all(|(labels, _)| labels.is_sorted()));
}

#[test]
fn shared_claim_has_one_series_in_each_namespace() {
    let mut stats = node_stats(10, 0);
    stats.pods.push(Pod { name: "q".into(), ..stats.pods[0].clone() });
    stats.pods.push(Pod { namespace: "other".into(), ..stats.pods[0].clone() });

    assert_eq!(kubelet_metrics(&stats).matches("kubelet_volume_stats_used_bytes{").count(), 2);
}
