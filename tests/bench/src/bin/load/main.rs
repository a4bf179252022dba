//! The load generator for `cargo xtask bench`. It uses a minimal API client, so that its own cost is small and known.
//!
//! `load WHAT COUNT KUBECONFIG PIDS SECONDS` prints a [`Sample`] as JSON, including the CPU time per operation
//! of the processes in PIDS (such as `1,2`). COUNT is the number of clients or operations. Clients run in a closed loop
//! over HTTP/2: each sends its next request when it has the response. A configurable request rate is not supported.

mod client;
mod crowds;
mod custom;
mod events;
mod failover;
mod fleet;
mod lifecycle;
mod pods;
mod requests;
mod schedule;
mod watchers;

use std::time::Duration;

use anyhow::{Context, Result, bail};
use bench::Sample;
use client::{Client, JSON, PROTOBUF};
use cluster::Access;

/// Overall timeout for a load.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// The server to load, and the load's parameters.
struct Target {
    access: Access,
    client: Client,
    pids: Vec<u32>,
    count: u64,
    limit: Duration,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [what, count, kubeconfig, pids, seconds] = &arguments[..] else {
        bail!("usage: load WHAT COUNT KUBECONFIG PIDS SECONDS");
    };

    let access = Access::new(&std::fs::read_to_string(kubeconfig).with_context(|| kubeconfig.clone())?)?;
    let target = Target {
        client: Client::connect(&access).await?,
        access,
        pids: pids.split(',').map(str::parse).collect::<Result<_, _>>()?,
        count: count.parse()?,
        limit: Duration::from_secs(seconds.parse()?),
    };

    let sample = tokio::time::timeout(TIMEOUT, run(what, &target)).await??;
    println!("{}", serde_json::to_string(&sample)?);
    Ok(())
}

async fn run(what: &str, target: &Target) -> Result<Sample> {
    match what {
        "create" => requests::create(target).await,
        "create-custom" => custom::create(target).await,
        "get" => requests::get(target, JSON).await,
        "get-protobuf" => requests::get(target, PROTOBUF).await,
        "patch" => requests::patch(target).await,
        "list" => requests::list(target, JSON).await,
        "list-protobuf" => requests::list(target, PROTOBUF).await,
        "watchers" => watchers::run(target).await,
        "crowd-fill" => crowds::fill(target).await,
        "crowd-watchers" => crowds::watchers(target).await,
        "crowd-stalled" => crowds::stalled(target).await,
        "crowd-lists" => crowds::lists(target).await,
        "fleet-nodes" => fleet::nodes(target).await,
        "fleet-deploy" => fleet::deploy(target).await,
        "fleet-roll" => fleet::roll(target).await,
        "fleet-lose" => fleet::lose(target).await,
        "audit-on" => lifecycle::enable_auditing(target).await,
        "life-prepare" => lifecycle::prepare(target).await,
        "life-deploy" => lifecycle::deploy(target).await,
        "life-roll" => lifecycle::roll(target).await,
        "life-jobs" => lifecycle::jobs(target).await,
        "life-delete" => lifecycle::delete(target).await,
        "life-create" => lifecycle::create(target).await,
        "life-status" => lifecycle::status(target).await,
        "life-backlog" => lifecycle::backlog(target).await,
        "schedule" => schedule::run(target).await,
        "pods" => pods::run(target).await,
        "pods-stream" => pods::stream(target).await,
        "place" => pods::place(target).await,
        "failover" => failover::run(target).await,
        _ => bail!("unknown load {what:?}"),
    }
}
