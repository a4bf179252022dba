//! Changes the IP addresses of running nodes, and checks that the cluster follows without restarting pods. Also checks
//! that health reports name a member that does not serve the API.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{BUSYBOX, Kubectl, Program, Sandbox, eventually, pod_on, step};
use serde_json::{Value, json};

/// How long a change may take to appear on a busy machine.
const LIMIT: Duration = Duration::from_secs(90);

/// The timeout for pod traffic. It is shorter than a tunnel's idle timeout, which would hide a dead tunnel that stays
/// in use.
const TRAFFIC_LIMIT: Duration = Duration::from_secs(30);

const INGRESS: &str = r#"{"apiVersion":"networking.k8s.io/v1","kind":"Ingress","metadata":{"name":"web"},"spec":{"rules":[{"host":
"web.test","http":{"paths":[{"path":"/","pathType":"Prefix","backend":{"service":{"name":"web","port":{"number":80}}}}]}}]}}"#;

/// Returns kubectl for the node's current address. kubectl verifies that the API certificate covers that address.
fn kubectl(sandbox: &Sandbox, node: &str) -> Result<Kubectl> {
    std::fs::write(sandbox.kubeconfig(node), sandbox.dev(&format!("kubeconfig {node}"))?)?;
    Ok(sandbox.newest(node))
}

fn start_pods(sandbox: &Sandbox) -> Result<()> {
    let kubectl = sandbox.newest("node-1");
    let command = ["sh", "-c", "mkdir /www; echo yes > /www/index.html; exec httpd -f -p 8080 -h /www"];
    for node in sandbox.names() {
        let pod = pod_on(&node, "server", json!({ "image": BUSYBOX, "command": command }));
        eventually("a pod", LIMIT, || kubectl.prints("apply -f -", &pod.to_string(), &["pod/"]))?;
    }
    kubectl.prints("create -f -", INGRESS, &["created"])?;
    eventually("ready pods", LIMIT, || {
        kubectl.prints("wait --for=condition=Ready pods --all --timeout=10s", "", &["met"])
    })
    .map(drop)
}

fn status(sandbox: &Sandbox, node: &str) -> Result<Value> {
    Ok(serde_json::from_str(&sandbox.on(node, "status -o json").run()?.prints(&[])?)?)
}

/// Checks that all objects list the nodes' current addresses and that pods on all nodes can reach each other.
fn follows(sandbox: &Sandbox) -> Result<()> {
    let nodes = sandbox.names();
    let mut addresses: Vec<String> = nodes.iter().map(|node| sandbox.address(node)).collect::<Result<_>>()?;
    addresses.sort();
    let lists = [
        r#"nodes -o jsonpath={.items[*].status.addresses[?(@.type=="InternalIP")].address}"#,
        "pods -o jsonpath={.items[*].status.hostIP}",
        "endpointslice kubernetes -o jsonpath={.endpoints[*].addresses[0]}",
        "ingress web -o jsonpath={.status.loadBalancer.ingress[*].ip}",
    ];
    for (node, list) in nodes.iter().cycle().zip(lists) {
        eventually(list, LIMIT, || {
            let printed = kubectl(sandbox, node)?.prints(&format!("get {list} --request-timeout=5s"), "", &[])?;
            let mut found: Vec<_> = printed.split_whitespace().collect();
            found.sort_unstable();
            ensure!(found == addresses, "{found:?} instead of {addresses:?}");
            Ok(())
        })?;
    }
    let kubectl = kubectl(sandbox, "node-1")?;
    for (from, to) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
        eventually(&format!("traffic from {from} to {to}"), TRAFFIC_LIMIT, || {
            let ip = kubectl.prints(&format!("get pod server-{to} -o jsonpath={{.status.podIP}}"), "", &[])?;
            kubectl.prints(&format!("exec server-{from} -- timeout 3 wget -qO- http://{ip}:8080/"), "", &["yes"])
        })?;
    }
    let restarts =
        kubectl.prints("get pods -o jsonpath={.items[*].status.containerStatuses[0].restartCount}", "", &[])?;
    ensure!(restarts.trim() == "0 0 0", "restarts: {restarts}");
    all_serve(sandbox)
}

