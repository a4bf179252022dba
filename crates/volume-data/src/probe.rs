//! Tests whether a file system still accepts changes, without changing it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{major, minor};
use rustix::io::Errno;

/// A name that no directory has.
const ABSENT: &str = ".mesh-disk-probe";

/// The errors of a file system that is read-only, shut down, corrupted or disconnected. A full one still works.
const FAULTS: [Errno; 8] =
    [Errno::ROFS, Errno::IO, Errno::NODEV, Errno::NXIO, Errno::NOTCONN, Errno::SHUTDOWN, Errno::STALE, Errno::UCLEAN];

/// The index of the completed writes in a block device's `stat`. See <https://docs.kernel.org/block/stat.html>.
const COMPLETED_WRITES: usize = 4;

/// A directory on the file system to test.
#[derive(Clone, Debug)]
pub struct Probe {
    directory: PathBuf,
    device: u64,
}

impl Probe {
    /// Finds the directory at `path`, or the nearest one above it. Blocks if the disk hangs.
    ///
    /// # Errors
    /// Fails if the file system has failed.
    pub fn of(path: &Path) -> io::Result<Self> {
        for directory in path.ancestors() {
            match directory.metadata() {
                Ok(metadata) if metadata.is_dir() => {
                    return Ok(Self { directory: directory.to_owned(), device: metadata.dev() });
                }
                other => only_faults(other)?,
            }
        }

        Err(io::ErrorKind::NotFound.into())
    }

    /// Blocks for as long as the file system is frozen or its device hangs.
    ///
    /// # Errors
    /// Fails if the file system has failed.
    pub fn run(&self) -> io::Result<()> {
        // The kernel waits for write access before it finds that there is nothing to remove.
        only_faults(fs::remove_dir(self.directory.join(ABSENT)))?;

        // ext4 can abort its journal without marking the mount as read-only. A sync reports that, and reaches the device.
        only_faults(File::open(&self.directory).and_then(|directory| directory.sync_all()))
    }

    /// Returns how many writes the device has completed, without waiting for it. Btrfs, ZFS and FUSE name no device.
    #[must_use]
    pub fn completed_writes(&self) -> Option<u64> {
        let path = format!("/sys/dev/block/{}:{}/stat", major(self.device), minor(self.device));
        fs::read_to_string(path).ok()?.split_whitespace().nth(COMPLETED_WRITES)?.parse().ok()
    }
}

/// Ignores the errors that say nothing about the disk, such as that of a directory that was just renamed.
fn only_faults<T>(result: io::Result<T>) -> io::Result<()> {
    match result {
        Err(error) if Errno::from_io_error(&error).is_some_and(|errno| FAULTS.contains(&errno)) => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn shell(dir: &Path, script: &str) {
        assert!(Command::new("sh").args(["-ec", script]).current_dir(dir).status().unwrap().success(), "{script}");
    }

    #[test]
    fn only_a_failed_file_system_fails_as_root() {
        for (change, works) in [
            ("true", true),
            ("rmdir disk/v", true),
            ("cat /dev/zero >disk/v/full 2>&- || true", true),
            ("mount -o remount,ro disk", false),
            ("mount -o remount,abort disk", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            shell(dir.path(), "truncate -s 8M image; mkfs.ext4 -q image; mkdir disk; mount -o loop image disk");
            shell(dir.path(), &format!("mkdir disk/v; {change}"));

            let result = Probe::of(&dir.path().join("disk/v")).and_then(|probe| probe.run());
            shell(dir.path(), "umount disk");

            assert_eq!(result.is_ok(), works, "{change}: {result:?}");
        }
    }
}
