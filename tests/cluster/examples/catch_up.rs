//! Measures how a voter catches up from a snapshot while writes continue.
//!
//! Run `cargo run --profile fast -p cluster --example catch_up -- MEGABYTES WRITERS` with a built `mesh` in `MESH_BIN`.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::{Access, Cluster, Connection, Load, eventually};
use serde_json::json;

/// The size of one object in bytes, close to the API server's limit.
const OBJECT: usize = 1_000_000;

/// The timeout for writing one object.
const WRITE_LIMIT: Duration = Duration::from_secs(30);

/// How long the voter may take to catch up.
const LIMIT: Duration = Duration::from_secs(900);

/// The lag in log entries below which the voter has caught up.
const LAG: u64 = 1000;

/// The voter that is stopped.
const AWAY: usize = 2;

fn main() -> Result<()> {
    let mut numbers = std::env::args().skip(1).map(|word| word.parse::<usize>());
    let mut next = || numbers.next().and_then(Result::ok).context("expected two arguments: MEGABYTES WRITERS");
    let megabytes = next()?;
    let writers = next()?;
    let mut cluster = Cluster::start(3)?;
    cluster.nodes[AWAY].kill9()?;
    let filled = Instant::now();
    fill(&cluster, megabytes)?;
    println!("{megabytes} MB written in {:.1?}", filled.elapsed());
    let workload = cluster.start_workload(Load { writers, pause: Duration::ZERO, ..Load::default() })?;
    let since = Instant::now();
    cluster.restart(AWAY)?;
    let name = cluster.nodes[AWAY].name.clone();
    eventually("the voter catches up", LIMIT, || {
        let status = cluster.nodes[cluster.leader()?].status()?;
        let members = status["members"].as_array().context("members")?;
        let lag = members.iter().find(|member| member["name"] == *name).and_then(|member| member["lag"].as_u64());
        ensure!(lag.is_some_and(|lag| lag < LAG), "the node lags by {lag:?} entries");
        Ok(())
    })?;
    let took = since.elapsed();
    let written = workload.written_since(since);
    println!("caught up after {took:.1?}, at {:.0} writes per second", written as f64 / took.as_secs_f64());
    println!("{}", workload.finish()?);
    Ok(())
}

/// Stores this many megabytes of ConfigMaps.
fn fill(cluster: &Cluster, megabytes: usize) -> Result<()> {
    let node = &cluster.nodes[0];
    let kubeconfig = node.command("kubeconfig").run()?.prints(&[])?;
    let access = Access::new(&kubeconfig)?;
    let mut connection = Connection::open(&access, access.server, WRITE_LIMIT)?;
    for number in 0..megabytes {
        let data = format!("{number:010}").repeat(OBJECT / 10);
        let object = json!({ "metadata": { "name": format!("fill-{number}") }, "data": { "all": data } });
        let path = "/api/v1/namespaces/default/configmaps";
        let response = connection.request("POST", path, "application/json", object.to_string().as_bytes())?;
        ensure!(response.code == 201, "{} {}", response.code, response.json());
    }
    Ok(())
}
