//! The benchmarks of the report, and their sizes. Together they take about an hour and a half on two slow cores.

use anyhow::Result;
use clap::Parser;

use crate::options::Workload;
use crate::row::Benchmark;
use crate::rows;

/// Upstream needs about half a second of CPU time for each pod of a run.
pub(super) const LIFE_PODS: u32 = 300;

/// Single runs differ by up to 20%.
pub(super) const LIFE_RUNS: u16 = 3;

pub(super) const NODE_PODS: u32 = 50;
pub(super) const FAILOVER_REPEATS: u16 = 5;
pub(super) const VOLUME_GIB: f64 = 0.1;

/// The shortest delay that Mesh accepts.
pub(super) const VOLUME_DELAY_SECONDS: u32 = 30;

pub(super) const QUIET_MINUTES: u32 = 4;
pub(super) const ROUND_JOBS: u32 = 1000;
pub(super) const WORKERS: u32 = 100;
pub(super) const DEPLOYMENTS: u32 = 200;

/// Benchmarks that run and are saved together, because later ones can depend on the cluster of earlier ones.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) name: &'static str,
    /// The flags that run the same benchmarks without `--report`.
    pub(super) flags: String,
    pub(super) workload: Workload,
    pub(super) benchmarks: Vec<&'static Benchmark>,
}

impl Step {
    pub(super) fn new(name: &'static str, only: &str, sizes: &str) -> Result<Self> {
        let flags = format!("--only {only} {sizes}");
        let workload = Workload::try_parse_from(["bench"].into_iter().chain(flags.split_whitespace()))?;
        let benchmarks = rows::chosen(&workload.only)?;

        Ok(Self { name, flags, workload, benchmarks })
    }
}

/// Returns the steps in execution order.
pub(super) fn steps() -> Result<Vec<Step>> {
    Ok(vec![
        Step::new(
            "control-plane",
            "life-deploy,life-roll,life-jobs,life-delete,life-memory",
            &format!("--pods {LIFE_PODS} --life-runs {LIFE_RUNS}"),
        )?,
        Step::new("whole-node", "node-", &format!("--node-pods {NODE_PODS}"))?,
        Step::new("failover", "failover,dead-machine", &format!("--repeats {FAILOVER_REPEATS}"))?,
        Step::new(
            "volume-failover",
            "volume-failover-drain,volume-failover-cut",
            &format!("--volume-gib {VOLUME_GIB} --failover-seconds {VOLUME_DELAY_SECONDS}"),
        )?,
        Step::new("ingress", "ingress-http1,ingress-h2-,ingress-handshake,dns-query", "--seconds 5")?,
        Step::new("pod-traffic", "overlay-lan,overlay-lossy,overlay-relay", "--seconds 5")?,
        Step::new("idle-traffic", "quiet-home-line,quiet-home-disk", &format!("--quiet-minutes {QUIET_MINUTES}"))?,
        Step::new("disk-writes", "wear-", &format!("--quiet-minutes {QUIET_MINUTES}"))?,
        Step::new("ageing", "ageing-", &format!("--round-jobs {ROUND_JOBS}"))?,
        Step::new(
            "large-cluster",
            "fleet-join,fleet-deploy,fleet-lose",
            &format!("--workers {WORKERS} --deployments {DEPLOYMENTS}"),
        )?,
    ])
}
