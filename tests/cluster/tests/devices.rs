//! Tests dynamic resource allocation with a driver that has a standard manifest.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/>.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Kubectl, KubectlCase, Sandbox, becomes, device_driver, eventually, row, step, with};
use testkit::image::Image;

mod taint_rules;

const DRIVER: &str = include_str!("devices/driver.yaml");

const PODS: &str = include_str!("devices/pods.yaml");

const LATE: &str = include_str!("devices/late.yaml");

const LIMIT: Duration = Duration::from_secs(60);

const REGISTERED: &[KubectlCase] = &[
    with("apply -f -", DRIVER, &["deviceclass.resource.k8s.io/gpu.example.com created"]),
    row("rollout status -n kube-system ds/dra-driver --timeout=60s", &["successfully rolled out"]),
    becomes("get resourceslices", &["node-1", "node-2", "gpu.example.com"]),
];

const CLAIMS: &[KubectlCase] = &[
    with("apply -f -", PODS, &["pod/own created", "pod/shares-2 created"]),
    row("wait --for=condition=Ready pod/own pod/shares-1 pod/shares-2 --timeout=60s", &["own condition met"]),
    row("exec own -c c -- sh -c 'env; ls /dev'", &["GPU_DEVICE_", "DRA_NODE=node-1", "gpu-"]),
    row("exec own -c without -- sh -c 'env; ls /dev'", &["!GPU_DEVICE_", "!gpu-"]),
    // Both pods share one device, so they run on its node.
    row("get pods shares-1 shares-2 -o custom-columns=N:.spec.nodeName", &["!node-2"]),
    row("exec shares-2 -- env", &["GPU_DEVICE_", "DRA_NODE=node-1"]),
    row("get resourceclaim shared", &["allocated,reserved"]),
    row("get resourceclaim shared -o jsonpath={.status.allocation.devices.results[*].request}", &["gpu/one"]),
];

const WAITS: &[KubectlCase] = &[
    with("apply -f -", LATE, &["pod/late created"]),
    becomes(
        "get events --field-selector involvedObject.name=late",
        &["FailedScheduling", "cannot allocate all claims"],
    ),
    row("delete pod own --timeout=60s", &["deleted"]),
    becomes("get pod late", &["ErrImageNeverPull"]),
];

const GONE: &[KubectlCase] = &[
    row("wait --for=condition=Ready pod/late --timeout=60s", &["met"]),
    row("exec late -- env", &["GPU_DEVICE_"]),
    row("delete pod late shares-1 shares-2 --timeout=60s", &["deleted"]),
    becomes("get resourceclaim", &["shared", "pending", "!late-"]),
    row("delete resourceclaim shared --timeout=60s", &["deleted"]),
];

fn all(rows: &[KubectlCase], kubectl: &Kubectl) -> Result<()> {
    rows.iter().try_for_each(|row| row.run(kubectl, ""))
}

/// Counts the calls of one kind that the first node's driver received for a pod's claim.
fn driver_calls(sandbox: &Sandbox, what: &str, pod: &str) -> usize {
    let journal = sandbox.node_dir("node-1").join("kubelet/plugins/gpu.example.com/journal");
    let start = format!("{what} default/{pod}");
    fs::read_to_string(journal).unwrap_or_default().lines().filter(|line| line.starts_with(&start)).count()
}

#[test]
fn pods_get_claimed_devices() {
    let program = device_driver().unwrap();
    let sandbox = Sandbox::start("devices", 2).unwrap();
    sandbox.import("driver", Image::program("mesh.test/dra-driver:1", &program).unwrap()).unwrap();
    let kubectl = sandbox.newest("node-1");

    step("a driver registers with its own manifest", || all(REGISTERED, &kubectl));
    step("pods get exclusive or shared devices", || all(CLAIMS, &kubectl));
    step("a pod waits until a device is free", || all(WAITS, &kubectl));
    step("a killed node process neither repeats nor forgets driver calls", || {
        eventually("the driver is called", LIMIT, || {
            ensure!(driver_calls(&sandbox, "prepare", "late") > 0, "nothing is prepared for the pod");
            Ok(())
        })?;
        sandbox.dev("kill node-1 --only mesh")?;
        sandbox.dev("start node-1")?;
        eventually("the node imports an image", LIMIT, || sandbox.import("late", Image::busybox("mesh.test/late:1")?))?;
        all(GONE, &kubectl)?;
        let counts = ["prepare", "unprepare"]
            .map(|what| [driver_calls(&sandbox, what, "late"), driver_calls(&sandbox, what, "shared")]);
        ensure!(counts == [[1, 1], [1, 1]], "expected exactly one call of each kind: {counts:?}");
        Ok(())
    });
}
