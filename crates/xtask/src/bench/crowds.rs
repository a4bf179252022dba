//! What many objects and many clients at once cost a node. Each row has a node of its own, whose memory nothing else has used.

use anyhow::Result;

use super::{costs::memory, lab::Lab, node::Node, row::Measured, sample::Sample};

/// Number of that node.
const SPARE: u16 = 1;

/// So many make a list of 25 MB.
const LISTED: u32 = 18_000;

/// So many fill all that is bounded: window, log and remembered requests.
const WARMING: u32 = 50_000;

/// Clients whose memory is measured.
const CLIENTS: u32 = 100;

/// Events that reach 10,000 watchers a second.
pub(crate) fn watchers(lab: &mut Lab) -> Result<Measured> {
    let (sample, added) = on_filled(lab, LISTED, "crowd-watchers", 10_000, "VmHWM")?;
    Ok(Measured { latency: None, note: format!("{added:.0} MiB added"), ..Measured::rate(&sample) })
}

/// The most memory that a hundred clients of a load add.
pub(crate) fn peak(lab: &mut Lab, load: &str) -> Result<Measured> {
    let (sample, value) = on_filled(lab, LISTED, load, CLIENTS, "VmHWM")?;
    Ok(Measured { value, cpu: sample.cpu / 1e3, ..Measured::default() })
}

/// The memory that more objects add, beside their JSON.
pub(crate) fn state(lab: &mut Lab) -> Result<Measured> {
    let count = 2 * WARMING;
    let (sample, added) = on_filled(lab, WARMING, "crowd-fill", count, "VmRSS")?;
    let value = added * f64::from(1 << 20) / (f64::from(count) * sample.bytes as f64);
    let note = format!("{count} ConfigMaps of {} bytes, {added:.0} MiB", sample.bytes);
    Ok(Measured { value, cpu: sample.cpu, note, latency: None })
}

/// A load on a node with so many objects, and by how many MiB a figure of its memory is above what was resident before.
fn on_filled(lab: &Lab, objects: u32, load: &str, count: u32, figure: &str) -> Result<(Sample, f64)> {
    let mut node: Node = lab.spare(SPARE);
    node.start(None)?;
    node.ready()?;
    let (kubeconfig, pid) = (node.ask(&["kubeconfig"])?, node.pid()?);
    lab.load_at("crowd-fill", objects, &node.server, &kubeconfig, &[pid])?;
    // The peak counts from here: proc_pid_clear_refs(5).
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
    let before = memory(pid, "VmRSS")?;
    let sample = lab.load_at(load, count, &node.server, &kubeconfig, &[pid]);
    let added = memory(pid, figure)? - before;
    node.wipe()?;
    Ok((sample?, added))
}
