//! Measures how long a new Deployment waits while all other pods of its namespace are being replaced.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use bench::{Sample, cpu_microseconds};
use serde_json::{Value, json};

use super::{DEPLOYMENTS, PODS, PODS_PER_NODE, objects, patch, post};
use crate::Target;
use crate::client::Client;
use crate::events::Events;

/// The pause between new Deployments.
const INTERVAL: Duration = Duration::from_secs(2);

/// Evicts the pods from [`super::deploy`] to new Nodes, and creates Deployments meanwhile. The latencies are the times
/// until their first pod is bound. No kubelet runs, so the old pods stay terminating, as on lost machines.
pub(crate) async fn backlog(target: &Target) -> Result<Sample> {
    let nodes = target.count.div_ceil(PODS_PER_NODE);
    for number in nodes..2 * nodes {
        post(&target.client, "/api/v1/nodes", &objects::node(number)).await?;
    }
    // Its own connection keeps this busy watch from delaying the others.
    let watcher = Client::connect(&target.access).await?;
    taint(&target.client, nodes, "NoSchedule").await?;
    let pods = Events::of(&watcher, PODS).await?;
    let start = Instant::now();
    let cpu = cpu_microseconds(&target.pids)?;
    let is_done = AtomicBool::new(false);
    let replace = async {
        tokio::try_join!(taint(&target.client, nodes, "NoExecute"), wait_for_replacements(pods, target.count))?;
        is_done.store(true, Ordering::Relaxed);
        anyhow::Ok(start.elapsed())
    };
    let deploy = async {
        let mut latencies: Vec<Duration> = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            latencies.push(first_pod(&target.client, &format!("new-{}", latencies.len())).await?);
            // awaited: nothing; the samples are spread over the whole replacement
            tokio::time::sleep(INTERVAL).await;
        }
        anyhow::Ok(latencies)
    };
    let (elapsed, latencies) = tokio::try_join!(replace, deploy)?;
    Ok(Sample::new(target.count, latencies, elapsed, cpu_microseconds(&target.pids)? - cpu))
}

async fn taint(client: &Client, nodes: u64, effect: &str) -> Result<()> {
    let change = json!({ "spec": { "taints": [{ "key": "example.com/lost", "effect": effect }] } });
    for number in 0..nodes {
        patch(client, &format!("/api/v1/nodes/{}", objects::node_name(number)), &change).await?;
    }
    Ok(())
}

async fn wait_for_replacements(mut pods: Events, count: u64) -> Result<()> {
    let mut bound: HashSet<String> = HashSet::new();
    while (bound.len() as u64) < count {
        let pod = pods.next().await?.1;
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();
        if name.starts_with("app-") && pod["status"]["phase"] == "Pending" && is_bound(&pod) {
            bound.insert(name.to_owned());
        }
    }
    Ok(())
}

async fn first_pod(client: &Client, name: &str) -> Result<Duration> {
    let mut pods = Events::matching(client, PODS, &format!("app%3D{name}")).await?;
    let start = Instant::now();
    post(client, DEPLOYMENTS, &objects::deployment(name)).await?;
    while !is_bound(&pods.next().await?.1) {}
    Ok(start.elapsed())
}

fn is_bound(pod: &Value) -> bool {
    pod["spec"]["nodeName"].is_string()
}
