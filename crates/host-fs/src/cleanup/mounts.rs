//! Cleans up the mounts that a node left behind: container root file systems, pod volumes and namespaces.

use std::fs;
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, umount2};

const MOUNT_TABLE: &str = "/proc/self/mountinfo";

/// Unmounts everything below a directory, newest first.
pub fn unmount_below(dir: &Path) -> Result<()> {
    let mut below = below(dir)?;
    below.reverse();
    below.iter().try_for_each(|path| unmount(path))
}

/// Unmounts a path, if it is a mount point.
pub fn unmount(path: &Path) -> Result<()> {
    // EINVAL means that the path is not a mount point.
    // Detach lazily, because a killed process may still hold the mount open for a moment.
    match umount2(path, MntFlags::MNT_DETACH) {
        Err(error) if error != nix::Error::EINVAL => {
            Err(with_subject(error.into(), format_args!("unmount {}", path.display())))
        }
        _ => Ok(()),
    }
}

/// Unmounts everything below a directory and removes it.
pub fn remove_all(dir: &Path) -> Result<()> {
    unmount_below(dir)?;
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(with_subject(error, dir.display())),
        _ => Ok(()),
    }
}

/// Returns the mount points at or below a directory, in mount order. See `mountinfo` in proc(5).
pub fn below(dir: &Path) -> Result<Vec<PathBuf>> {
    let table = fs::read_to_string(MOUNT_TABLE).map_err(|error| with_subject(error, MOUNT_TABLE))?;
    let points = table.lines().filter_map(|line| line.split(' ').nth(4)).map(|path| PathBuf::from(unescape(path)));
    Ok(points.filter(|path| path.starts_with(dir)).collect())
}

/// Decodes the octal escapes that `mountinfo` uses for spaces, tabs, newlines and backslashes.
fn unescape(path: &str) -> String {
    // The backslash comes last, so that a decoded one cannot start another escape.
    ["\\040", "\\011", "\\012", "\\134"]
        .iter()
        .zip([" ", "\t", "\n", "\\"])
        .fold(path.to_owned(), |path, (escape, plain)| path.replace(escape, plain))
}

fn with_subject(error: Error, subject: impl std::fmt::Display) -> Error {
    Error::new(error.kind(), format!("{subject}: {error}"))
}
