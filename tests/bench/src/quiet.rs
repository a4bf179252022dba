//! Measures the traffic and the disk writes of idle clusters without pods.

mod disk;
mod traffic;
mod writeback;

use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cluster::Sandbox;
use serde_json::Value;
use testkit::host::packages;

use self::disk::{DiskMeter, DiskUsage};
pub(crate) use self::disk::{NEEDED, bytes_written};
use self::traffic::TrafficMeter;
pub(crate) use self::writeback::with_default_writeback;
use crate::lab::Lab;
use crate::row::Measurement;
use crate::sandbox::{self, SandboxExt, node_name};

/// The cluster of "Home and cloud" in the manual. The first node's only peers are across the home line.
const HOME_AND_CLOUD: &str = "public:1,home:3";
const HOME_AND_CLOUD_NODES: usize = 4;

/// These become five voters and two standbys, so a node that joins later is a worker.
const SEVEN_SITES: &str = "public,home,home,home,home,home,home";
const WORKER: usize = 8;

/// Time for paths to be found, and for the work of the start to end.
pub(crate) const SETTLE: Duration = Duration::from_secs(90);

pub(crate) const SECONDS_PER_DAY: f64 = 86_400.0;

/// The results of one run of [`HOME_AND_CLOUD`].
#[derive(Clone, Debug)]
pub(crate) struct HomeResults {
    pub(crate) line: Measurement,
    pub(crate) syncs: Measurement,
    pub(crate) written: Measurement,
}

/// The kind of a worker's internet connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Line {
    Unmetered,
    Metered,
}

/// Measures the manual's four-node cluster, unless an earlier benchmark has.
pub(crate) fn home(lab: &mut Lab) -> Result<HomeResults> {
    if let Some(results) = &lab.quiet_home {
        return Ok(results.clone());
    }

    packages::install(NEEDED)?;
    let results = with_cluster(HOME_AND_CLOUD, HOME_AND_CLOUD_NODES, |sandbox| measure_home(lab, sandbox))?;
    Ok(lab.quiet_home.insert(results).clone())
}

/// Measures the line between the only voter and a standby at home.
pub(crate) fn pair(lab: &mut Lab) -> Result<Measurement> {
    with_cluster("public,home", 0, |sandbox| measure_node(lab, sandbox, 2, "standby"))
}

/// Measures the line of a worker in a cluster of eight sites.
pub(crate) fn worker(lab: &Lab, line: Line) -> Result<Measurement> {
    with_cluster(SEVEN_SITES, 0, |sandbox| {
        // The other nodes are already running, so only the new one reads this file.
        let config = lab.programs.dir.join("worker.yaml");
        std::fs::write(&config, if line == Line::Metered { "metered: true" } else { "{}" })?;
        sandbox.dev(&format!("up --sites {SEVEN_SITES},home --config '{}'", config.display()))?;

        measure_node(lab, sandbox, WORKER, "worker")
    })
}

fn with_cluster<T>(sites: &str, disks: usize, measure: impl FnOnce(&Sandbox) -> Result<T>) -> Result<T> {
    measure(&sandbox::start_on_disks("bench-quiet", &format!("--sites {sites}"), disks)?)
}

fn measure_node(lab: &Lab, sandbox: &Sandbox, node: usize, role: &str) -> Result<Measurement> {
    idle(SETTLE);
    let meter = TrafficMeter::start(sandbox, node)?;
    idle(lab.quiet_time);
    let mut measured = meter.finish()?;

    let status = connected_status(sandbox)?;
    let name = format!("node-{node}");
    let has_role = members(&status).any(|member| member["name"] == *name && member["role"] == role);
    ensure!(has_role, "{name} is not a {role}");

    measured.note += &leader_note(&status);
    Ok(measured)
}

fn measure_home(lab: &Lab, sandbox: &Sandbox) -> Result<HomeResults> {
    idle(SETTLE);

    let dirs: Vec<PathBuf> = (1..=sandbox.count_nodes()?).map(|node| sandbox.data_dir(&node_name(node))).collect();
    with_default_writeback(&dirs, || measure_settled_home(lab, sandbox, &dirs))
}

fn measure_settled_home(lab: &Lab, sandbox: &Sandbox, dirs: &[PathBuf]) -> Result<HomeResults> {
    let disks: Vec<DiskMeter> = dirs.iter().map(|dir| DiskMeter::start(dir)).collect::<Result<_>>()?;
    let traffic = TrafficMeter::start(sandbox, 1)?;
    let started = Instant::now();

    idle(lab.quiet_time);

    let days = started.elapsed().as_secs_f64() / SECONDS_PER_DAY;
    let usage: Vec<DiskUsage> = disks.into_iter().map(DiskMeter::finish).collect::<Result<_>>()?;
    let mut line = traffic.finish()?;
    line.note += &leader_note(&connected_status(sandbox)?);

    let worst_per_day = |field: fn(&DiskUsage) -> u64| usage.iter().map(field).max().unwrap_or(0) as f64 / days;
    let flushes = format!("{:.0} flushes of the device", worst_per_day(|disk| disk.flushes));

    Ok(HomeResults {
        line,
        syncs: Measurement { value: worst_per_day(|disk| disk.syncs), note: flushes, ..Measurement::default() },
        written: Measurement { value: worst_per_day(|disk| disk.bytes) / 1e9, ..Measurement::default() },
    })
}

pub(crate) fn idle(time: Duration) {
    // awaited: nothing; usage over time is the subject of these benchmarks
    sleep(time);
}

/// Returns the first node's status. Fails if a member is unreachable, because a broken cluster is quiet too.
fn connected_status(sandbox: &Sandbox) -> Result<Value> {
    let status: Value = serde_json::from_str(&sandbox.run_mesh("node-1", "status -o json")?)?;
    let reachable = members(&status).filter(|member| member["heard"] == true).count();
    ensure!(reachable == sandbox.count_nodes()?, "only {reachable} members are reachable");

    Ok(status)
}

fn members(status: &Value) -> impl Iterator<Item = &Value> {
    status["members"].as_array().into_iter().flatten()
}

/// The traffic depends on where the leader is, and on whether there were elections.
fn leader_note(status: &Value) -> String {
    format!("; {} leads in term {}", status["leader"].as_str().unwrap_or("no node"), status["term"])
}
