//! Measures the resource usage of an idle node: both processes of one of three voters. It has pods and all features in
//! use: probes, Services, a load balancer, a network policy, an Ingress, and metric and log history.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use bench::{cpu_microseconds, ticks};
use cluster::Sandbox;

use crate::pods::CHILDREN;
use crate::process::Memory;
use crate::row::Measurement;
use crate::sandbox::{self, SandboxExt};

/// The workload, which runs on the first node.
const OBJECTS: &str = include_str!("rest.yaml");

/// The replica count in each of the five Deployments.
const REPLICAS: &str = "replicas: 10";

/// Time for startup work to finish.
const SETTLE: Duration = Duration::from_secs(60);

/// A multiple of all periodic timers (10 s and 30 s).
const MEASURED: Duration = Duration::from_secs(60);

/// Measures memory and CPU time with this many pods, including child processes. The note has the breakdown by process.
pub(crate) fn run(pods: u32) -> Result<Measurement> {
    measure(&sandbox::start("bench-rest", "--nodes 3")?, pods)
}

fn measure(sandbox: &Sandbox, pods: u32) -> Result<Measurement> {
    let first = OBJECTS.replacen(REPLICAS, &format!("replicas:  {}", pods / 5 + pods % 5), 1);
    sandbox.deploy(&first.replace(REPLICAS, &format!("replicas: {}", pods / 5)))?;
    let pids = [sandbox.pid("node-1", "mesh")?, sandbox.pid("node-1", "dataplane")?];
    // awaited: the end of the startup work, which nothing signals
    sleep(SETTLE);
    let of = |pid: u32| anyhow::Ok(cpu_microseconds(&[pid])? + ticks(&pid.to_string(), CHILDREN)?);
    let taken = || anyhow::Ok([of(pids[0])?, of(pids[1])?]);
    let before = taken()?;
    // awaited: the end of the measurement
    sleep(MEASURED);
    let after = taken()?;
    let cpu = [0, 1].map(|at| (after[at] - before[at]) as f64 / 1e3 / MEASURED.as_secs_f64());
    let control = Memory::of(pids[0])?;
    let data = Memory::of(pids[1])?;
    // Both processes run the same binary, so its pages are counted once.
    let program = control.files.max(data.files);
    let helpers = helper_memory(pids[0])?;
    let note = format!(
        "control {:.1} MiB and {:.1} ms/s, data plane {:.1} and {:.1}, binary {program:.1} MiB; \
         shims and loggers add {helpers:.1} MiB, {:.2} per pod",
        control.own,
        cpu[0],
        data.own,
        cpu[1],
        helpers / f64::from(pods)
    );
    Ok(Measurement { value: control.own + data.own + program, cpu: cpu.iter().sum(), note, ..Measurement::default() })
}

/// Returns the anonymous memory of the shims and loggers in the network namespace of a node's process, in MiB.
fn helper_memory(node: u32) -> Result<f64> {
    let namespace = |pid: u32| std::fs::read_link(format!("/proc/{pid}/ns/net")).ok();
    let is_helper = |pid: &u32| {
        let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        namespace(*pid) == namespace(node) && (command.contains("containerd-shim") || command.contains("\0logger\0"))
    };
    let pids = std::fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(is_helper).map(|pid| Ok(Memory::of(pid)?.own)).sum()
}
