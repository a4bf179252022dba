//! Runs a simulation in a child process, where its randomness is fixed (`entropy.c`) and a panic becomes a finding.

use std::num::NonZeroUsize;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::plan::Scenario;
use crate::recovery::PreRecovery;
use crate::{Plan, Report, invariants};

/// The result of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// A hash of everything that happened.
    pub trace: String,
    /// The violated invariants, as name and message, in the order of detection.
    pub violated: Vec<(String, String)>,
    /// Human-readable statistics of the run.
    pub summary: String,
    /// Elapsed virtual time, in milliseconds.
    pub simulated: u64,
}

/// The unit of process CPU times in `/proc`, in ticks per second, regardless of the kernel's own tick rate.
const USER_HZ: f64 = 100.0;

/// Runs one seed of a scenario with the given `sim` binary.
///
/// # Panics
/// Panics if the binary cannot be started.
pub fn run(binary: &Path, seed: u64, scenario: Scenario) -> Findings {
    let mut command = Command::new(binary);
    command.arg(seed.to_string()).arg(scenario.name()).stderr(Stdio::null());
    let output = command.output().expect("the sim binary starts");

    let mut findings = parse(&String::from_utf8_lossy(&output.stdout));
    if findings.trace.is_empty() {
        findings.violated.push(("survival".into(), format!("the run ended with {}", output.status)));
    }

    findings
}

/// Runs the seeds with one process per core, and returns the findings sorted by seed.
///
/// # Panics
/// Panics if the binary cannot be started.
pub fn run_all(binary: &Path, seeds: &[u64], scenario: Scenario) -> Vec<(u64, Findings)> {
    let next = AtomicUsize::new(0);
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let work = || {
        let mut found = Vec::new();
        while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
            found.push((*seed, run(binary, *seed, scenario)));
        }
        found
    };

    let mut all: Vec<(u64, Findings)> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("the only possible panic is a missing binary"))
            .collect()
    });

    all.sort_unstable_by_key(|(seed, _)| *seed);
    all
}

/// Summarizes the simulated time and CPU cost of the runs in one line. They must have been this process's only
/// children.
#[must_use]
pub fn cost_summary(runs: &[(u64, Findings)]) -> String {
    let simulated_seconds =
        Duration::from_millis(runs.iter().map(|(_, findings)| findings.simulated).sum()).as_secs_f64();
    let hours = simulated_seconds / 3600.0;
    let took = children_time();
    format!(
        "{} runs, {hours:.2} cluster-hours in {took:.0} s of a core: {:.0} times real time",
        runs.len(),
        simulated_seconds / took
    )
}

/// Returns the CPU seconds of this process's exited children (`cutime` and `cstime` in proc_pid_stat(5)), or NaN if
/// unavailable.
fn children_time() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let times: Vec<f64> = fields.skip(13).take(2).filter_map(|field| field.parse().ok()).collect();
    if times.len() == 2 { times.iter().sum::<f64>() / USER_HZ } else { f64::NAN }
}

/// Parses the output of [`print`].
fn parse(text: &str) -> Findings {
    let mut findings = Findings::default();
    for line in text.lines() {
        match line.split_once(' ') {
            Some(("trace", hash)) => findings.trace = hash.into(),
            Some(("summary", summary_text)) => findings.summary = summary_text.into(),
            Some(("simulated", time)) => findings.simulated = time.parse().unwrap_or(0),
            Some(("violated", rest)) => {
                let (name, message) = rest.split_once(' ').unwrap_or((rest, ""));
                findings.violated.push((name.into(), message.into()));
            }
            _ => {}
        }
    }

    findings
}

/// Runs a simulation in this process and prints the result. Returns whether all invariants held.
#[must_use]
pub fn print(seed: u64, scenario: Scenario) -> bool {
    let report = crate::run(seed, &Plan::of(scenario));
    let violated = invariants::violated(&report);

    for (name, message) in &violated {
        println!("violated {name} {}", message.replace('\n', " "));
    }

    println!("summary {}", summary(&report));
    println!("simulated {}", report.simulated.as_millis());
    println!("trace {:016x}", report.trace);
    violated.is_empty()
}

fn summary(report: &Report) -> String {
    let Report { operations, simulated, real, faults, pre_recovery: before, .. } = report;
    let lost = before.as_ref().map_or(0, PreRecovery::lost);
    let speedup = simulated.as_secs_f64() / real.as_secs_f64();
    format!(
        "{} operations, {simulated:?} in {real:?}, {speedup:.0} times real time, {lost} lost, {faults:?}",
        operations.len()
    )
}
