//! Keeps copies from filling a disk that also holds the Raft log and running pods' data.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use parking_lot::RwLock;

/// Whatever the eviction threshold, a copy leaves this fraction of the file system free.
const RESERVE_DIVISOR: u64 = 10;

/// The limit of that fraction on a large file system, in bytes.
const RESERVE_MAX: u64 = 5 << 30;

/// A copy stops this fraction above the eviction threshold, because pods keep writing too.
const MARGIN_DIVISOR: u64 = 10;

/// The eviction threshold in bytes, by device. It belongs to the file system, so all copies in this process share it.
static EVICTION_THRESHOLDS: RwLock<BTreeMap<u64, u64>> = RwLock::new(BTreeMap::new());

/// The size and free space of a file system.
#[derive(Clone, Copy, Debug)]
struct DiskSpace {
    /// The size. As in a Node's capacity, it excludes the blocks that only root may use.
    capacity_bytes: u64,
    /// The space that any user may write.
    free_bytes: u64,
}

impl DiskSpace {
    fn of(file: impl AsFd) -> io::Result<Self> {
        let stat = rustix::fs::fstatvfs(file)?;
        let root_blocks = stat.f_bfree.saturating_sub(stat.f_bavail);

        Ok(Self {
            capacity_bytes: stat.f_blocks.saturating_sub(root_blocks).saturating_mul(stat.f_frsize),
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }

    fn available_bytes(self, eviction_threshold: u64) -> u64 {
        self.free_bytes.saturating_sub(self.reserve(eviction_threshold))
    }

    fn reserve(self, eviction_threshold: u64) -> u64 {
        let for_node = (self.capacity_bytes / RESERVE_DIVISOR).min(RESERVE_MAX);
        let for_pods = eviction_threshold.saturating_add(eviction_threshold / MARGIN_DIVISOR);

        for_node.max(for_pods)
    }
}

/// Returns how much a copy may write to the file system of an open file.
///
/// # Errors
/// Fails if the file system does not report its size.
pub fn available_bytes(file: impl AsFd) -> io::Result<u64> {
    Ok(DiskSpace::of(&file)?.available_bytes(eviction_threshold(&file)?))
}

fn eviction_threshold(file: impl AsFd) -> io::Result<u64> {
    let device = rustix::fs::fstat(file)?.st_dev;
    Ok(EVICTION_THRESHOLDS.read().get(&device).copied().unwrap_or(0))
}

/// Tells all copies that pods are evicted when the file system of `dir` has fewer than `bytes` free.
///
/// # Errors
/// Fails if the directory does not exist.
pub fn set_eviction_threshold(dir: &Path, bytes: u64) -> io::Result<()> {
    let device = rustix::fs::stat(dir)?.st_dev;
    EVICTION_THRESHOLDS.write().insert(device, bytes);
    Ok(())
}

/// Checks that `bytes` can be written to the file system of an open file. Deleted volumes give way if necessary.
pub(crate) fn ensure(file: impl AsFd, bytes: u64) -> io::Result<()> {
    let mut space = DiskSpace::of(&file)?;
    let reserve = space.reserve(eviction_threshold(&file)?);
    let required = reserve.saturating_add(bytes);

    while space.free_bytes < required && host_fs::reclaim::request(&file, required - space.free_bytes) {
        space = DiskSpace::of(&file)?;
    }
    if space.free_bytes >= required {
        return Ok(());
    }

    let message = format!(
        "the disk is full: the next {} MiB do not fit, because {} MiB are free and {} MiB must stay free for the node \
         and its evictionHard threshold; free disk space there",
        bytes.div_ceil(1 << 20),
        space.free_bytes >> 20,
        reserve >> 20
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_stop_above_the_eviction_threshold() {
        // In GiB: the capacity, the free space, the eviction threshold, and what a copy may write.
        let cases: [[u64; 4]; 5] =
            [[20, 10, 0, 8], [1000, 200, 0, 195], [1000, 200, 1, 195], [1000, 200, 100, 90], [1000, 105, 100, 0]];

        for case in cases {
            let [capacity_bytes, free_bytes, threshold, expected] = case.map(|gibibytes| gibibytes << 30);
            assert_eq!(DiskSpace { capacity_bytes, free_bytes }.available_bytes(threshold), expected, "{case:?}");
        }
    }
}
