//! The elapsed and CPU time of a series of operations. The load generator prints a [`Sample`] as JSON, and the
//! benchmarks read it.

use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

/// Microseconds per tick in `/proc/PID/stat`. Linux always reports 100 ticks per second to user space.
const TICK_MICROSECONDS: u64 = 10_000;

/// Index of `utime`, which `stime` follows, in `/proc/PID/stat`, counted after the process name.
const OWN: usize = 11;

/// Statistics for a series of operations.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Sample {
    /// The number of operations.
    pub operations: u64,
    /// The total elapsed time.
    pub seconds: f64,
    /// The median latency in milliseconds.
    pub p50: f64,
    /// The 99th percentile latency in milliseconds, or the maximum of fewer than 100 operations.
    pub p99: f64,
    /// The servers' CPU time per operation, in microseconds.
    pub cpu: f64,
    /// The size of one response in bytes, if relevant.
    pub bytes: usize,
}

impl Sample {
    /// Computes the statistics. `cpu` is the total in microseconds.
    pub fn new(operations: u64, mut latencies: Vec<Duration>, elapsed: Duration, cpu: u64) -> Self {
        latencies.sort_unstable();
        let at = |percent: usize| {
            let index = (latencies.len() * percent).div_ceil(100).saturating_sub(1);
            latencies.get(index).map_or(0.0, |time| time.as_secs_f64() * 1e3)
        };
        let cpu = cpu as f64 / operations.max(1) as f64;
        Self { operations, seconds: elapsed.as_secs_f64(), p50: at(50), p99: at(99), cpu, bytes: 0 }
    }
}

/// Returns the user and system CPU time of these processes, in microseconds.
///
/// # Errors
/// Fails if one has exited.
pub fn cpu_microseconds(pids: &[u32]) -> Result<u64> {
    pids.iter().map(|pid| ticks(&pid.to_string(), OWN)).sum()
}

/// Returns the sum of two adjacent counters in `/proc/PROCESS/stat`, in microseconds.
pub fn ticks(process: &str, index: usize) -> Result<u64> {
    let path = format!("/proc/{process}/stat");
    let stat = std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}: the process has exited"))?;
    // The process name, which ends at the last parenthesis, may contain any character.
    let after = stat.rsplit(')').next().unwrap_or_default();
    let ticks = after.split_whitespace().skip(index).take(2).filter_map(|word| word.parse::<u64>().ok());
    Ok(ticks.sum::<u64>() * TICK_MICROSECONDS)
}
