//! Measures pod startup time, and for comparison the time that `ctr` takes for a container of the same image.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::Result;
use bench::{Sample, cpu_microseconds, ticks};
use cluster::BUSYBOX;
use testkit::image::Image;

use crate::lab::Lab;
use crate::output_of;
use crate::row::Measurement;

/// Sequential containers per repetition.
const PODS: u32 = 4;

/// The containerd namespace for the `ctr` containers.
const NAMESPACE: &str = "bench";

/// Index of the exited children's CPU time in `/proc/PID/stat`, counted after the process name.
pub(crate) const CHILDREN: usize = 13;

/// Starts pods through the API, including scheduling. CPU time covers `mesh`, its data plane and containerd.
pub(crate) fn run(lab: &mut Lab, load: &str) -> Result<Measurement> {
    let count = PODS * u32::from(lab.repeats);
    let sandbox = lab.sandbox()?;
    let parts = ["mesh", "dataplane", "containerd"];
    let pids = parts.iter().map(|part| sandbox.pid("node-1", part)).collect::<Result<Vec<_>>>()?;
    let kubeconfig = sandbox.dev("kubeconfig node-1")?;

    Ok(Measurement::time(&lab.load_at(load, count, &kubeconfig, &pids)?))
}

/// Runs `ctr run`. CPU time covers `ctr` and containerd.
pub(crate) fn ctr(lab: &mut Lab) -> Result<Measurement> {
    let count = PODS * u32::from(lab.repeats);
    let archive = lab.programs.dir.join("busybox.tar");
    let sandbox = lab.sandbox()?;
    let socket = sandbox.run_dir("node-1").join("containerd.sock");
    let containerd = sandbox.pid("node-1", "containerd")?;

    Image::busybox(BUSYBOX)?.write(&archive)?;
    run_ctr(&socket, &["images", "import", &archive.to_string_lossy()])?;

    let began = Instant::now();
    let mut cpu = 0;
    let mut latencies = Vec::new();
    // The first run is a warm-up and is not counted.
    for number in 0..=count {
        let name = format!("bench-{number}");
        let taken = || Ok::<_, anyhow::Error>(cpu_microseconds(&[containerd])? + ticks("self", CHILDREN)?);
        let start = Instant::now();
        let before = taken()?;
        run_ctr(&socket, &["run", "-d", BUSYBOX, &name, "sleep", "300"])?;
        if number > 0 {
            latencies.push(start.elapsed());
            cpu += taken()? - before;
        }
        run_ctr(&socket, &["task", "rm", "-f", &name])?;
        run_ctr(&socket, &["container", "rm", &name])?;
    }
    Ok(Measurement::time(&Sample::new(u64::from(count), latencies, began.elapsed(), cpu)))
}

fn run_ctr(socket: &Path, arguments: &[&str]) -> Result<String> {
    output_of(Command::new("ctr").arg("--address").arg(socket).args(["-n", NAMESPACE]).args(arguments))
}
