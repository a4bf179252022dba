//! Benchmarks of a node's memory and CPU time, idle and under load, and of the scheduler alone.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use bench::cpu_microseconds;

use crate::lab::Lab;
use crate::node;
use crate::output_of;
use crate::row::Measurement;

/// Time for startup work to finish before idle usage is measured.
const SETTLE: Duration = Duration::from_secs(10);

/// Duration of the idle measurement.
const IDLE: Duration = Duration::from_secs(20);

/// Pods bound through the API.
const PODS: u32 = 2_000;

/// Number of the node used for the scheduling benchmark. It is separate because fake Nodes would affect other
/// benchmarks.
const SPARE: u16 = 1;

/// Measures one process of an idle node, in a two-node cluster that can run pods.
pub(crate) fn idle(lab: &mut Lab, part: &str) -> Result<Measurement> {
    let pid = lab.sandbox()?.pid("node-1", part)?;
    // awaited: the end of the startup work, which nothing signals
    sleep(SETTLE);
    let before = cpu_microseconds(&[pid])?;
    // awaited: the end of the measurement
    sleep(IDLE);
    let cpu = (cpu_microseconds(&[pid])? - before) as f64 / 1e3 / IDLE.as_secs_f64();
    Ok(Measurement { value: resident(pid)?, cpu, note: "two nodes, no pods".into(), ..Measurement::default() })
}

/// Measures the memory of the node that served the request benchmarks, after more load.
pub(crate) fn loaded(lab: &mut Lab) -> Result<Measurement> {
    let sample = lab.load("create", 64)?;
    let pid = lab.node()?.pid()?;
    let note = format!("{} more ConfigMaps of 1 KiB", sample.operations);
    Ok(Measurement { value: resident(pid)?, cpu: sample.cpu, note, ..Measurement::default() })
}

/// Measures the scheduler crate placing pods sequentially.
pub(crate) fn scheduler_alone(lab: &mut Lab) -> Result<Measurement> {
    let program = lab.programs.scheduler.as_ref().context("cargo did not build the scheduler benchmark")?;
    let printed = output_of(&mut Command::new(program))?;
    let line = printed.lines().next().context("the scheduler benchmark printed nothing")?;
    let numbers: Vec<f64> = line.split(' ').filter_map(|word| word.parse().ok()).collect();
    let [pods, nodes, value, cpu] = numbers[..] else { anyhow::bail!("unexpected output: {line}") };
    Ok(Measurement { value, cpu, note: format!("{pods} pods on {nodes} nodes"), ..Measurement::default() })
}

/// Measures creating and binding pods through the API, on a dedicated node.
pub(crate) fn scheduler(lab: &mut Lab) -> Result<Measurement> {
    let node = lab.start_spare(SPARE)?;
    let sample = lab.load_at("schedule", PODS, &node::kubeconfig(&node)?, &[node.pid()?])?;

    Ok(Measurement { note: "create included, 100 nodes".into(), ..Measurement::rate(&sample) })
}

/// Returns a process's resident memory in MiB.
pub(crate) fn resident(pid: u32) -> Result<f64> {
    memory(pid, "VmRSS")
}

/// Returns a memory field of `proc_pid_status(5)` in MiB.
pub(crate) fn memory(pid: u32, field: &str) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).context("the process has exited")?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let line = line.with_context(|| format!("no {field}"))?;
    let kib: f64 = line.trim().trim_end_matches("kB").trim().parse()?;
    Ok(kib / 1024.0)
}
