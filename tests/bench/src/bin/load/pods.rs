//! Measures the time from pod creation to Running ([`run`], [`stream`]), and starts one pod per node ([`place`]).

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bench::{Sample, cpu_microseconds};
use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};

use crate::Target;
use crate::client::JSON;
use crate::events::Events;

/// The image, which is already imported on the nodes.
const IMAGE: &str = "mesh.test/busybox:1";

const PODS: &str = "/api/v1/namespaces/default/pods";

/// Interval between pod creations in a stream.
const STREAM_PERIOD: Duration = Duration::from_millis(100);

/// Creates `count` pods on the first node at ten per second, without waiting for earlier ones.
///
/// # Errors
/// Fails if a request fails.
pub(crate) async fn stream(target: &Target) -> Result<Sample> {
    target.client.wait_for_service_account("default").await?;
    let mut events = Events::of(&target.client, PODS).await?;
    let start = Instant::now();
    let cpu = cpu_microseconds(&target.pids)?;
    let mut ticks = tokio::time::interval(STREAM_PERIOD);
    let mut numbers = 0..target.count;
    let mut waiting = HashMap::new();
    let mut latencies = Vec::new();
    while (latencies.len() as u64) < target.count {
        tokio::select! {
            _ = ticks.tick() => if let Some(name) = numbers.next().map(|number| format!("stream-{number}")) {
                waiting.insert(json!(name), Instant::now());
                target.client.call(Method::POST, PODS, JSON, pod(&name, 1)).await?;
            },
            event = events.next() => if let (_, pod) = event? && pod["status"]["phase"] == "Running" {
                latencies.extend(waiting.remove(&pod["metadata"]["name"]).map(|created| created.elapsed()));
            },
        }
    }
    let sample = Sample::new(target.count, latencies, start.elapsed(), cpu_microseconds(&target.pids)? - cpu);
    target.client.call(Method::DELETE, PODS, JSON, Bytes::new()).await?;
    Ok(sample)
}

/// Runs `count` pods on the first node sequentially.
///
/// # Errors
/// Fails if a pod fails.
pub(crate) async fn run(target: &Target) -> Result<Sample> {
    target.client.wait_for_service_account("default").await?;
    let mut events = Events::of(&target.client, PODS).await?;
    let start = Instant::now();
    let mut cpu = 0;
    let mut latencies = Vec::new();
    // The first pod is a warm-up and is not counted.
    for number in 0..=target.count {
        let name = format!("p{}-{number}", std::process::id());
        let created = Instant::now();
        let before = cpu_microseconds(&target.pids)?;
        target.client.call(Method::POST, PODS, JSON, pod(&name, 1)).await?;
        until(&mut events, &name, "Running").await?;
        if number > 0 {
            latencies.push(created.elapsed());
            cpu += cpu_microseconds(&target.pids)? - before;
        }
        let path = format!("{PODS}/{name}?gracePeriodSeconds=0");
        target.client.call(Method::DELETE, &path, JSON, Bytes::new()).await?;
        until(&mut events, &name, "DELETED").await?;
    }
    Ok(Sample::new(target.count, latencies, start.elapsed(), cpu))
}

/// Starts a pod on each of `count` nodes and leaves them running.
///
/// # Errors
/// Fails if a pod fails.
pub(crate) async fn place(target: &Target) -> Result<Sample> {
    target.client.wait_for_service_account("default").await?;
    let mut events = Events::of(&target.client, PODS).await?;
    let start = Instant::now();
    let mut latencies = Vec::new();
    for node in 1..=target.count {
        let name = format!("on-node-{node}");
        target.client.call(Method::POST, PODS, JSON, pod(&name, node)).await?;
        until(&mut events, &name, "Running").await?;
        latencies.push(start.elapsed());
    }
    Ok(Sample::new(target.count, latencies, start.elapsed(), 0))
}

fn pod(name: &str, node: u64) -> Bytes {
    let container = json!({ "name": "main", "image": IMAGE, "command": ["sleep", "100000"] });
    let spec = json!({
        "terminationGracePeriodSeconds": 0,
        "nodeSelector": { "kubernetes.io/hostname": format!("node-{node}") },
        "containers": [container],
    });
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": spec }).to_string().into()
}

/// Waits until `what` is the pod's phase or its event type.
async fn until(events: &mut Events, name: &str, what: &str) -> Result<()> {
    loop {
        let (kind, object): (String, Value) = events.next().await?;
        if object["metadata"]["name"] != *name {
            continue;
        }
        let phase = &object["status"]["phase"];
        if kind == what || (kind != "DELETED" && *phase == *what) {
            return Ok(());
        }
        ensure!(*phase != *"Failed" || what == "DELETED", "{name} failed: {}", object["status"]);
    }
}
