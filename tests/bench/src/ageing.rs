//! Measures what grows on a node that runs for a year.
//!
//! One node with sleeping pods runs identical rounds of churn, and its clocks advance by two weeks after each. It is
//! then restarted on a data directory whose archives are full.

mod clocks;
mod retention;
mod round;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cluster::Sandbox;
use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;

use self::clocks::Clocks;
use crate::lab::Lab;
use crate::process::Memory;
use crate::row::{Measurement, Outcome};
use crate::sandbox::{self, SandboxExt};
use crate::{output_of, quiet};

const NODE: &str = "node-1";
const PODS: u32 = 20;

const ROUNDS: u32 = 26;

/// In these rounds the watch history, the log cache and the table of request IDs fill.
const WARM_UP_ROUNDS: u32 = 6;

pub(crate) const MEASURED_ROUNDS: u32 = ROUNDS - WARM_UP_ROUNDS;
pub(crate) const CRD_CHANGES: u32 = MEASURED_ROUNDS * round::CRD_CHANGES;

/// The clocks advance twice after a round, because some work needs a quiet period after the one in which it became due.
const JUMP: Duration = Duration::from_secs(7 * 86_400);
const JUMPS_PER_ROUND: u32 = 2;

/// Time for the work that a jump has made due.
const CATCH_UP: Duration = Duration::from_secs(3);

/// The idle time that is measured after each round. It is the period of most timers.
const ROUND_SAMPLE: Duration = Duration::from_secs(10);

/// Time for the work after a start or after the last round, and the idle time that is then measured.
const SETTLE: Duration = Duration::from_secs(30);
const LONG_SAMPLE: Duration = Duration::from_secs(60);

/// The resources of the control process and the data plane after a round.
#[derive(Clone, Copy, Debug)]
struct Usage {
    mebibytes: f64,
    descriptors: f64,
    /// The files and directories in the data directory.
    files: f64,
    /// Milliseconds of CPU time per second.
    idle_cpu: f64,
}

/// Reports by how much the anonymous memory grew in the measured rounds, according to the line that fits them best.
pub(crate) fn growth(lab: &mut Lab) -> Result<Outcome> {
    lab.shared_run("ageing", 0, run)
}

/// Reports the higher idle CPU time of the aged node and of the one with full archives, relative to a new one.
pub(crate) fn idle(lab: &mut Lab) -> Result<Outcome> {
    lab.shared_run("ageing", 1, run)
}

fn run(lab: &Lab) -> Result<Vec<Outcome>> {
    let mut clocks = Clocks::starting_ago(JUMP * JUMPS_PER_ROUND * ROUNDS)?;
    let sandbox = sandbox::start_with(&clocks.launcher(), "bench-ageing", "--nodes 1", 0)?;
    sandbox.deploy_sleepers(PODS)?;

    let new_start = restart(&sandbox, &clocks, |_| Ok(()))?;
    let new_cpu = settled_cpu(&sandbox)?;

    let pids = processes(&sandbox)?;
    let mut rounds = Vec::new();
    for number in 0..ROUNDS {
        round::run(&sandbox, &format!("round-{number}"), lab.round_jobs)?;
        for _ in 0..JUMPS_PER_ROUND {
            clocks.advance(JUMP)?;
            quiet::idle(CATCH_UP);
        }

        let usage = usage(&sandbox)?;
        eprintln!("round {number}: {usage:.1?}");
        rounds.push(usage);
    }

    let aged_cpu = settled_cpu(&sandbox)?;
    ensure!(processes(&sandbox)? == pids, "a process was restarted, which hides its growth");

    let full_start = restart(&sandbox, &clocks, retention::fill)?;
    let full_cpu = settled_cpu(&sandbox)?;

    let measured = &rounds[WARM_UP_ROUNDS as usize..];
    let gain =
        |field: fn(&Usage) -> f64| slope(&Vec::from_iter(measured.iter().map(field))) * f64::from(MEASURED_ROUNDS);
    let descriptors = gain(|usage| usage.descriptors);
    let files = gain(|usage| usage.files);

    let note = format!("{descriptors:+.1} descriptors, {files:+.1} files");
    let growth =
        Measurement { value: gain(|usage| usage.mebibytes), cpu: gain(|usage| usage.idle_cpu), latency: None, note };
    let growth = Outcome::from(growth).with_detail("descriptors", descriptors).with_detail("files", files);

    let note =
        format!("new {new_cpu:.1}, full archives {full_cpu:.1} ms/s; start {new_start:.1}, full {full_start:.1} s");
    let idle =
        Outcome::from(Measurement { value: aged_cpu.max(full_cpu) / new_cpu, cpu: aged_cpu, latency: None, note })
            .with_detail("newMillisecondsPerSecond", new_cpu)
            .with_detail("fullMillisecondsPerSecond", full_cpu)
            .with_detail("newStartSeconds", new_start)
            .with_detail("fullStartSeconds", full_start);

    Ok(vec![growth, idle])
}