fn all_serve(sandbox: &Sandbox) -> Result<()> {
    eventually("three members that serve the API", LIMIT, || {
        let status = status(sandbox, "node-1")?;
        ensure!(status["api"]["serving"] == 3, "{} {}", status["api"], status["problems"]);
        Ok(())
    })
}

fn nft(sandbox: &Sandbox, node: &str, rules: &str) -> Result<()> {
    let program = Program::new(Path::new("ip"), &format!("netns exec {} nft -f -", sandbox.namespace(node)));
    program.input(rules).run()?.prints(&[]).map(drop)
}

fn wait_for_readiness(kubectl: &Kubectl, node: &str, expected: &str) -> Result<()> {
    let get = format!(r#"get node {node} -o jsonpath={{.status.conditions[?(@.type=="Ready")].status}}"#);
    kubectl.becomes(&get, &[expected], LIMIT).map(drop)
}

#[test]
fn cluster_follows_address_changes() {
    let sandbox = Sandbox::start("addresses", 3).unwrap();

    step("pods run on every node", || start_pods(&sandbox).and_then(|()| follows(&sandbox)));
    step("the leader's address changes", || {
        let leader = sandbox.leader("node-1")?;
        let before = sandbox.address(&leader)?;
        sandbox.chaos(&format!("readdress {leader}"))?;
        ensure!(sandbox.address(&leader)? != before, "{leader} is still at {before}");
        follows(&sandbox)
    });
    step("the leader gets its old address back", || sandbox.chaos("heal").and_then(|_| follows(&sandbox)));
    step("all nodes' addresses change at once", || {
        // Pause the nodes so that none learns of one change before the next. Only announcements can then reconnect
        // them.
        let nodes = sandbox.names();
        nodes.iter().try_for_each(|node| sandbox.pause(node))?;
        nodes.iter().try_for_each(|node| sandbox.chaos(&format!("readdress {node}")).map(drop))?;
        nodes.iter().try_for_each(|node| sandbox.resume(node))?;
        follows(&sandbox)
    });
    step("status names a member that is reachable but does not serve the API", || {
        let reject =
            "table inet fault { chain api { type filter hook input priority raw; tcp dport 6443 reject; }\n}\n";
        nft(&sandbox, "node-2", reject)?;
        eventually("the problem is reported", LIMIT, || {
            sandbox.on("node-1", "status").run()?.prints(&["failing: node-2"])
        })?;
        sandbox.on("node-1", "check").run()?.fails_with(&["checks failed: ", "api"])?;
        sandbox.heal()?;
        all_serve(&sandbox)
    });
    step("a node that other voters reach, but that cannot use the API, is not Ready", || {
        let leader = sandbox.leader("node-1")?;
        let node = sandbox.names().into_iter().find(|node| *node != leader).context("there is no follower")?;
        let kubectl = kubectl(&sandbox, &leader)?;
        sandbox.block_relays()?;
        sandbox.chaos(&format!("partition {node} --from {leader}"))?;
        wait_for_readiness(&kubectl, &node, "Unknown")?;
        sandbox.heal()?;
        sandbox.chaos("heal")?;
        wait_for_readiness(&self::kubectl(&sandbox, &leader)?, &node, "True")
    });
    step("pods and the API work over a high-latency, low-bandwidth link", || {
        sandbox.chaos("delay node-3 --by 20ms")?;
        sandbox.chaos("bandwidth node-3 --rate 10mbit")?;
        nft(&sandbox, "node-3", "list table netdev mesh-chaos\n")?;
        follows(&sandbox)?;
        sandbox.chaos("heal")?;
        all_serve(&sandbox)
    });
}
