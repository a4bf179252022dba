//! Keeps a new round away from directories in which a cancelled round is still working.

use std::fs::File;
use std::io;
use std::path::Path;

use crate::context;

/// Waits for an exclusive lock on each directory. The locks last until the files are closed.
pub(super) fn lock_all<'a>(dirs: impl Iterator<Item = &'a Path>) -> io::Result<Vec<File>> {
    // A common order prevents deadlocks between groups that overlap.
    let mut dirs: Vec<_> = dirs.collect();
    dirs.sort_unstable();
    if dirs.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(io::Error::other("a volume is listed twice in its group"));
    }

    let mut locks = Vec::new();
    for dir in dirs {
        let file = File::open(dir).map_err(|error| context(error, dir.display()))?;
        file.lock()?;
        locks.push(file);
    }
    Ok(locks)
}
