//! Nodes with other runtimes than runc, and nodes of a cloud whose controller looks after them. Spec:
//! <https://kubernetes.io/docs/concepts/containers/runtime-class/>, <https://kubernetes.io/docs/tasks/administer-cluster/running-cloud-controller/>.
//!
//! runc's own shim, installed under another name, stands for those that want a container for the sandbox, as gVisor's and Kata's do. The
//! cloud's controller is this test.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cluster::{Kubectl, Row, Sandbox, Steps, becomes, mesh, row, with};

const PODS: &str = include_str!("runtimes/boxed.yaml");

const RUNS: &[Row] = &[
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

/// After the node's process was killed and started.
const GOES_ON: &[Row] = &[
    row("get pod boxed", &["2/2"]),
    row("exec boxed -c web -- touch /shared/end", &[]),
    becomes("get pod boxed -o jsonpath={.status.containerStatuses[1].lastState.terminated.exitCode}", &["3"]),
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

/// What a cloud-controller-manager does with a node and a Service.
const CLOUD: &[Row] = &[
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

/// A program that is `mesh` with one more shim in its search path.
fn with_shim(folder: &Path) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").context("a search path")?;
    let shim = std::env::split_paths(&path).map(|one| one.join("containerd-shim-runc-v2")).find(|one| one.exists());
    symlink(shim.context("containerd is installed")?, folder.join("containerd-shim-boxed-v1"))?;
    let program = folder.join("mesh");
    let script = format!("#!/bin/sh\nPATH={}:$PATH exec {} \"$@\"\n", folder.display(), mesh().display());
    fs::write(&program, script)?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    Ok(program)
}

fn all(kubectl: &Kubectl, rows: &[Row]) -> Result<()> {
    rows.iter().try_for_each(|row| row.run(kubectl, "default"))
}

#[test]
fn nodes_have_runtimes_and_clouds_of_others() {
    let folder = tempfile::tempdir().unwrap();
    let program = with_shim(folder.path()).unwrap();
    let sandbox = Sandbox::start_with(&program, "runtimes", 1).unwrap();
    let kubectl = sandbox.newest("node-1");
    let mut steps = Steps::new();
    steps.step("a pod runs by a shim that was installed, and one without its shim tells what to install", || {
        all(&kubectl, RUNS)
    });
    steps.step("it goes on while its node's process starts anew, now in a cloud", || {
        let config = sandbox.home("node-1").with_file_name("config.yaml");
        let address = sandbox.address("node-1")?;
        fs::write(config, format!("cloudProvider: external\nproviderId: test://1\nadvertise: [{address}]\n"))?;
        sandbox.dev("kill node-1 --only mesh")?;
        sandbox.dev("start node-1")?;
        all(&kubectl, GOES_ON)
    });
    steps.step("a new node is left to its cloud's controller, and so are load balancers", || {
        kubectl.prints("delete node node-1", "", &["deleted"])?;
        all(&kubectl, CLOUD)
    });
    steps.end();
}
