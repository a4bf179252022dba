//! Upgrades nodes one at a time under load. No pod may be replaced, no call from a pod or API client may fail, and the
//! feature level rises after the last node.

mod pod_volumes;
mod previous_release;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::{
    Api, Callers, Kubectl, Load, NoRetryClients, Sandbox, copy_with_other_build_id, eventually, mesh, row, step, uptime,
};
use serde_json::Value;

const WEB: &str = include_str!("heal_node/web.yaml");

/// How long a node may take to stop, start and become ready on a busy machine.
const NODE_LIMIT: Duration = Duration::from_secs(60);

/// The timeout for one call. Packets between nodes are briefly delayed while the data plane is replaced, and a
/// connection attempt in that window is retransmitted after 1 s (RFC 6298 §2).
const CALL_SECONDS: u32 = 3;

/// How many nodes a client tries when its connection fails.
const TRIES: usize = 6;

/// Starts with a copy of the binary under test that has another data plane build ID, so that both processes of each node
/// are replaced.
#[test]
fn rolling_upgrade_drops_no_calls_and_keeps_pods() {
    let dir = tempfile::tempdir().unwrap();
    let other_build = dir.path().join("mesh");
    copy_with_other_build_id(&other_build).unwrap();

    let sandbox = Sandbox::start_with(&other_build, "upgrade", 3).unwrap();
    let callers = step("servers and callers run on every node", || start_callers(&sandbox));
    roll_under_load(&sandbox, &callers, mesh());
}

fn start_callers(sandbox: &Sandbox) -> Result<Callers> {
    let kubectl = sandbox.newest("node-1");
    kubectl.prints("apply -f -", WEB, &["deployment.apps/web created"])?;
    row("rollout status deployment/web --timeout=120s", &["successfully rolled out"]).run(&kubectl, "")?;

    Callers::start_with(&kubectl, &sandbox.names(), "http://web.default.svc.cluster.local/", CALL_SECONDS)
}

/// Restarts each node with `binary`, and checks that no pod or client noticed.
fn roll_under_load(sandbox: &Sandbox, callers: &Callers, binary: &Path) {
    let kubectl = sandbox.newest("node-1");
    let before = step("the pods are listed", || pods(&kubectl));
    let workload = step("API clients start", || sandbox.start_workload(Load::default()));
    let began = uptime().unwrap_or_default();

    let stop = AtomicBool::new(false);
    let mut api = workload.api(0);
    let reads = step("the nodes are restarted one at a time", || {
        std::thread::scope(|scope| {
            let client = scope.spawn(|| read_until(&mut api, &stop));
            let rolled = roll(sandbox, binary);
            stop.store(true, Ordering::Relaxed);

            rolled.map(|()| client.join().expect("the client panicked"))
        })
    });

    step("the feature level is the newest, because all nodes support it", || {
        sandbox.names().iter().try_for_each(|node| is_newest(sandbox, node))
    });
    step("no request of an API client failed", || {
        println!("    {} requests", reads?);
        Ok(())
    });
    step("no call between pods failed", || none_failed(callers, &kubectl, &sandbox.names(), began));
    step("no pod was replaced or restarted", || {
        let after = pods(&kubectl)?;
        ensure!(before == after, "before {before:?}, after {after:?}");
        Ok(())
    });
    step("no write is lost or applied twice, reads are linearizable, watches complete", || {
        println!("    {}", workload.finish()?);
        Ok(())
    });
}

fn roll(sandbox: &Sandbox, binary: &Path) -> Result<()> {
    let level = levels(sandbox, "node-1")?.0;

    for node in sandbox.names() {
        ensure!(levels(sandbox, &node)?.0 == level, "the feature level changed before {node} supported it");
        let earlier_takeovers = takeovers(sandbox, &node)?;

        let clients = NoRetryClients::start(&sandbox.newest(&node), &sandbox.access(&node)?)?;
        let upgraded = upgrade(sandbox, &node, binary);
        upgraded.and(clients.finish()).with_context(|| node.clone())?;

        eventually("the data plane is replaced", NODE_LIMIT, || {
            ensure!(takeovers(sandbox, &node)? > earlier_takeovers, "{node} still has the old one");
            Ok(())
        })?;
    }

    Ok(())
}

fn is_newest(sandbox: &Sandbox, node: &str) -> Result<()> {
    eventually("the feature level", NODE_LIMIT, || {
        let (level, newest) = levels(sandbox, node)?;
        ensure!(level == newest, "{node} is at {level} of {newest}");
        Ok(())
    })
}

/// Returns how often a data plane of the node has taken over from another build.
fn takeovers(sandbox: &Sandbox, node: &str) -> Result<usize> {
    let log = std::fs::read_to_string(sandbox.node_dir(node).join("data/dataplane.log"))?;
    Ok(log.matches("taking over from a data plane").count())
}

fn none_failed(callers: &Callers, kubectl: &Kubectl, nodes: &[String], began: f64) -> Result<()> {
    for (node, calls) in callers.calls(kubectl, nodes)? {
        let during: Vec<_> = calls.iter().filter(|call| call.at > began).collect();
        let failed: Vec<_> = during.iter().filter(|call| !call.succeeded()).collect();
        ensure!(failed.is_empty() && !during.is_empty(), "{node}: of {} calls, these failed: {failed:?}", during.len());
    }
    Ok(())
}

/// Returns the active feature level and the newest that the node supports. The first release reports neither.
fn levels(sandbox: &Sandbox, node: &str) -> Result<(u64, u64)> {
    let status: Value = serde_json::from_str(&sandbox.on(node, "status -o json").run()?.prints(&[])?)?;
    let level = |field: &str| status[field].as_u64().unwrap_or(1);
    Ok((level("featureLevel"), level("newestFeatureLevel")))
}

/// Stops the node with SIGTERM, as systemd does, and starts `binary` on the same data.
fn upgrade(sandbox: &Sandbox, node: &str, binary: &Path) -> Result<()> {
    let began = Instant::now();
    sandbox.stop(node, NODE_LIMIT)?;
    sandbox.dev_with(binary, &format!("start {node}"))?;
    println!("    {node} is back after {:.1?}", began.elapsed());
    sandbox.newest(node).becomes("get nodes", &[node, "!NotReady"], NODE_LIMIT).map(drop)
}

/// Reads repeatedly, failing over to another node on connection errors. Returns the number of reads if all eventually
/// succeeded.
fn read_until(api: &mut Api, stop: &AtomicBool) -> Result<usize> {
    for count in 0.. {
        if stop.load(Ordering::Relaxed) {
            return Ok(count);
        }
        let mut tries = (0..TRIES).map(|_| api.request("GET", "/api/v1/namespaces/default", "application/json", ""));
        let response = tries.find_map(Result::ok).with_context(|| format!("request {count}: no node responded"))?;
        ensure!(response.code == 200, "request {count}: {} {}", response.code, response.json());
    }
    Ok(0)
}

/// Returns each pod's UID and restart count.
fn pods(kubectl: &Kubectl) -> Result<BTreeMap<String, String>> {
    let path = r#"get pods -o 'jsonpath={range .items[*]}{.metadata.name} {.metadata.uid} {.status.containerStatuses[0].restartCount}{"\n"}{end}'"#;
    let output = kubectl.prints(path, "", &[])?;
    Ok(output.lines().filter_map(|line| line.split_once(' ')).map(|(name, what)| (name.into(), what.into())).collect())
}
