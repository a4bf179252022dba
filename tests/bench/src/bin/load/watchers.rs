//! Measures watch latency: creates one object at a time and waits until every watcher has seen it.

use std::time::Instant;

use anyhow::{Context, Result};
use bench::{Sample, cpu_microseconds};
use tokio::sync::mpsc::{Sender, channel};
use tokio::task::JoinSet;

use crate::Target;
use crate::client::Client;
use crate::events::Events;

/// The namespace for the objects.
const NAMESPACE: &str = "watched";

/// The name prefix of the objects.
const PREFIX: &str = "seen-";

/// Number of connections that the watchers share. A server allows about 200 streams on each.
const CONNECTIONS: u64 = 4;

/// Objects created during the watch.
const CREATES: u64 = 200;

/// Runs `count` watchers over [`CREATES`] creates.
///
/// # Errors
/// Fails on the first failed request or if a watch ends.
pub(crate) async fn run(target: &Target) -> Result<Sample> {
    let client = &target.client;
    client.create_namespace(NAMESPACE).await?;
    let (sender, mut seen) = channel(usize::try_from(target.count * 2)?);
    let mut watchers = JoinSet::new();
    let collection = format!("/api/v1/namespaces/{NAMESPACE}/configmaps");
    for _ in 0..CONNECTIONS {
        let connection = Client::connect(&target.access).await?;
        for _ in 0..target.count / CONNECTIONS {
            watchers.spawn(report_events(Events::of(&connection, &collection).await?, sender.clone()));
        }
    }
    let watching = watchers.len();
    let start = Instant::now();
    let cpu = cpu_microseconds(&target.pids)?;
    let mut latencies = Vec::new();
    for number in 0..CREATES {
        let sent = Instant::now();
        client.create(NAMESPACE, &format!("{PREFIX}{}-{number}", std::process::id())).await?;
        for _ in 0..watching {
            let at = seen.recv().await.context("a watcher exited")?;
            latencies.push(at.saturating_duration_since(sent));
        }
    }
    let elapsed = start.elapsed();
    let cpu = cpu_microseconds(&target.pids)? - cpu;
    Ok(Sample::new(CREATES, latencies, elapsed, cpu))
}

/// Reports when each of our objects is seen. Skips the objects that controllers add to the namespace.
async fn report_events(mut events: Events, sender: Sender<Instant>) {
    while let Ok((_, object)) = events.next().await {
        let ours = object["metadata"]["name"].as_str().is_some_and(|name| name.starts_with(PREFIX));
        if ours && sender.send(Instant::now()).await.is_err() {
            return;
        }
    }
}
