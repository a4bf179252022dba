//! Tests a full power loss. All machines go down at once and start in a different order, then again with one disk lost.
//! No manual step is needed besides starting them.
//!
//! A year of downtime cannot be tested here, because nodes use the host's clock. `net` tests that members tolerate it,
//! and `actors` tests the renewal of API server certificates.

use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Kubectl, NoRetryClients, Sandbox, eventually, named, row, step};
use serde_json::Value;

const WEB: &str = include_str!("heal_node/web.yaml");

/// Calls the Service by name from a pod, which also tests DNS.
const CALL: &str = r#"exec asker -- timeout 3 wget -qO- http://web.default.svc.cluster.local/"#;

/// The client pod. It is pinned to the machine that starts last.
const CLIENT_POD: &str = r#"{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "asker"}, "spec": {
    "nodeName": "node-1", "terminationGracePeriodSeconds": 1, "tolerations": [{"operator": "Exists"}],
    "containers": [{"name": "c", "image": "mesh.test/busybox:1", "command": ["sh", "-c", "exec sleep 100000"]}]}}"#;

/// The node whose disk is lost.
const WIPED: &str = "node-2";

/// The node that the test queries.
const OBSERVER: &str = "node-1";

/// The general timeout, for a busy machine.
const LIMIT: Duration = Duration::from_secs(90);

#[test]
fn cluster_recovers_from_power_loss_and_lost_disk() {
    let sandbox = Sandbox::start("restart", 3).unwrap();
    let kubectl = sandbox.newest(OBSERVER);

    let mut made = String::new();
    step("servers run behind a Service, and a pod calls them", || {
        kubectl.prints("apply -f -", WEB, &["deployment.apps/web created"])?;
        kubectl.prints("apply -f -", CLIENT_POD, &["pod/asker created"])?;
        row("rollout status deployment/web --timeout=120s", &["successfully rolled out"]).run(&kubectl, "")?;
        made = kubectl.prints("create configmap acknowledged -o jsonpath={.metadata.uid}", "", &["-"])?;
        serves(&kubectl)
    });
    step("all machines lose power and start in a different order", || {
        off(&sandbox)?;
        ["node-3", "node-2", "node-1"].iter().try_for_each(|node| sandbox.dev(&format!("start {node}")).map(drop))
    });
    step("acknowledged writes survive; pods, the Service and DNS work again", || {
        back(&sandbox, &kubectl, &["node-1", "node-2", "node-3"], &made)?;
        kubectl.becomes("get deployment web", &["3/3"], LIMIT).map(drop)
    });
    step("all machines lose power again and one loses its disk; the other two continue", || {
        off(&sandbox)?;
        std::fs::remove_dir_all(sandbox.node_dir(WIPED).join("data"))?;
        ["node-1", "node-3"].iter().try_for_each(|node| sandbox.dev(&format!("start {node}")).map(drop))?;
        back(&sandbox, &kubectl, &["node-1", "node-3"], &made)
    });
    step("after its old member is removed, the third rejoins with an empty disk and votes", || {
        sandbox.on(OBSERVER, &format!("remove {WIPED}")).run()?.prints(&[WIPED])?;
        sandbox.dev("up --nodes 3")?;
        eventually("three voters", LIMIT, || {
            let voters = named(&cluster_status(&sandbox)?, "voter");
            ensure!(voters == sandbox.names(), "voters are {voters:?}");
            kubectl.prints("get nodes", "", &[WIPED, "!NotReady"]).map(drop)
        })
    });
}

/// Powers off all machines.
fn off(sandbox: &Sandbox) -> Result<()> {
    sandbox.names().iter().try_for_each(|node| sandbox.dev(&format!("kill {node}")).map(drop))
}

/// Waits until these nodes are ready and the data and Service are back.
fn back(sandbox: &Sandbox, kubectl: &Kubectl, nodes: &[&str], made: &str) -> Result<()> {
    for node in nodes {
        kubectl.becomes(&format!("get node {node}"), &[" Ready"], LIMIT)?;
        sandbox.on(node, "status --wait 60").run()?.prints(&[])?;
    }
    kubectl.prints("get configmap acknowledged -o jsonpath={.metadata.uid}", "", &[made])?;
    serves(kubectl)
}

fn serves(kubectl: &Kubectl) -> Result<()> {
    eventually("the Service responds", LIMIT, || kubectl.prints(CALL, "", &["web-"]).map(drop))
}

fn cluster_status(sandbox: &Sandbox) -> Result<Value> {
    Ok(serde_json::from_str(&sandbox.on(OBSERVER, "status -o json").run()?.prints(&[])?)?)
}

/// No other node can serve for the only voter, so its clients must wait.
#[test]
fn clients_wait_while_single_node_restarts() {
    let sandbox = Sandbox::start("alone", 1).unwrap();

    step("no request fails", || {
        let clients = NoRetryClients::start(&sandbox.newest(OBSERVER), &sandbox.access(OBSERVER)?)?;
        let restarted = sandbox.stop(OBSERVER, LIMIT).and_then(|()| sandbox.dev(&format!("start {OBSERVER}")));
        let clients_result = clients.finish();
        restarted.and(clients_result)
    });
    step("after a permanent stop, the port is closed", || {
        let server = sandbox.access(OBSERVER)?.server;
        ensure!(TcpStream::connect(server).is_ok(), "the node is still up");
        sandbox.on(OBSERVER, "down").run()?.prints(&["down"])?;
        ensure!(TcpStream::connect(server).is_err(), "the node is down but its port is open");
        Ok(())
    });
}
