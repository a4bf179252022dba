//! Decides when the archive is trimmed.
//!
//! Trimming visits every file, so it waits until a share of them is due. The cost of each deleted file is then the same
//! in an archive of any size.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use super::{Limits, trim};
use crate::files::{ARCHIVE, PODS, dirs, files};

/// A file may outlive the retention time by this fraction of it: an hour of three days.
const AGE_STEPS: u32 = 72;

/// An archive that exceeds its size is trimmed by this fraction of the limit.
const SIZE_STEPS: u64 = 16;

/// Keeps one archive within its limits.
#[derive(Clone, Copy, Debug, Default)]
pub struct Trimmer {
    /// [`Limits::since`] of the latest trim. `None` before the first.
    trimmed_since: Option<i64>,
    /// An upper bound for the archived bytes of pods that no longer have a log directory.
    deleted_pods_bytes: u64,
}

impl Trimmer {
    /// Accounts for a pod whose log directory was archived and removed.
    pub fn on_pod_archived(&mut self, root: &Path, pod: &str) {
        self.deleted_pods_bytes += archived_bytes(root, pod);
    }

    /// Trims the archive if that is due. `age` is the retention time from which `limits` was derived.
    pub fn trim_if_due(&mut self, root: &Path, mut limits: Limits, age: Duration) {
        // Restarts and rotations add to these at any time, even from other processes, so they are measured.
        let live: BTreeSet<String> = dirs(&root.join(PODS)).into_iter().collect();
        let live_bytes: u64 = live.iter().map(|pod| archived_bytes(root, pod)).sum();
        let is_full = self.deleted_pods_bytes + live_bytes > limits.bytes;

        // The time moves backwards if the retention is extended or the clock is set back.
        let is_recent = |since: i64| Duration::from_nanos(since.abs_diff(limits.since)) < age / AGE_STEPS;
        if !is_full && self.trimmed_since.is_some_and(is_recent) {
            return;
        }

        if is_full {
            limits.bytes -= limits.bytes / SIZE_STEPS;
        }
        let _ = trim(root, limits);

        let deleted_pods = dirs(&root.join(ARCHIVE)).into_iter().filter(|pod| !live.contains(pod));
        self.deleted_pods_bytes = deleted_pods.map(|pod| archived_bytes(root, &pod)).sum();
        self.trimmed_since = Some(limits.since);
    }
}

fn archived_bytes(root: &Path, pod: &str) -> u64 {
    let dir = root.join(ARCHIVE).join(pod);
    let paths = dirs(&dir).into_iter().flat_map(|container| files(&dir.join(container)));
    paths.filter_map(|path| fs::metadata(path).ok()).map(|metadata| metadata.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    /// The archive is trimmed every ten seconds.
    const AGE: Duration = Duration::from_secs(720);

    /// Archives 100 bytes that ended at `second`.
    fn add(root: &Path, pod: &str, second: i64) {
        let dir = root.join(ARCHIVE).join(pod).join("c");
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join(format!("0.log.0-{}.zst", second * SECOND)), [0; 100]).unwrap();
    }

    fn total(root: &Path) -> u64 {
        dirs(&root.join(ARCHIVE)).iter().map(|pod| archived_bytes(root, pod)).sum()
    }

    #[test]
    fn old_files_are_deleted_in_steps() {
        let root = tempfile::tempdir().unwrap();
        (0..30).for_each(|second| add(root.path(), &format!("n_p_{second}"), second));

        let mut trimmer = Trimmer::default();
        for (since, files_left) in [(1, 29), (10, 29), (11, 19), (20, 19), (100, 0)] {
            trimmer.trim_if_due(root.path(), Limits { since: since * SECOND, bytes: u64::MAX }, AGE);
            assert_eq!(total(root.path()), files_left * 100, "since {since}");
        }
    }

    #[test]
    fn size_limit_holds_after_every_round() {
        let limits = Limits { since: 0, bytes: 6400 };

        for is_running in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let root = root.path();
            fs::create_dir_all(root.join(PODS).join("n_running_u")).unwrap();

            let mut trimmer = Trimmer::default();
            let mut trims = 0;
            for second in 0..164 {
                if is_running {
                    add(root, "n_running_u", second);
                } else {
                    let pod = format!("n_p_{second}");
                    add(root, &pod, second);
                    trimmer.on_pod_archived(root, &pod);
                }

                let before = total(root);
                trimmer.trim_if_due(root, limits, AGE);
                assert!(total(root) <= limits.bytes);
                trims += u32::from(total(root) < before);
            }

            assert_eq!(trims, 20, "a hundred files over the limit are deleted five at a time");
        }
    }
}
