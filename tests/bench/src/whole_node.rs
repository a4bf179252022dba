//! Compares a whole Mesh node with upstream's kubelet, counting containerd and the shims on both sides.
//!
//! Mesh's results include its control plane, proxy and DNS. The kubelet's include no API server, kube-proxy, CoreDNS or
//! pause containers.

mod machine;
mod usage;

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cluster::BUSYBOX;
use testkit::system;

use self::machine::{Agent, Machine};
use self::usage::Usage;
use crate::lab::Lab;
use crate::row::Measurement;

/// A shim first returns its unused memory after 30 s.
const SETTLE: Duration = Duration::from_secs(30);

/// A multiple of the shims' and the kubelets' periodic timers.
const MEASURED: Duration = Duration::from_secs(60);

/// The results of one run, in order.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Phase {
    Start,
    Idle,
}

/// Returns one phase's result. The first call measures both.
pub(crate) fn run(lab: &mut Lab, phase: Phase) -> Result<Measurement> {
    lab.shared_run("whole node", phase as usize, compare)
}

fn compare(lab: &Lab) -> Result<Vec<Measurement>> {
    let kubelet = lab.programs.kubelet.clone().or_else(|| system::find("kubelet"));
    let kubelet = kubelet.map(|path| path.canonicalize().with_context(|| format!("--kubelet {}", path.display())));

    let mut agents = vec![Agent::Mesh(lab.programs.mesh.canonicalize()?)];
    agents.extend(kubelet.transpose()?.map(Agent::Kubelet));

    // The nodes start their pods in turn, and are then idle during the same minute.
    let mut machines = Vec::new();
    let mut starts = Vec::new();
    for agent in agents {
        let machine = Machine::start(&lab.programs, agent)?;
        starts.push(start_pods(&machine, lab.node_pods)?);
        machines.push(machine);
    }

    // awaited: the shims' release of unused memory, which nothing signals
    sleep(SETTLE);
    let before = machines.iter().map(Usage::of).collect::<Result<Vec<_>>>()?;
    // awaited: the end of the measurement
    sleep(MEASURED);
    let idle = machines.iter().zip(&before).map(|(machine, before)| Ok(Usage::of(machine)?.since(before, MEASURED)));
    let idle = idle.collect::<Result<Vec<_>>>()?;

    Ok(vec![combine(&starts, lab.node_pods, ["s", "ms/pod"]), combine(&idle, lab.node_pods, ["MiB", "ms/s"])])
}

/// Measures the time from creating a Deployment until all its pods are ready.
fn start_pods(machine: &Machine, pods: u32) -> Result<Measurement> {
    let empty = Usage::of(machine)?;

    let started = Instant::now();
    machine.kubectl(&format!("create deployment idle --image={BUSYBOX} --replicas={pods} -- sleep 86400"))?;
    machine.kubectl("rollout status deployment/idle --timeout=300s")?;
    let value = started.elapsed().as_secs_f64();

    let cpu = (Usage::of(machine)?.cpu_milliseconds() - empty.cpu_milliseconds()) / f64::from(pods);
    Ok(Measurement { value, cpu, note: format!("{:.0} MiB without pods", empty.mebibytes()), latency: None })
}

/// Adds the kubelet's result, which is the second, to the note of Mesh's.
fn combine(results: &[Measurement], pods: u32, [unit, cpu_unit]: [&str; 2]) -> Measurement {
    let peer = match results.get(1) {
        Some(peer) => format!("upstream {:.1} {unit} and {:.1} {cpu_unit} ({})", peer.value, peer.cpu, peer.note),
        None => "upstream NOT MEASURED: pass --kubelet FILE, or put kubelet on the PATH".to_owned(),
    };
    Measurement { note: format!("{pods} pods; {}; {peer}", results[0].note), ..results[0] }
}
