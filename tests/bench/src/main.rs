//! Measures throughput, latency and resource usage. Run it with `cargo xtask bench`. `rows.rs` lists the benchmarks.
//!
//! The load generator is `bin/load`. Everything runs on one machine, including the client. Prefer CPU time per
//! operation to rates when comparing runs, because rates drop when the machine is shared. `--report` runs the
//! published benchmarks with their peers, and writes the results into the documentation.

mod ageing;
mod client;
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
mod options;
mod overlay;
mod pods;
mod process;
mod programs;
mod quiet;
mod report;
mod row;
mod rows;
mod sandbox;
mod swarm;
mod times;
mod traffic;
mod upstream;
mod volumes;
mod wear;
mod whole_node;
mod wireguard;

use std::path::Path;
use std::process::{Command, ExitCode};
use std::thread::ScopedJoinHandle;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;

use self::lab::{Lab, Programs};
use self::options::{Options, Output};
use self::row::Benchmark;
use self::upstream::Binaries;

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
    if options.report {
        return report::run(options);
    }

    let chosen = rows::chosen(&options.workload.only)?;
    let upstream = options.upstream.as_deref().map(|dir| Binaries::find(Some(dir))).transpose()?;
    let profile = if options.release { "release" } else { "fast" };
    let programs = Programs::build(options, profile, &chosen, upstream)?;

    let mut lab = Lab::open(programs, &options.workload)?;
    if options.output == Output::Table {
        println!("profile {profile}; TLS, RBAC and fsync on; client on the same machine; ConfigMaps of 1 KiB\n");
        row::print_header();
    }
    let failed = measure(&chosen, &mut lab, options.output);
    lab.close()?;
    if failed.is_empty() { Ok(()) } else { bail!("{} benchmarks failed:\n{}", failed.len(), failed.join("\n")) }
}

/// Runs the benchmarks and prints each result as it arrives. Returns the failures.
fn measure(rows: &[&Benchmark], lab: &mut Lab, output: Output) -> Vec<String> {
    let mut failed = Vec::new();
    for row in rows {
        let load = load_average().unwrap_or_default();
        match (row.measure(lab), output) {
            (Ok(outcome), Output::Table) => row.print(&outcome.measured, load),
            (Ok(outcome), Output::Json) => println!("{}", row.json(&outcome, load)),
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
