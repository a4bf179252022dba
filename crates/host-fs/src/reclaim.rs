//! Lets code that runs out of disk space request it from the owners of expendable data.
//!
//! Free space belongs to the file system, so the whole process shares the list of owners.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use nix::sys::stat::{fstat, stat};
use parking_lot::Mutex;

/// Deletes some of a directory's data, unless all of it is less than the given bytes. Returns whether space was freed.
pub type Reclaimer = fn(&Path, u64) -> bool;

static RECLAIMERS: Mutex<BTreeMap<PathBuf, Reclaimer>> = Mutex::new(BTreeMap::new());

/// Offers the space of a directory, which need not exist yet.
pub fn register(dir: PathBuf, reclaimer: Reclaimer) {
    RECLAIMERS.lock().insert(dir, reclaimer);
}

/// Frees some space on the file system of an open file, and returns whether the caller should measure again. Blocks.
///
/// Nothing is deleted if `needed_bytes` cannot be reached. Pass 0 if any amount helps.
#[must_use]
pub fn request(file: impl AsFd, needed_bytes: u64) -> bool {
    let Ok(full) = fstat(&file) else { return false };
    // Reclaimers block, so they run on a copy, without the lock.
    let reclaimers = RECLAIMERS.lock().clone();

    for (dir, reclaimer) in &reclaimers {
        let is_same_disk = stat(dir).is_ok_and(|dir| dir.st_dev == full.st_dev);
        if is_same_disk && reclaimer(dir, needed_bytes) {
            // btrfs reports the space as free only after a commit. A failure at most causes another request.
            let _ = nix::unistd::syncfs(&file);
            return true;
        }
    }

    false
}
