//! Tests the node resources that pods use (ports, devices, CPU), and preemption and eviction.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster::{KubectlCase, Sandbox, becomes, fails, row, with};

const PODS: &str = include_str!("machine.yaml");

const URGENT: &str = r#"
apiVersion: v1
kind: Pod
metadata: { name: hurried }
spec:
  priorityClassName: urgent
  terminationGracePeriodSeconds: 0
  containers:
    - name: c
      image: mesh.test/busybox:1
      command: [sleep, "1000"]
      resources: { limits: { example.com/dongle: 1 } }
"#;

/// Reads a container's CPU quota under cgroup v1 or v2.
const QUOTA: &str =
    "exec -n NS ported -- sh -c 'cat /sys/fs/cgroup/cpu.max || cat /sys/fs/cgroup/cpu/cpu.cfs_quota_us'";

pub(crate) const TAKEN: &[KubectlCase] = &[
    with("apply -n NS -f -", PODS, &["pod/ported created"]),
    row("wait -n NS --for=condition=Ready pod/ported pod/beside pod/patient --timeout=90s", &["condition met"]),
    becomes("exec -n NS beside -- timeout 3 wget -q -O - http://127.0.0.1:8088/", &["hello"]),
    row("exec -n NS beside -- sh -c 'timeout 3 wget -q -O - http://$HOST_IP:8088/'", &["hello"]),
    // An image volume is read-only, and its programs can run.
    row("exec -n NS beside -- ls /tools/bin/busybox /part/busybox", &["/tools/bin/busybox\n", "/part/busybox"]),
    fails("exec -n NS beside -- touch /tools/new", "", &["Read-only file system"]),
    row("exec -n NS beside -- /tools/bin/busybox echo runs", &["runs"]),
    // All devices are in use.
    with("apply -n NS -f -", URGENT, &["pod/hurried created"]),
    row("wait -n NS --for=condition=Ready pod/hurried --timeout=90s", &["condition met"]),
    row("get -n NS events", &["Preempted by pod", "2 Insufficient example.com/dongle."]),
    row("get -n NS pods", &["hurried", "!patient"]),
    row(QUOTA, &["20000"]),
    row(
        r#"patch -n NS pod ported --subresource=resize -p '{"spec":{"containers":[{"name":"c","resources":{"limits":{"cpu":"300m"}}}]}}'"#,
        &["patched"],
    ),
    becomes("get -n NS pod ported -o jsonpath={.status.containerStatuses[0].resources.limits.cpu}", &["300m"]),
    row(QUOTA, &["30000"]),
    row("get -n NS pod ported -o jsonpath={.status.containerStatuses[0].restartCount}", &["0"]),
    fails(
        r#"patch -n NS pod ported --subresource=resize -p '{"spec":{"containers":[{"name":"c","resources":{"requests":{"cpu":"1000"},"limits":{"cpu":"1000"}}}]}}'"#,
        "",
        &["node didn't have enough allocatable resources: cpu, requested: 1000000"],
    ),
    row(QUOTA, &["30000"]),
];

const GREEDY: &str = r#"
apiVersion: v1
kind: Pod
metadata: { name: greedy }
spec:
  terminationGracePeriodSeconds: 0
  containers: [{ name: c, image: "mesh.test/busybox:1", command: [sleep, "1000"] }]
---
apiVersion: v1
kind: Pod
metadata: { name: late }
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 0
  containers: [{ name: c, image: "mesh.test/busybox:1", command: [sleep, "1000"] }]
"#;

/// Eviction when the node's free memory is below its threshold.
pub(crate) const PRESSED: &[KubectlCase] = &[
    with("apply -n NS -f -", GREEDY, &["pod/greedy created"]),
    row("wait -n NS --for=condition=Ready pod/greedy --timeout=90s", &["condition met"]),
    row(
        r#"patch -n kube-system configmap kubelet-config -p '{"data":{"kubelet":"evictionHard: {memory.available: 99%}"}}'"#,
        &["patched"],
    ),
    becomes("get -n NS pod greedy -o jsonpath={.status.reason}", &["Evicted"]),
    row("describe -n NS pod greedy", &["The node was low on resource: memory. Threshold quantity: "]),
    becomes("describe node node-1", &["MemoryPressure   True", "KubeletHasInsufficientMemory"]),
    row("delete -n NS pod late", &["deleted"]),
    with("apply -n NS -f -", GREEDY, &["pod/late created"]),
    becomes("describe -n NS pod late", &["Pod was rejected: The node had condition: [MemoryPressure]."]),
];

/// Checks that container logs are where log collectors expect them.
pub(crate) fn collected(sandbox: &Sandbox) -> Result<()> {
    let logs = sandbox.names().into_iter().map(|node| sandbox.node_dir(&node).join("var-log/containers"));
    let mut names = logs.filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten().map(|one| one.path());
    let log = names.find(|path| path.to_string_lossy().contains("/whole_a_main-")).context("no container log")?;
    let text = fs::read_to_string(&log)?;
    ensure!(text.contains("started in"), "{}: {text}", log.display());
    Ok(())
}