/// Cuts the node's power and changes its data directory. Returns the seconds from its start until it is ready.
fn restart(sandbox: &Sandbox, clocks: &Clocks, change: impl FnOnce(&Path) -> Result<()>) -> Result<f64> {
    sandbox.dev(&format!("kill {NODE}"))?;
    change(&sandbox.data_dir(NODE))?;
    nix::unistd::sync();

    let started = Instant::now();
    sandbox.dev_with(&clocks.launcher(), &format!("start {NODE}"))?;
    sandbox.run_mesh(NODE, "status --wait")?;
    Ok(started.elapsed().as_secs_f64())
}

fn processes(sandbox: &Sandbox) -> Result<[u32; 2]> {
    Ok([sandbox.pid(NODE, "mesh")?, sandbox.pid(NODE, "dataplane")?])
}

fn usage(sandbox: &Sandbox) -> Result<Usage> {
    let pids = processes(sandbox)?;
    let idle_cpu = idle_cpu(&pids, ROUND_SAMPLE)?;
    let files = output_of(Command::new("find").arg(sandbox.data_dir(NODE)).args(["-xdev", "-printf", "."]))?.len();

    let mut usage = Usage { mebibytes: 0.0, descriptors: 0.0, files: files as f64, idle_cpu };
    for pid in pids {
        usage.mebibytes += Memory::of(pid)?.own;
        usage.descriptors += fs::read_dir(format!("/proc/{pid}/fd"))?.count() as f64;
    }
    Ok(usage)
}

fn settled_cpu(sandbox: &Sandbox) -> Result<f64> {
    quiet::idle(SETTLE);
    let cpu = idle_cpu(&processes(sandbox)?, LONG_SAMPLE)?;

    // A node without its pods would be quiet too.
    sandbox.run_kubectl(&["wait", "--for=condition=Ready", "pods", "--selector=app=sleepers", "--timeout=0"])?;
    Ok(cpu)
}

/// Returns milliseconds of CPU time per second. The clock ticks in `/proc` would be too coarse for a short sample.
fn idle_cpu(pids: &[u32], sample: Duration) -> Result<f64> {
    let of = |pid: &u32| Ok(Duration::from(clock_gettime(clock_getcpuclockid(Pid::from_raw(pid.cast_signed()))?)?));
    let used = || pids.iter().map(of).sum::<Result<Duration>>();

    let before = used()?;
    quiet::idle(sample);
    Ok((used()? - before).as_secs_f64() * 1e3 / sample.as_secs_f64())
}

/// Returns the slope of the least-squares line through evenly spaced values.
fn slope(values: &[f64]) -> f64 {
    let middle = (values.len() - 1) as f64 / 2.0;
    let distance = |index: usize| index as f64 - middle;

    let covariance: f64 = values.iter().enumerate().map(|(index, value)| distance(index) * value).sum();
    covariance / (0..values.len()).map(|index| distance(index).powi(2)).sum::<f64>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slope_ignores_the_level_and_symmetric_noise() {
        assert_eq!(slope(&[7.0, 7.0, 7.0]), 0.0);
        assert_eq!(slope(&[100.0, 102.0, 104.0, 106.0]), 2.0);
        assert_eq!(slope(&[5.0, 9.0, 9.0, 5.0]), 0.0);
    }
}
