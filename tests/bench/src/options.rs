//! The command line. xtask includes this file to check it before the build, so it may depend only on clap.

use std::path::PathBuf;

use clap::{CommandFactory, Parser};

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Output {
    /// A human-readable table.
    Table,
    /// One JSON object per line.
    Json,
}

/// Benchmark requests, scheduling, memory, startup, pods, failover and network traffic
#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask bench")]
pub(crate) struct Options {
    /// Run the published benchmarks with their peers on a release build, and write the results into README.md and
    /// docs/. Needs root and an idle machine. Continues an interrupted run of the same binary
    #[arg(long, conflicts_with = "output", conflicts_with_all = Workload::flags())]
    pub(crate) report: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
    /// Use the release profile instead of `fast`. Building it takes many minutes
    #[arg(long)]
    pub(crate) release: bool,
    /// Benchmark this binary instead of building one, for example another release
    #[arg(long, value_name = "FILE")]
    pub(crate) mesh: Option<PathBuf>,
    /// Also run the `life-` benchmarks on etcd, kube-apiserver, kube-controller-manager and kube-scheduler from this
    /// directory, or else from the PATH. Needs openssl and curl
    #[arg(long, value_name = "DIR")]
    pub(crate) upstream: Option<PathBuf>,
    /// Upstream's kubelet, for the `node-` benchmarks [default: the one on the PATH, if any]
    #[arg(long, value_name = "FILE")]
    pub(crate) kubelet: Option<PathBuf>,
    /// Use this build of the example `swarm` in the `fleet-` benchmarks. In the release profile, building it compiles
    /// most of Mesh a second time
    #[arg(long, value_name = "FILE")]
    pub(crate) swarm: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) workload: Workload,
}

// The benchmarks to run, and their sizes. A doc comment would replace the command's description.
#[derive(Debug, Parser)]
pub(crate) struct Workload {
    /// Run only the benchmarks whose name starts with one of these comma-separated prefixes [default: all]
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    pub(crate) only: Vec<String>,
    /// Number of pods in the `node-` benchmarks
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=110))]
    pub(crate) node_pods: u32,
    /// Number of Ingresses in the `ingress-routes-` benchmarks
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub(crate) routes: u32,
    /// Number of WebSockets in `ingress-ws-plain`. `ingress-ws-tls` opens a fifth as many
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) websockets: u32,
    /// Number of pods in the `life-` benchmarks, rounded down to a multiple of five
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(5..=30_000))]
    pub(crate) pods: u32,
    /// Number of runs of the `life-` benchmarks, in alternation with upstream. The medians are reported
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=100))]
    pub(crate) life_runs: u16,
    /// Duration of each throughput measurement, in seconds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) seconds: u32,
    /// Number of repetitions of the startup benchmarks. Pod, container and failover benchmarks run four times as many
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(crate) repeats: u16,
    /// Duration of `nat-elections`, in minutes
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) election_minutes: u32,
    /// Duration of each `quiet-` and `wear-` measurement, in minutes. The default covers a report of every node's status
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) quiet_minutes: u32,
    /// Number of Jobs in each of the 26 rounds of the `ageing-` benchmarks
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) round_jobs: u32,
    /// Number of workers in the `fleet-` benchmarks. Each uses about 8 MiB of disk and of memory
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(3..=16_000))]
    pub(crate) workers: u32,
    /// Number of Deployments in the `fleet-` benchmarks, each with six pods and a Service
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) deployments: u32,
    /// Maximum number of Deployments that `fleet-roll` updates [default: all]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rolled: Option<u32>,
    #[command(flatten)]
    pub(crate) failover: FailoverOptions,
}

#[derive(Clone, Copy, Debug, clap::Args)]
#[group(skip)]
pub(crate) struct FailoverOptions {
    /// Size of pgbench's tables in the `volume-failover-` benchmarks, in GiB
    #[arg(long, default_value_t = 0.1)]
    pub(crate) volume_gib: f64,
    /// Failover delay in the `volume-failover-` benchmarks, in seconds
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(30..=300))]
    pub(crate) failover_seconds: u32,
}

impl Workload {
    fn flags() -> Vec<clap::Id> {
        Self::command().get_arguments().map(|argument| argument.get_id().clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_accepts_binaries_but_no_other_workload() {
        let cases = [
            ("--report --release --mesh m --upstream u --kubelet k --swarm s", true),
            ("--only life- --pods 50 --volume-gib 1 -o json", true),
            ("--report --only life-", false),
            ("--report --pods 50", false),
            ("--report --volume-gib 1", false),
            ("--report -o json", false),
        ];

        for (flags, is_valid) in cases {
            let parsed = Options::try_parse_from(["bench"].into_iter().chain(flags.split(' ')));
            assert_eq!(parsed.is_ok(), is_valid, "{flags}");
        }
    }
}
