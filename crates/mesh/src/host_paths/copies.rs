//! Keeps a node from starting on a copy of its data directory while its containers still use the original.
//!
//! A container's mounts follow the directory, not its path. Its pod would look healthy, and write to the old place.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use actors::Config;
use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

use super::HostPaths;

/// Where a data directory is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Location {
    /// Without symlinks.
    path: PathBuf,
    device: u64,
    inode: u64,
}

impl Location {
    pub(super) fn of(dir: &Path) -> Option<Self> {
        let metadata = dir.metadata().ok()?;
        Some(Self { path: dir.canonicalize().ok()?, device: metadata.dev(), inode: metadata.ino() })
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
    if is_same_node && original.is_other_directory(&current) && recorded.may_have_containers() {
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
    use std::fs;

    use super::*;
    use crate::host_paths::{CONTAINERS, FILE, STREAMS};

    #[test]
    fn copy_is_rejected_only_while_containers_are_left() {
        for (is_copy, has_container, starts) in [(true, true, false), (true, false, true), (false, true, true)] {
            let root = tempfile::tempdir().unwrap();
            let old =
                Config { data_dir: root.path().join("old"), state_dir: root.path().join("run"), ..Config::default() };
            let new = Config { data_dir: root.path().join("new"), ..old.clone() };

            fs::create_dir(&old.data_dir).unwrap();
            HostPaths::before(&old).save(&old.data_dir).unwrap();
            if has_container {
                fs::create_dir_all(old.state_dir.join(CONTAINERS).join(STREAMS).join("id")).unwrap();
            }

            if is_copy {
                fs::create_dir(&new.data_dir).unwrap();
                fs::copy(old.data_dir.join(FILE), new.data_dir.join(FILE)).unwrap();
                assert!(ensure_not_copied_under_pods(&old).is_ok());
            } else {
                fs::rename(&old.data_dir, &new.data_dir).unwrap();
            }

            assert_eq!(ensure_not_copied_under_pods(&new).is_ok(), starts, "{is_copy} {has_container}");
        }
    }
}
