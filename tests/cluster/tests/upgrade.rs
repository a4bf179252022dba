//! Upgrades nodes one at a time under load. No pod may be replaced, no call from a pod or API client may fail, and the
//! feature level rises after the last node.
//!
//! `MESH_PREVIOUS_BIN` names the binary to upgrade from. Without it, the nodes start with a copy of the binary under
//! test that has another data plane build ID, so both processes of each node are replaced.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::{
    Api, Callers, Kubectl, Load, NoRetryClients, Sandbox, Steps, copy_with_other_build_id, eventually, row, uptime,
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

#[test]
fn rolling_upgrade_drops_no_calls_and_keeps_pods() {
    let dir = tempfile::tempdir().unwrap();
    let named = std::env::var_os("MESH_PREVIOUS_BIN").map(PathBuf::from);
    let previous = named.clone().unwrap_or_else(|| dir.path().join("mesh"));
    if named.is_none() {
        copy_with_other_build_id(&previous).unwrap();
    }
    let sandbox = Sandbox::start_with(&previous, "upgrade", 3).unwrap();
    let kubectl = sandbox.newest("node-1");
    let mut steps = Steps::new();
    let (mut callers, mut before) = (None, BTreeMap::new());
    let level = levels(&sandbox, "node-1").unwrap().0;
    steps.step("servers and callers run on every node", || {
        kubectl.prints("apply -f -", WEB, &["deployment.apps/web created"])?;
        row("rollout status deployment/web --timeout=120s", &["successfully rolled out"]).run(&kubectl, "")?;
        callers = Some(Callers::start_with(
            &kubectl,
            &sandbox.names(),
            "http://web.default.svc.cluster.local/",
            CALL_SECONDS,
        )?);
        before = pods(&kubectl)?;
        Ok(())
    });
    let workload = sandbox.start_workload(Load::default()).unwrap();
    let (stop, began) = (AtomicBool::new(false), uptime().unwrap_or_default());
    let mut api = workload.api(0);
    let reads = std::thread::scope(|scope| {
        let client = scope.spawn(|| read_until(&mut api, &stop));
        for node in sandbox.names() {
            steps.step(&format!("{node} is upgraded"), || {
                ensure!(levels(&sandbox, &node)?.0 == level, "the feature level changed before this node supported it");
                // Earlier releases closed the API port while they restarted.
                let own =
                    named.is_none().then(|| NoRetryClients::start(&sandbox.newest(&node), &sandbox.access(&node)?));
                let own = own.transpose()?;
                let upgraded = upgrade(&sandbox, &node);
                let clients_result = own.map_or(Ok(()), NoRetryClients::finish);
                upgraded.and(clients_result)
            });
        }
        stop.store(true, Ordering::Relaxed);
        client.join().expect("the client panicked")
    });
    steps.step("the feature level is the newest, because all nodes support it", || {
        sandbox.names().iter().try_for_each(|node| is_newest(&sandbox, node))
    });
    steps.step("each data plane of another build was replaced", || {
        sandbox.names().iter().filter(|_| named.is_none()).try_for_each(|node| followed(&sandbox, node))
    });
    steps.step("no request of an API client failed", || {
        println!("    {} requests", reads?);
        Ok(())
    });
    steps.step("no call between pods failed", || {
        none_failed(&callers.context("the callers did not start")?, &kubectl, &sandbox.names(), began)
    });
    steps.step("no pod was replaced or restarted", || {
        let after = pods(&kubectl)?;
        ensure!(before == after, "before {before:?}, after {after:?}");
        Ok(())
    });
    steps.step("no write is lost or applied twice, reads are linearizable, watches complete", || {
        println!("    {}", workload.finish()?);
        Ok(())
    });
    steps.end();
}

fn is_newest(sandbox: &Sandbox, node: &str) -> Result<()> {
    eventually("the feature level", NODE_LIMIT, || {
        let (level, newest) = levels(sandbox, node)?;
        ensure!(level == newest, "{node} is at {level} of {newest}");
        Ok(())
    })
}

/// Checks that the node's data plane took over from another build.
fn followed(sandbox: &Sandbox, node: &str) -> Result<()> {
    let log = std::fs::read_to_string(sandbox.node_dir(node).join("data/dataplane.log"))?;
    ensure!(log.contains("taking over from a data plane"), "{node}: {log}");
    Ok(())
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

/// Stops the node with SIGTERM, as systemd does, and starts the new binary on the same data.
fn upgrade(sandbox: &Sandbox, node: &str) -> Result<()> {
    let began = Instant::now();
    sandbox.stop(node, NODE_LIMIT)?;
    sandbox.dev(&format!("start {node}"))?;
    println!("    {node} is back after {:.1?}", began.elapsed());
    eventually("the node is Ready again", NODE_LIMIT, || {
        sandbox.newest(node).prints("get nodes", "", &[node, "!NotReady"]).map(drop)
    })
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
