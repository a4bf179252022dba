//! Keeps a node from starting on a copy of its data directory while its containers still use the original.
//!
//! A container's mounts follow the directory, not its path. Its pod would look healthy, and write to the old place.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use actors::Config;
use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

use super::HostPaths;

/// Changes with each boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Where a data directory is during one boot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Location {
    /// Without symlinks.
    path: PathBuf,
    device: u64,
    inode: u64,
    boot: String,
}

impl Location {
    pub(super) fn of(dir: &Path) -> Option<Self> {
        let metadata = dir.metadata().ok()?;
        let boot = fs::read_to_string(BOOT_ID).ok()?.trim().to_owned();

        Some(Self { path: dir.canonicalize().ok()?, device: metadata.dev(), inode: metadata.ino(), boot })
    }

    /// One difference is not enough: a rename changes the path, a disk that was reconnected has another device number,
    /// and FUSE can renumber its inodes.
    fn is_other_directory(&self, other: &Self) -> bool {
        let differences = [self.path != other.path, self.device != other.device, self.inode != other.inode];
        differences.into_iter().filter(|differs| *differs).count() > 1
    }
}

/// Fails if the data directory was copied since the node's last start, and containers from before are left.
pub(crate) fn ensure_not_copied_under_pods(config: &Config) -> Result<()> {
    // The record was copied with the directory.
    let Some(recorded) = HostPaths::find(&config.data_dir) else { return Ok(()) };
    let (Some(original), Some(current)) = (&recorded.data_dir, Location::of(&config.data_dir)) else { return Ok(()) };

    let is_same_node = std::path::absolute(&config.state_dir).is_ok_and(|dir| dir == recorded.state_dir);
    // A state directory on a disk keeps the files of containers that a reboot has stopped.
    let has_containers = original.boot == current.boot && recorded.may_have_containers();

    if is_same_node && has_containers && original.is_other_directory(&current) {
        bail!(
            "{} is a copy of the data directory, and this node's containers still use the original ({}). Run `systemctl \
             disable --now mesh` and reboot, which stops them. If the original still exists, it has their latest \
             writes, so copy it again. Then start the node",
            config.data_dir.display(),
            original.path.display()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host_paths::{CONTAINERS, FILE, STREAMS};

    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Move {
        Copy,
        CopyWithoutContainers,
        CopyAfterReboot,
        Rename,
    }

    #[test]
    fn copy_is_rejected_only_while_containers_are_left() {
        for case in [Move::Copy, Move::CopyWithoutContainers, Move::CopyAfterReboot, Move::Rename] {
            let root = tempfile::tempdir().unwrap();
            let state_dir = root.path().join("run");
            let old = Config { data_dir: root.path().join("old"), state_dir, ..Config::default() };
            let new = Config { data_dir: root.path().join("new"), ..old.clone() };

            fs::create_dir(&old.data_dir).unwrap();
            HostPaths::before(&old).save(&old.data_dir).unwrap();
            if case != Move::CopyWithoutContainers {
                fs::create_dir_all(old.state_dir.join(CONTAINERS).join(STREAMS).join("id")).unwrap();
            }
            assert!(ensure_not_copied_under_pods(&old).is_ok());

            let mut record = fs::read_to_string(old.data_dir.join(FILE)).unwrap();
            if case == Move::CopyAfterReboot {
                record = record.replace(fs::read_to_string(BOOT_ID).unwrap().trim(), "earlier");
            }

            if case == Move::Rename {
                fs::rename(&old.data_dir, &new.data_dir).unwrap();
            } else {
                fs::create_dir(&new.data_dir).unwrap();
                fs::write(new.data_dir.join(FILE), record).unwrap();
            }

            assert_eq!(ensure_not_copied_under_pods(&new).is_err(), case == Move::Copy, "{case:?}");
        }
    }
}
