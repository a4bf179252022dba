//! What a node costs that has nothing to do: both processes of one of three voters, with pods, and everything on that a cluster can have:
//! probes, Services, a load balancer, a policy, an Ingress, history and kept logs. Main function: [`run`].

use std::{collections::BTreeMap, thread::sleep, time::Duration};

use anyhow::{Context, Result};

use super::{
    lab::Lab,
    pods::CHILDREN,
    row::Measured,
    sample::{cpu_microseconds, ticks},
    sandbox::Sandbox,
};

/// What runs there, on the first node.
const OBJECTS: &str = include_str!("rest.yaml");

/// What each of its five Deployments says.
const REPLICAS: &str = "replicas: 10";

/// What their start set going is over by then.
const SETTLE: Duration = Duration::from_secs(60);

/// A whole number of the periods of all that wakes by the clock: 10 and 30 s.
const MEASURED: Duration = Duration::from_secs(60);

/// Its memory and processor time with so many pods, programs that it runs included; the note has each process' own.
pub(crate) fn run(lab: &mut Lab, pods: u32) -> Result<Measured> {
    let folder = &lab.programs.folder;
    let sandbox = Sandbox::up(&lab.programs.mesh, folder, "bench-rest", 3)?;
    let measured = measure(&sandbox, pods);
    sandbox.down()?;
    measured
}

fn measure(sandbox: &Sandbox, pods: u32) -> Result<Measured> {
    let first = OBJECTS.replacen(REPLICAS, &format!("replicas:  {}", pods / 5 + pods % 5), 1);
    sandbox.deploy(&first.replace(REPLICAS, &format!("replicas: {}", pods / 5)))?;
    let pids = [sandbox.pid(1, "mesh")?, sandbox.pid(1, "dataplane")?];
    // measured: what processes take over time is what this is about
    sleep(SETTLE);
    let of = |pid: u32| anyhow::Ok(cpu_microseconds(&[pid])? + ticks(&pid.to_string(), CHILDREN)?);
    let taken = || anyhow::Ok([of(pids[0])?, of(pids[1])?]);
    let before = taken()?;
    sleep(MEASURED);
    let after = taken()?;
    let cpu = [0, 1].map(|at| (after[at] - before[at]) as f64 / 1e3 / MEASURED.as_secs_f64());
    let (control, data) = (Memory::of(pids[0])?, Memory::of(pids[1])?);
    // Both run the same program, whose pages are there once.
    let program = control.files.max(data.files);
    let note = format!(
        "control {:.1} MiB and {:.1} ms/s, data plane {:.1} and {:.1}, program {program:.1} MiB",
        control.own, cpu[0], data.own, cpu[1]
    );
    Ok(Measured { value: control.own + data.own + program, cpu: cpu.iter().sum(), note, ..Measured::default() })
}

/// Resident memory of a process, in MiB.
struct Memory {
    /// Nobody else's.
    own: f64,
    /// Pages of files: the program's, mostly.
    files: f64,
}

impl Memory {
    fn of(pid: u32) -> Result<Self> {
        let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).context("the process is gone")?;
        let all: BTreeMap<&str, f64> = text.lines().filter_map(row).collect();
        let find = |name: &str| all.get(name).copied().with_context(|| format!("the kernel tells no {name}"));
        let own = find("Anonymous")?;
        Ok(Self { own, files: find("Rss")? - own })
    }
}

/// `Rss:   1024 kB`.
fn row(line: &str) -> Option<(&str, f64)> {
    let (name, size) = line.split_once(':')?;
    let kib: f64 = size.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some((name, kib / 1024.0))
}
