//! A small file system for disk-full tests.

use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

/// A tmpfs of a given size, unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Creates the directory and mounts the tmpfs on it.
    ///
    /// # Errors
    /// Fails without permission to mount, or if the directory cannot be created.
    pub fn mount(path: &Path, bytes: u64) -> std::io::Result<Self> {
        std::fs::create_dir_all(path)?;
        let options = format!("size={bytes},mode=700");
        mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), Some(options.as_str()))?;
        Ok(Self(path.to_owned()))
    }

    /// Changes the size.
    ///
    /// # Errors
    /// Fails if the remount fails.
    pub fn resize(&self, bytes: u64) -> std::io::Result<()> {
        let options = format!("size={bytes}");
        Ok(mount(Some("tmpfs"), &self.0, Some("tmpfs"), MsFlags::MS_REMOUNT, Some(options.as_str()))?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a node that is being killed may still have files open.
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}
