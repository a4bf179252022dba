//! A stand-in for NFS: its rename takes no flags, and it has no `O_TMPFILE`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// An empty bindfs mount, which is unmounted on drop.
#[derive(Debug)]
pub struct Bindfs(PathBuf);

impl Bindfs {
    /// Creates the mount point and its backing directory in `dir`.
    ///
    /// # Errors
    /// Fails without bindfs or FUSE.
    pub fn mount_in(dir: &Path) -> io::Result<Self> {
        let source = dir.join("server");
        let target = dir.join("share");
        fs::create_dir(&source)?;
        fs::create_dir(&target)?;

        let status = Command::new("bindfs").args([&source, &target]).status()?;
        if !status.success() {
            return Err(io::Error::other(format!("bindfs failed ({status})")));
        }
        Ok(Self(target))
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Bindfs {
    fn drop(&mut self) {
        // umount prints its own error.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
