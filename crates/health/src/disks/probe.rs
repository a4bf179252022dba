//! Tests whether a disk completes writes, without writing to it.

use std::fs::{self, File};
use std::path::Path;

use nix::sys::stat::{major, minor};

/// A name that no directory has.
const ABSENT: &str = ".mesh-disk-probe";

/// The index of the completed writes in a block device's `stat`, and that of the writes in its `inflight`. See
/// <https://docs.kernel.org/block/stat.html>.
const COMPLETED_WRITES: usize = 4;
const WRITES_IN_FLIGHT: usize = 1;

/// Blocks while the file system accepts no changes. If its device is writing, returns how many writes it has completed.
pub(super) fn run(directory: &Path, device: u64) -> Option<u64> {
    // The kernel waits for write access before it finds that there is nothing to remove.
    let _ = fs::remove_dir(directory.join(ABSENT));

    match counter(device, "inflight", WRITES_IN_FLIGHT) {
        Some(0) => None,
        Some(_) => counter(device, "stat", COMPLETED_WRITES),
        // Btrfs, ZFS and FUSE name no block device. Syncing a directory waits for its changes, if it has any.
        None => {
            let _ = File::open(directory).and_then(|directory| directory.sync_all());
            None
        }
    }
}

fn counter(device: u64, file: &str, index: usize) -> Option<u64> {
    let counters = fs::read_to_string(format!("/sys/dev/block/{}:{}/{file}", major(device), minor(device))).ok()?;
    counters.split_whitespace().nth(index)?.parse().ok()
}
