//! Measures the disk's sync latency.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

/// The number of samples. Enough that one slow sync does not move the median.
const SYNCS: usize = 9;

/// A slow disk gets fewer samples: none starts after this time.
const SAMPLING_TIME: Duration = Duration::from_secs(5);

/// Bytes per write: one page, like a small Raft log entry.
const SYNC_BYTES: usize = 4096;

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
