//! Benchmarks with many objects and many concurrent clients. Each uses a fresh node, so that earlier memory use does
//! not affect it.

use anyhow::Result;
use bench::Sample;

use crate::costs::memory;
use crate::lab::Lab;
use crate::node;
use crate::process;
use crate::row::Measurement;

/// The number of that node.
const SPARE: u16 = 1;

/// Enough objects for a 25 MB list.
const LISTED: u32 = 18_000;

/// Enough objects to fill all bounded buffers: the watch window, the log and the request cache.
const WARMING: u32 = 50_000;

/// Number of clients whose memory cost is measured.
const CLIENTS: u32 = 100;

/// Measures events per second delivered to 10,000 watchers.
pub(crate) fn watchers(lab: &mut Lab) -> Result<Measurement> {
    let (sample, added) = on_filled(lab, LISTED, "crowd-watchers", 10_000, "VmHWM")?;
    Ok(Measurement { latency: None, note: format!("{added:.0} MiB added"), ..Measurement::rate(&sample) })
}

/// Measures the peak memory that a hundred clients add.
pub(crate) fn peak(lab: &mut Lab, load: &str) -> Result<Measurement> {
    let (sample, value) = on_filled(lab, LISTED, load, CLIENTS, "VmHWM")?;
    Ok(Measurement { value, cpu: sample.cpu / 1e3, ..Measurement::default() })
}

/// Measures the memory that additional objects use, relative to their JSON size.
pub(crate) fn state(lab: &mut Lab) -> Result<Measurement> {
    let count = 2 * WARMING;
    let (sample, added) = on_filled(lab, WARMING, "crowd-fill", count, "VmRSS")?;
    let value = added * f64::from(1 << 20) / (f64::from(count) * sample.bytes as f64);
    let note = format!("{count} ConfigMaps of {} bytes, {added:.0} MiB", sample.bytes);
    Ok(Measurement { value, cpu: sample.cpu, note, latency: None })
}

/// Runs a load on a node with `objects` objects. Also returns by how many MiB the memory `field` exceeds the earlier
/// resident size.
fn on_filled(lab: &Lab, objects: u32, load: &str, count: u32, field: &str) -> Result<(Sample, f64)> {
    let node = lab.start_spare(SPARE)?;
    let kubeconfig = node::kubeconfig(&node)?;
    let pid = node.pid()?;
    lab.load_at("crowd-fill", objects, &kubeconfig, &[pid])?;

    process::reset_peak_memory(pid)?;
    let before = memory(pid, "VmRSS")?;
    let sample = lab.load_at(load, count, &kubeconfig, &[pid])?;

    Ok((sample, memory(pid, field)? - before))
}
