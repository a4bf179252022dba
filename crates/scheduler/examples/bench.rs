//! Measures scheduling throughput and CPU time per pod on 1,000 nodes, assuming each placement:
//! `cargo run --release -p scheduler --example bench`. `cargo xtask bench` parses the first line.

use std::sync::Arc;
use std::time::Instant;

use api_json::json;
use scheduler::{ClusterSnapshot, Node, Pod, place};

const NODES: usize = 1000;
const PODS: usize = 30_000;

/// The number of distinct apps, followed by the number of namespaces.
const APPS: usize = 1000;
const NAMESPACES: usize = 20;

fn node(index: usize) -> Node {
    let name = format!("node-{index}");
    let zone = format!("zone-{}", index % 3);
    let labels = json!({ "kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone });
    let allocatable = json!({ "cpu": "64", "memory": "256Gi", "pods": "110" });

    let object = json!({ "metadata": { "name": name, "labels": labels }, "status": { "allocatable": allocatable } });
    Node::read(&object).expect("a node")
}

fn pod(index: usize, affinity: bool) -> Pod {
    let app = format!("app-{}", index % APPS);
    let owner = json!({ "uid": app, "controller": true });
    let requests = json!({ "cpu": "100m", "memory": "128Mi" });

    let term = json!({ "weight": 10, "podAffinityTerm": {
        "labelSelector": { "matchLabels": { "app": app } }, "topologyKey": "kubernetes.io/hostname" } });
    let preferred = json!({ "preferredDuringSchedulingIgnoredDuringExecution": [term] });
    let spread = json!({ "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": { "matchLabels": { "app": app } }, "topologyKey": "topology.kubernetes.io/zone" });

    let object = json!({
        "metadata": { "name": format!("p{index}"), "namespace": format!("n{}", index % NAMESPACES),
                      "uid": index.to_string(), "labels": { "app": app }, "ownerReferences": [owner] },
        "spec": { "containers": [{ "image": "reg/app:1", "resources": { "requests": requests } }],
                  "topologySpreadConstraints": if affinity { json!([spread]) } else { json!([]) },
                  "affinity": if affinity { json!({ "podAntiAffinity": preferred }) } else { json!({}) } },
    });
    Pod::read(&object).expect("a pod")
}

fn run(affinity: bool) {
    let mut snapshot = ClusterSnapshot::default();
    for index in 0..NODES {
        snapshot.set_node(node(index));
    }
    let pods: Vec<Arc<Pod>> = (0..PODS).map(|index| Arc::new(pod(index, affinity))).collect();

    let start = Instant::now();
    let cpu = cpu_nanoseconds();
    for pod in pods {
        let placed = place(&pod, &snapshot).expect("the cluster has capacity for all pods");
        snapshot.assume(pod, &placed.node);
    }

    let rate = PODS as f64 / start.elapsed().as_secs_f64();
    let cpu = (cpu_nanoseconds() - cpu) / PODS as f64 / 1e3;
    println!(
        "{PODS} pods on {NODES} nodes, anti-affinity and spreading {affinity}: {rate:.0} pods/s, {cpu:.1} us of CPU each"
    );
}

/// Returns this thread's CPU time, or 0 if Linux does not report it.
fn cpu_nanoseconds() -> f64 {
    let schedstat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    schedstat.split(' ').next().and_then(|word| word.parse().ok()).unwrap_or(0.0)
}

fn main() {
    run(true);
    run(false);
}
