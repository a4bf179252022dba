//! Writes files atomically: a reader sees the old content or the new content, and never a part.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::if_exists;
use crate::rename::{rename_new, sync_parent};

/// Creates or replaces a file, and syncs it and its directory. See [`AtomicFile::create`].
///
/// # Errors
/// Returns the I/O error.
pub fn write(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut file = AtomicFile::create(path, mode)?;
    file.write_all(bytes)?;
    file.commit()
}

/// Like [`write()`], for a file that a power cut may leave outdated or empty.
///
/// # Errors
/// Returns the I/O error.
pub fn write_unsynced(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut file = AtomicFile::create(path, mode)?;
    file.write_all(bytes)?;
    file.commit_unsynced()
}

/// A file that has a temporary name until it is committed. Dropping it earlier removes it.
#[derive(Debug)]
#[must_use]
pub struct AtomicFile {
    file: File,
    temporary: PathBuf,
    target: PathBuf,
    is_renamed: bool,
}

impl AtomicFile {
    /// Starts writing `target` as `<target>.new`. The umask applies to `mode`.
    ///
    /// The name is fixed so that crashes leave at most one stale file. Writers of one target must therefore take turns.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn create(target: &Path, mode: u32) -> io::Result<Self> {
        Self::create_via(target, target.with_added_extension("new"), mode)
    }

    /// Like [`Self::create`], with another temporary path on the same file system.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn create_via(target: &Path, temporary: PathBuf, mode: u32) -> io::Result<Self> {
        // A stale file is not reused, because it could have a wider mode or be a link to another file.
        if_exists(fs::remove_file(&temporary))?;
        let file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;

        Ok(Self { file, temporary, target: target.to_owned(), is_renamed: false })
    }

    /// Returns the temporary file, for example to set its attributes.
    #[must_use]
    pub fn as_file(&self) -> &File {
        &self.file
    }

    /// Durably creates or replaces the target.
    ///
    /// # Errors
    /// Returns the I/O error. The target then has its old or its new content.
    pub fn commit(mut self) -> io::Result<()> {
        // The data must be on disk before the rename, or a power cut could leave an empty file under the target's name.
        self.file.sync_all()?;
        self.replace_target()?;
        sync_parent(&self.target)
    }

    /// Durably creates the target.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::AlreadyExists`] if the target exists, and leaves it unchanged.
    pub fn commit_new(mut self) -> io::Result<()> {
        self.file.sync_all()?;
        rename_new(&self.temporary, &self.target)?;
        self.is_renamed = true;
        sync_parent(&self.target)
    }

    /// Creates or replaces the target without waiting for the disk.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn commit_unsynced(mut self) -> io::Result<()> {
        self.replace_target()
    }

    fn replace_target(&mut self) -> io::Result<()> {
        fs::rename(&self.temporary, &self.target)?;
        self.is_renamed = true;
        Ok(())
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        // On a full disk, the partial file would hold the last free space. The next write retries a failed removal.
        if !self.is_renamed {
            let _ = fs::remove_file(&self.temporary);
        }
    }
}
