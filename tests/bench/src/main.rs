//! Measures throughput, latency and resource usage. Run it with `cargo xtask bench`. `rows.rs` lists the benchmarks.
//!
//! The load generator is `bin/load`. Everything runs on one machine, including the client. Prefer CPU time per
//! operation to rates when comparing runs, because rates drop when the machine is shared. The lifecycle benchmarks can
//! run upstream's control plane too. For the API benchmarks, its results are recorded in the benchmark list.

mod churn;
mod concurrency;
mod costs;
mod death;
mod fleet;
mod idle;
mod ingress;
mod lab;
mod lifecycle;
mod nat;
mod node;
mod overlay;
mod pods;
mod process;
mod quiet;
mod row;
mod rows;
mod sandbox;
mod swarm;
mod times;
mod traffic;
mod upstream;
mod volumes;
mod whole_node;
mod wireguard;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::thread::ScopedJoinHandle;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use testkit::build::build;

use self::lab::{Lab, Programs};
use self::row::Benchmark;
use self::rows::BENCHMARKS;

/// The targets to build besides the binary under test: the load generator and the scheduler benchmark.
const BUILT: &[&str] = &["-p", "mesh", "-p", "bench", "-p", "scheduler", "--bin", "load", "--example", "bench"];

/// The name prefix of the large-cluster benchmarks, and the target that they need.
const FLEET: (&str, &[&str]) = ("fleet-", &["-p", "actors", "--example", "swarm"]);

/// The only target that the lifecycle and audit benchmarks need.
const LOAD: &[&str] = &["-p", "bench", "--bin", "load"];

/// The name prefixes of the benchmarks that need only the binary under test.
const WITHOUT_LOAD: &[&str] =
    &["churn", "nat-", "volume-", "quiet-", "dead-machine", "ingress-", "dns-", "overlay-", "node-"];

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Output {
    /// A human-readable table.
    Table,
    /// One JSON object per line.
    Json,
}

/// Benchmark requests, scheduling, memory, startup, pods, failover and network traffic against reference values
#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask bench")]
pub(crate) struct Options {
    /// Run only the benchmarks whose name starts with one of these comma-separated prefixes [default: all]
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    only: Vec<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    /// Use the release profile instead of `fast`. Building it takes many minutes
    #[arg(long)]
    release: bool,
    /// Benchmark this binary instead of building one, for example another release
    #[arg(long, value_name = "FILE")]
    mesh: Option<PathBuf>,
    /// Also run the `life-` benchmarks on etcd, kube-apiserver, kube-controller-manager and kube-scheduler from this
    /// directory. Needs openssl and curl
    #[arg(long, value_name = "DIR")]
    upstream: Option<PathBuf>,
    /// Upstream's kubelet, for the `node-` benchmarks [default: the one on the PATH, if any]
    #[arg(long, value_name = "FILE")]
    kubelet: Option<PathBuf>,
    /// Number of pods in the `node-` benchmarks
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=110))]
    node_pods: u32,
    /// Number of Ingresses in the `ingress-routes-` benchmarks
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    routes: u32,
    /// Number of WebSockets in `ingress-ws-plain`. `ingress-ws-tls` opens a fifth as many
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    websockets: u32,
    /// Number of pods in the `life-` benchmarks, rounded down to a multiple of five
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(5..=30_000))]
    pods: u32,
    /// Duration of each throughput measurement, in seconds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Number of repetitions of the startup benchmarks. Pod, container and failover benchmarks run four times as many
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..=1000))]
    repeats: u16,
    /// Duration of `nat-elections`, in minutes
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    election_minutes: u32,
    /// Duration of each `quiet-` measurement, in minutes. The default covers a report of every node's status
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    quiet_minutes: u32,
    /// Number of workers in the `fleet-` benchmarks. Each uses about 8 MiB of disk and of memory
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(3..=16_000))]
    workers: u32,
    /// Number of Deployments in the `fleet-` benchmarks, each with six pods and a Service
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    deployments: u32,
    /// Maximum number of Deployments that `fleet-roll` updates [default: all]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rolled: Option<u32>,
    #[command(flatten)]
    failover: volumes::failover::Options,
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Builds the binaries, runs the benchmarks and prints the results.
///
/// # Errors
/// Fails if a build, a node or a request fails. The remaining benchmarks still run.
fn run(options: &Options) -> Result<()> {
    let chosen = chosen(&options.only)?;
    let root = workspace_root();
    let profile = if options.release { "release" } else { "fast" };
    let binary: &[&str] = if options.mesh.is_some() { &[] } else { &["-p", "mesh", "--bin", "mesh"] };
    let all_start_with = |prefix| chosen.iter().all(|row| row.name.starts_with(prefix));
    let needs_load = |row: &&Benchmark| !WITHOUT_LOAD.iter().any(|prefix| row.name.starts_with(prefix));
    let load = match () {
        () if !chosen.iter().any(needs_load) => &[],
        () if all_start_with("life-") || all_start_with("audit-") => LOAD,
        () => BUILT,
    };
    let swarm = if chosen.iter().any(|row| row.name.starts_with(FLEET.0)) { FLEET.1 } else { &[] };
    let targets = [load, binary, swarm].concat();
    let built = if targets.is_empty() { BTreeMap::new() } else { build(root, profile, &targets)? };
    let programs = Programs {
        mesh: options.mesh.as_ref().or(built.get("mesh")).context("cargo did not build mesh")?.clone(),
        load: built.get("load").cloned(),
        scheduler: built.get("bench").cloned(),
        swarm: built.get("swarm").cloned(),
        upstream: options.upstream.clone(),
        kubelet: options.kubelet.clone(),
        dir: root.join("target/bench"),
    };
    cluster::use_binary(&programs.mesh)?;

    let mut lab = Lab::open(programs, options)?;
    if options.output == Output::Table {
        println!("profile {profile}; TLS, RBAC and fsync on; client on the same machine; ConfigMaps of 1 KiB\n");
        row::print_header();
    }
    let failed = measure(&chosen, &mut lab, options.output);
    lab.close()?;
    if failed.is_empty() { Ok(()) } else { bail!("{} benchmarks failed:\n{}", failed.len(), failed.join("\n")) }
}

