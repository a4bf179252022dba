//! Tests runtimes other than runc, and nodes managed by a cloud controller.
//! Spec: <https://kubernetes.io/docs/concepts/containers/runtime-class/>,
//! <https://kubernetes.io/docs/tasks/administer-cluster/running-cloud-controller/>.
//!
//! runc's shim, installed under another name, stands in for runtimes that need a sandbox container, such as gVisor and
//! Kata. The test itself acts as the cloud controller.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cluster::{Kubectl, KubectlCase, Sandbox, becomes, mesh, row, step, with};

const PODS: &str = include_str!("runtimes/boxed.yaml");

const RUNS: &[KubectlCase] = &[
    with("apply -f -", PODS, &["pod/boxed created"]),
    row("wait --for=condition=Ready pod/boxed --timeout=90s", &["condition met"]),
    row("logs boxed -c web", &["said"]),
    row("exec boxed -c beside -- wget -q -O - http://127.0.0.1/", &["served"]),
    row("exec boxed -c web -- hostname", &["boxed"]),
    row("get pod boxed -o jsonpath={.spec.overhead}", &[r#""cpu":"30m""#]),
    becomes(
        "get events",
        &["failed to get sandbox runtime: no runtime for \"nowhere\" is configured: install its shim"],
    ),
    row("get node node-1 -o jsonpath={.status.runtimeHandlers[*].name}", &["boxed", "runc"]),
];

/// Checks after the node's process was killed and restarted.
const AFTER_RESTART: &[KubectlCase] = &[
    row("get pod boxed", &["2/2"]),
    row("exec boxed -c web -- touch /shared/end", &[]),
    becomes("get pod boxed -o jsonpath={.status.containerStatuses[0].lastState.terminated.exitCode}", &["3"]),
    row("delete pod boxed lost --timeout=60s", &["\"boxed\" deleted"]),
];

const SERVICES: &str = r#"
apiVersion: v1
kind: Service
metadata: { name: theirs }
spec: { type: LoadBalancer, ports: [{ port: 80 }] }
---
apiVersion: v1
kind: Service
metadata: { name: ours }
spec: { type: LoadBalancer, loadBalancerClass: mesh.dev/load-balancer, ports: [{ port: 81 }] }
"#;

/// What a cloud-controller-manager does to a node and a Service.
const CLOUD: &[KubectlCase] = &[
    becomes(
        "get node node-1 -o jsonpath={.spec.taints[*].key}{.spec.providerID}",
        &["node.cloudprovider.kubernetes.io/uninitialized", "test://1"],
    ),
    row("get node node-1 -o jsonpath={.metadata.annotations}", &["alpha.kubernetes.io/provided-node-ip"]),
    row(
        r#"patch node node-1 --subresource=status -p '{"status":{"addresses":[{"type":"ExternalIP","address":"192.0.2.7"}]}}'"#,
        &["patched"],
    ),
    row("label node node-1 topology.kubernetes.io/zone=eu-1", &["labeled"]),
    row("taint node node-1 node.cloudprovider.kubernetes.io/uninitialized-", &["untainted"]),
    with("apply -f -", SERVICES, &["service/theirs created"]),
    row(
        r#"patch service theirs --subresource=status -p '{"status":{"loadBalancer":{"ingress":[{"ip":"192.0.2.8"}]}}}'"#,
        &["patched"],
    ),
    becomes("get service ours -o jsonpath={.status.loadBalancer}", &["ip"]),
    row("get service theirs -o jsonpath={.status.loadBalancer.ingress[*].ip}", &["192.0.2.8"]),
    becomes("get node node-1 -o wide", &["Ready", "192.0.2.7"]),
    row("get node node-1 -o jsonpath={.metadata.labels}", &[r#""topology.kubernetes.io/zone":"eu-1""#]),
];

/// Creates a `mesh` wrapper with an extra shim in its `PATH`.
fn with_shim(dir: &Path) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").context("PATH is set")?;
    let shim = std::env::split_paths(&path).map(|one| one.join("containerd-shim-runc-v2")).find(|one| one.exists());
    symlink(shim.context("containerd is not installed")?, dir.join("containerd-shim-boxed-v1"))?;
    let program = dir.join("mesh");
    let script = format!("#!/bin/sh\nPATH={}:$PATH exec {} \"$@\"\n", dir.display(), mesh().display());
    fs::write(&program, script)?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    Ok(program)
}

fn all(kubectl: &Kubectl, rows: &[KubectlCase]) -> Result<()> {
    rows.iter().try_for_each(|row| row.run(kubectl, "default"))
}

#[test]
fn supports_other_runtimes_and_cloud_controllers() {
    let dir = tempfile::tempdir().unwrap();
    let program = with_shim(dir.path()).unwrap();
    let sandbox = Sandbox::start_with(&program, "runtimes", 1).unwrap();
    let kubectl = sandbox.newest("node-1");

    step("a pod runs with an installed shim, and one without its shim reports what to install", || all(&kubectl, RUNS));
    step("the pod keeps running while its node restarts with a cloud provider", || {
        let config = sandbox.node_dir("node-1").with_file_name("config.yaml");
        let address = sandbox.address("node-1")?;
        fs::write(config, format!("cloudProvider: external\nproviderId: test://1\nadvertise: [{address}]\n"))?;
        sandbox.dev("kill node-1 --only mesh")?;
        sandbox.dev("start node-1")?;
        all(&kubectl, AFTER_RESTART)
    });
    step("a new node and load balancers are left to the cloud controller", || {
        kubectl.prints("delete node node-1", "", &["deleted"])?;
        all(&kubectl, CLOUD)
    });
}
