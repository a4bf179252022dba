//! Checks the disk's sync latency.

use super::{CheckResult, Limits, fail, high};

/// Thresholds for the median sync latency, in microseconds. Every write waits for a sync. Typical disks take 1 to 10
/// ms.
const LIMITS: Limits = Limits { warning: 50_000, failure: 500_000 };

/// Evaluates the `disk latency` check by the median.
pub fn evaluate(syncs: &Result<Vec<u64>, String>) -> Option<CheckResult> {
    let fix = "every write waits for the disks of a majority of voters: move the data directory to a faster disk, or \
     move other workloads off this one";
    let mut syncs = match syncs {
        Ok(syncs) => syncs.clone(),
        Err(why) => {
            return fail(format!("cannot write 4 KiB: {why}"), "free space on the data directory's disk, or repair it");
        }
    };

    syncs.sort_unstable();
    let median = syncs.get(syncs.len() / 2)?;
    let slowest = syncs.last()?;
    let millis = |micros: u64| micros as f64 / 1000.0;
    let message = format!(
        "4 KiB synced in {:.1} ms (median), {:.1} ms (slowest of {})",
        millis(*median),
        millis(*slowest),
        syncs.len()
    );
    high(*median, LIMITS, message, fix)
}