fn chosen(only: &[String]) -> Result<Vec<&'static Benchmark>> {
    let names = || BENCHMARKS.iter().map(|row| row.name).collect::<Vec<_>>().join(", ");
    if let Some(unknown) = only.iter().find(|name| !BENCHMARKS.iter().any(|row| row.name.starts_with(name.as_str()))) {
        bail!("--only {unknown}: no benchmark name starts with this; the benchmarks are {}", names());
    }
    Ok(BENCHMARKS.iter().filter(|row| only.is_empty() || only.iter().any(|name| row.name.starts_with(name))).collect())
}

/// Runs the benchmarks and prints each result as it arrives. Returns the failures.
fn measure(rows: &[&Benchmark], lab: &mut Lab, output: Output) -> Vec<String> {
    let mut failed = Vec::new();
    for row in rows {
        let load = load_average().unwrap_or_default();
        match ((row.run)(lab), output) {
            (Ok(measured), Output::Table) => row.print(&measured, load),
            (Ok(measured), Output::Json) => println!("{}", row.json(&measured, load)),
            (Err(error), _) => {
                eprintln!("{:<21} {error:#}", row.name);
                failed.push(format!("{}: {error:#}", row.name));
            }
        }
    }
    failed
}

fn workspace_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is in `tests/bench`")
}

/// Returns the one-minute load average. Other load on the machine distorts the results.
fn load_average() -> Result<f64> {
    let text = std::fs::read_to_string("/proc/loadavg").context("cannot read the load average")?;
    Ok(text.split(' ').next().unwrap_or_default().parse()?)
}

/// Runs a command and returns its standard output.
///
/// # Errors
/// Fails with the command's standard error if it exits with an error.
fn output_of(command: &mut Command) -> Result<String> {
    let args_text = command.get_args().map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>().join(" ");
    let program = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("cannot run {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {args_text}: {}", errors.trim());
    Ok(String::from_utf8(output.stdout)?)
}

/// Waits for a thread, and passes on its panic.
fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_benchmarks_by_name_prefix() {
        let names = |only: &str| -> Vec<&str> {
            let only: Vec<String> = only.split(',').map(Into::into).collect();
            chosen(&only).expect("known names").iter().map(|row| row.name).collect()
        };
        assert_eq!(names("net-,list"), ["list", "net-pods", "net-wireguard", "net-veth", "net-lossy"]);
        assert_eq!(chosen(&[]).expect("all").len(), BENCHMARKS.len());
        let error = chosen(&["nothing".into()]).expect_err("no such benchmark").to_string();
        assert!(error.contains("nothing") && error.contains("create-1"), "{error}");
    }
}
