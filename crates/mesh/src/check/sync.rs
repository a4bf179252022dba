//! Measures the disk's sync latency.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use super::{CheckResult, Limits, fail, high};

/// The number of samples. Enough that one slow sync does not move the median.
const SYNCS: usize = 9;

/// A slow disk gets fewer samples: none starts after this time.
const SAMPLING_TIME: Duration = Duration::from_secs(5);

/// Bytes per write: one page, like a small Raft log entry.
const SYNC_BYTES: usize = 4096;

/// Thresholds for the median sync latency, in microseconds. Every write waits for a sync. Typical disks take 1 to 10
/// ms.
const LIMITS: Limits = Limits { warning: 50_000, failure: 500_000 };

/// Writes and syncs a temporary file in `dir` several times. Returns each duration in microseconds.
pub(super) fn measure(dir: &Path) -> Result<Vec<u64>, String> {
    let path = dir.join(format!("check-{}.tmp", std::process::id()));
    let measured = write(&path).map_err(|error| format!("{}: {error}", path.display()));
    let _ = std::fs::remove_file(&path);
    measured
}

fn write(path: &Path) -> std::io::Result<Vec<u64>> {
    let mut file = File::create(path)?;
    let mut durations = Vec::with_capacity(SYNCS);

    let started = Instant::now();
    while durations.len() < SYNCS && started.elapsed() < SAMPLING_TIME {
        let began = Instant::now();
        file.write_all(&[0; SYNC_BYTES])?;
        file.sync_data()?;
        durations.push(u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
    Ok(durations)
}

/// Evaluates the `disk latency` check by the median.
pub(super) fn evaluate(syncs: &Result<Vec<u64>, String>) -> Option<CheckResult> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_syncs_and_reports_missing_dir() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(measure(dir.path()).unwrap().len(), SYNCS);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "the temporary file is removed");
        assert!(measure(&dir.path().join("none")).is_err());
    }
}
