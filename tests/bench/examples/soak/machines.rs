//! Measures how quickly the cluster reacts to a dead node: the failover of the leader, and the removal of endpoints. For
//! the latter, machines are powered off in turn, and callers on the other nodes report their last failed call.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chaos_checker::RECOVERY_LIMIT;
use cluster::{BUSYBOX, Callers, Kubectl, Sandbox, Workload, eventually, pod_on, uptime};

use crate::trial::{WRITE_LIMIT, leader};

/// How long calls may fail before it counts as an outage.
const LIMIT: Duration = Duration::from_secs(60);

/// How long a machine may take to become Ready again.
const BACK: Duration = Duration::from_secs(90);

/// A server on each node behind one Service.
const SERVICE: &str = r#"{"apiVersion":"v1","kind":"Service","metadata":{"name":"server"},
"spec":{"selector":{"app":"server"},"ports":[{"port":80,"targetPort":8080}]}}"#;

/// Kills and restarts the leader. Returns the time from the kill to the next write.
pub(crate) fn failover(sandbox: &Sandbox, workload: &Workload) -> Result<Duration> {
    let node = leader(sandbox)?;
    let killed = Instant::now();
    sandbox.control_kill(&node)?;
    let gap = workload.next_write(killed, WRITE_LIMIT)?;

    sandbox.dev(&format!("start {node}"))?;
    wait_until_ready(sandbox, workload)?;
    Ok(gap)
}

/// Waits until every node is Ready.
pub(crate) fn wait_until_ready(sandbox: &Sandbox, workload: &Workload) -> Result<()> {
    let mut api = workload.api(0);
    let nodes = sandbox.names().len();

    eventually("every node is ready", RECOVERY_LIMIT, || {
        let list = api.request("GET", "/api/v1/nodes", "application/json", "")?.json();
        let items = list["items"].as_array().with_context(|| format!("not a list: {list}"))?;
        let ready = items.iter().filter(|node| is_ready(node)).count();
        ensure!(ready == nodes, "{ready} of {nodes} nodes are ready");
        Ok(())
    })
}

fn is_ready(node: &serde_json::Value) -> bool {
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

/// Powers off this many machines in turn. Returns how long calls failed each time, from each other node.
pub(crate) fn withdrawals(sandbox: &Sandbox, machines: usize) -> Result<Vec<Duration>> {
    let kubectl = sandbox.newest("node-1");
    let nodes = sandbox.names();
    kubectl.prints("create -f -", SERVICE, &["created"])?;
    nodes.iter().try_for_each(|node| serve(&kubectl, node))?;
    let address = kubectl.prints("get service server -o jsonpath={.spec.clusterIP}", "", &["10.43."])?;
    let callers = Callers::start(&kubectl, &nodes, &format!("http://{address}/"))?;
    let mut all = Vec::new();
    // Skip the first node, which serves the callers' logs.
    for (round, victim) in (1..=machines).zip(nodes[1..].iter().cycle()) {
        let gone = power_off(sandbox, &kubectl, &callers, victim)?;
        println!("{round:>4} {victim} powered off: {gone:.2?}");
        all.extend(gone);
        power_on(sandbox, &kubectl, &callers, victim)?;
    }
    kubectl.prints("delete pods --selector=app --force --grace-period=0", "", &[])?;
    kubectl.prints("delete service server", "", &[])?;
    Ok(all)
}

fn serve(kubectl: &Kubectl, node: &str) -> Result<()> {
    let server = pod_on(
        node,
        "server",
        serde_json::json!({
            "image": BUSYBOX,
            "command": ["sh", "-c", "mkdir /www; echo yes > /www/index.html; exec httpd -f -p 8080 -h /www"],
            "readinessProbe": { "httpGet": { "path": "/", "port": 8080 }, "periodSeconds": 1 },
        }),
    );
    kubectl.prints("create -f -", &server.to_string(), &["created"])?;
    kubectl.prints(&format!("wait --for=condition=Ready pod/server-{node} --timeout=90s"), "", &["met"]).map(drop)
}

fn power_off(sandbox: &Sandbox, kubectl: &Kubectl, callers: &Callers, victim: &str) -> Result<Vec<Duration>> {
    let others: Vec<String> = sandbox.names().into_iter().filter(|node| node != victim).collect();
    let died = uptime()?;
    sandbox.dev(&format!("kill {victim}"))?;
    let gone = callers.recovered(kubectl, &others, died, LIMIT)?;
    Ok(gone.into_values().map(Duration::from_secs_f64).collect())
}

/// Powers a machine on and replaces its pods. A power loss counts as a container restart, which would add backoff to
/// the next one.
fn power_on(sandbox: &Sandbox, kubectl: &Kubectl, callers: &Callers, victim: &str) -> Result<()> {
    sandbox.dev(&format!("start {victim}"))?;
    eventually("the node is Ready again", BACK, || {
        kubectl.prints(&format!("get node {victim}"), "", &[" Ready"]).map(drop)
    })?;
    kubectl.prints(&format!("delete pod server-{victim} --force --grace-period=0"), "", &[])?;
    serve(kubectl, victim)?;
    callers.recreate(kubectl, victim)
}
