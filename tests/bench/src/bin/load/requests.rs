//! Request loads on 1 KiB ConfigMaps: [`create`], [`get`], [`patch`] and [`list`].

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::Result;
use bench::{Sample, cpu_microseconds};
use bytes::Bytes;
use http::Method;
use tokio::task::JoinSet;

use crate::Target;
use crate::client::{Client, JSON};

/// The ConfigMaps' namespace.
const NAMESPACE: &str = "load";

/// Number of objects that are read and patched.
const OBJECTS: u64 = 1_000;

/// Number of objects in a list.
const LISTED: u64 = 5_000;

/// Number of clients that populate the collection.
const FILLERS: u64 = 16;

/// The name of the marker object that shows that the collection is populated.
const FILLED: &str = "filled";

/// Creates objects with `count` clients.
///
/// # Errors
/// Fails on the first failed request.
pub(crate) async fn create(target: &Target) -> Result<Sample> {
    target.client.create_namespace(NAMESPACE).await?;
    let process = std::process::id();
    measure(target, move |client, number| async move {
        client.create(NAMESPACE, &format!("c{process}-{number}")).await.map(drop)
    })
    .await
}

/// Gets single objects in a media type with `count` clients.
///
/// # Errors
/// Fails on the first failed request.
pub(crate) async fn get(target: &Target, media: &'static str) -> Result<Sample> {
    fill(&target.client).await?;
    measure(target, move |client, number| async move {
        client.call(Method::GET, &path(number), media, Bytes::new()).await.map(drop)
    })
    .await
}

/// Sends merge patches with `count` clients.
///
/// # Errors
/// Fails on the first failed request.
pub(crate) async fn patch(target: &Target) -> Result<Sample> {
    fill(&target.client).await?;
    measure(target, |client, number| async move {
        let body = format!(r#"{{"data":{{"number":"{number}"}}}}"#);
        client.call(Method::PATCH, &path(number), "application/merge-patch+json", body.into()).await.map(drop)
    })
    .await
}

/// Lists the collection `count` times in a media type with one client.
///
/// # Errors
/// Fails on the first failed request.
pub(crate) async fn list(target: &Target, media: &str) -> Result<Sample> {
    fill(&target.client).await?;
    // Set a limit, because the create load may have left more objects.
    let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps?limit={LISTED}");
    let start = Instant::now();
    let cpu = cpu_microseconds(&target.pids)?;
    let mut latencies = Vec::new();
    for _ in 0..target.count {
        let sent = Instant::now();
        target.client.call(Method::GET, &path, media, Bytes::new()).await?;
        latencies.push(sent.elapsed());
    }
    let elapsed = start.elapsed();
    let cpu = cpu_microseconds(&target.pids)? - cpu;
    Ok(Sample::new(target.count, latencies, elapsed, cpu))
}

fn path(number: u64) -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/configmaps/o-{}", number % OBJECTS)
}

/// Runs an operation in a closed loop with `count` clients.
pub(crate) async fn measure<F, W>(target: &Target, work: W) -> Result<Sample>
where
    F: Future<Output = Result<()>> + Send,
    W: Fn(Client, u64) -> F + Copy + Send + 'static,
{
    let limit = target.limit;
    let next = Arc::new(AtomicU64::new(0));
    let start = Instant::now();
    let cpu = cpu_microseconds(&target.pids)?;
    let mut loops = JoinSet::new();
    for _ in 0..target.count {
        let client = target.client.clone();
        let next = next.clone();
        loops.spawn(async move {
            let mut latencies = Vec::new();
            while start.elapsed() < limit {
                let sent = Instant::now();
                work(client.clone(), next.fetch_add(1, Ordering::Relaxed)).await?;
                latencies.push(sent.elapsed());
            }
            anyhow::Ok(latencies)
        });
    }
    let mut latencies = Vec::new();
    while let Some(ended) = loops.join_next().await {
        latencies.extend(ended??);
    }
    let elapsed = start.elapsed();
    let cpu = cpu_microseconds(&target.pids)? - cpu;
    Ok(Sample::new(latencies.len() as u64, latencies, elapsed, cpu))
}

/// Creates the objects `o-0`, `o-1` and so on, unless an earlier benchmark did.
async fn fill(client: &Client) -> Result<()> {
    client.create_namespace(NAMESPACE).await?;
    let filled = format!("/api/v1/namespaces/{NAMESPACE}/configmaps/{FILLED}");
    if client.call(Method::GET, &filled, JSON, Bytes::new()).await.is_ok() {
        return Ok(());
    }
    let create =
        |client: Client, number| async move { client.create(NAMESPACE, &format!("o-{number}")).await.map(drop) };
    spread(client, LISTED, create).await?;
    client.create(NAMESPACE, FILLED).await.map(drop)
}

/// Runs `work` for each number below `count`, on [`FILLERS`] concurrent clients.
pub(crate) async fn spread<F, W>(client: &Client, count: u64, work: W) -> Result<()>
where
    F: Future<Output = Result<()>> + Send,
    W: Fn(Client, u64) -> F + Copy + Send + 'static,
{
    let share = |first| {
        let client = client.clone();
        async move {
            for number in (first..count).step_by(FILLERS as usize) {
                work(client.clone(), number).await?;
            }
            Ok(())
        }
    };
    (0..FILLERS).map(share).collect::<JoinSet<_>>().join_all().await.into_iter().collect()
}
