//! Loads with many concurrent clients: active [`watchers`], [`stalled`] watchers that do not read, and [`lists`].

use std::time::Instant;

use anyhow::{Context, Result};
use bench::{Sample, cpu_microseconds};
use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::task::JoinSet;

use crate::Target;
use crate::client::{Client, JSON};
use crate::requests::spread;

const NAMESPACE: &str = "crowd";
const COLLECTION: &str = "/api/v1/namespaces/crowd/configmaps";

/// Number of connections that the clients share.
const CONNECTIONS: u64 = 100;

/// Objects created during a watch.
const CREATES: u64 = 100;

/// Creates `count` ConfigMaps of 1 KiB for the other loads.
pub(crate) async fn fill(target: &Target) -> Result<Sample> {
    target.client.create_namespace(NAMESPACE).await?;
    let bytes = target.client.create(NAMESPACE, &format!("first-{}", std::process::id())).await?;
    Ok(Sample { bytes, ..measure(target, target.count, create(target, target.count)).await? })
}

/// Runs `count` watchers from the current revision. An operation is one event delivered to one watcher.
pub(crate) async fn watchers(target: &Target) -> Result<Sample> {
    let from = target.client.revision(COLLECTION).await?;
    let watches = open_requests(target, &format!("watch=true&resourceVersion={from}")).await?;
    let readers: JoinSet<_> = watches.into_iter().map(|watch| read_lines(watch, CREATES)).collect();
    let all = async {
        create(target, CREATES).await?;
        readers.join_all().await.into_iter().collect()
    };
    measure(target, target.count * CREATES, all).await
}

/// Opens `count` watches that request the initial state and never read it.
pub(crate) async fn stalled(target: &Target) -> Result<Sample> {
    let _watches = open_requests(target, "watch=true").await?;
    let wait = async {
        // awaited: the end of the measurement
        tokio::time::sleep(target.limit).await;
        create(target, CREATES).await
    };
    measure(target, target.count, wait).await
}

/// Starts `count` lists before it reads any of them.
pub(crate) async fn lists(target: &Target) -> Result<Sample> {
    let all = async {
        let readers: JoinSet<_> =
            open_requests(target, "").await?.into_iter().map(|list| read_lines(list, 1)).collect();
        readers.join_all().await.into_iter().collect()
    };
    measure(target, target.count, all).await
}

async fn measure(target: &Target, operations: u64, work: impl Future<Output = Result<()>>) -> Result<Sample> {
    let start = Instant::now();
    let cpu = cpu_microseconds(&target.pids)?;
    work.await?;
    Ok(Sample::new(operations, Vec::new(), start.elapsed(), cpu_microseconds(&target.pids)? - cpu))
}

async fn create(target: &Target, count: u64) -> Result<()> {
    let one = |client: Client, number| async move {
        client.create(NAMESPACE, &format!("c{}-{number}", std::process::id())).await.map(drop)
    };
    spread(&target.client, count, one).await
}

/// Sends the same query `count` times and returns the unread response bodies.
async fn open_requests(target: &Target, query: &str) -> Result<Vec<Incoming>> {
    let path = format!("{COLLECTION}?{query}");
    let mut bodies = Vec::new();
    for _ in 0..CONNECTIONS {
        let client = Client::connect(&target.access).await?;
        for _ in 0..target.count / CONNECTIONS {
            bodies.push(client.send(Method::GET, &path, JSON, Bytes::new()).await?.into_body());
        }
    }
    Ok(bodies)
}

async fn read_lines(mut body: Incoming, lines: u64) -> Result<()> {
    let mut read = 0;
    while read < lines {
        let data = body.frame().await.context("a response ended early")??.into_data().unwrap_or_default();
        read += data.iter().filter(|byte| **byte == b'\n').count() as u64;
    }
    Ok(())
}
