//! The scratch directory of a backup, and the copies of changing files in it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::fs::ioctl_ficlone;
use tempfile::{NamedTempFile, TempPath};

use super::CaptureError;
use super::mirror::mirror;
use crate::entry::{Entry, Stamp};
use crate::job::Job;
use crate::scan::open_file;

/// Copying a whole file of this many bytes stops the writers for longer than a second pause does.
const LARGE_FILE_BYTES: u64 = 256 << 20;

/// The conditions of one pass. The default is for a pass while the writers run.
#[derive(Clone, Copy, Default)]
pub(crate) struct Limits {
    /// Whether the writers are stopped, so that any change is an error.
    pub(crate) is_paused: bool,
    pub(crate) deadline: Option<Instant>,
    /// Whether to fail at a large file that was not copied ahead.
    pub(crate) defers_large_files: bool,
}

impl Limits {
    pub(crate) fn check_deadline(&self) -> io::Result<()> {
        match self.deadline {
            Some(deadline) if Instant::now() >= deadline => Err(CaptureError::DeadlineMissed.into()),
            _ => Ok(()),
        }
    }
}

/// The copy of one file. It is removed when the last clone of this value is dropped.
#[derive(Clone)]
pub(super) struct StagedFile {
    pub(super) path: Arc<TempPath>,
    /// The original's stamp, unless it changed during the copying.
    pub(super) stamp: Option<Stamp>,
    /// Whether the original may have changed since then without changing its stamp, for example through `mmap`.
    was_recent: bool,
    is_reflink: bool,
}

/// A scratch directory that is removed on drop.
pub(crate) struct Staging {
    pub(crate) path: PathBuf,
    job: Job,
}

impl Staging {
    /// Creates the directory, and removes what an interrupted backup left in it.
    pub(crate) fn create(path: &Path, job: &Job) -> io::Result<Self> {
        crate::volume_dir::remove(path)?;
        fs::create_dir_all(path)?;
        Ok(Self { path: path.to_owned(), job: job.clone() })
    }

    /// Writes back the dirty pages that cloning a file would otherwise wait for while the writers are stopped.
    pub(crate) fn flush(&self) -> io::Result<()> {
        /// Each flush leaves what was written meanwhile, which is less unless the writers outrun the disk.
        const FLUSHES_MAX: usize = 3;
        const SHORT_FLUSH: Duration = Duration::from_millis(50);

        if !self.has_reflinks()? {
            return Ok(());
        }

        let directory = File::open(&self.path)?;
        for _ in 0..FLUSHES_MAX {
            let started = Instant::now();
            rustix::fs::syncfs(&directory)?;
            if started.elapsed() < SHORT_FLUSH {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether copies can share their blocks with the originals, as on XFS and btrfs.
    pub(crate) fn has_reflinks(&self) -> io::Result<bool> {
        let mut probe = tempfile::tempfile_in(&self.path)?;
        probe.write_all(b"probe")?;
        Ok(ioctl_ficlone(tempfile::tempfile_in(&self.path)?, &probe).is_ok())
    }

    /// Copies a file of `directory`, or updates its previous copy. Returns `None` if the file is gone.
    pub(super) fn copy(
        &self,
        directory: &File,
        entry: &Entry,
        previous: Option<&StagedFile>,
        limits: Limits,
    ) -> io::Result<Option<StagedFile>> {
        if previous.is_some_and(|copy| !copy.was_recent && copy.stamp == Some(entry.stamp)) {
            return Ok(previous.cloned());
        }

        let name = Path::new(entry.path().file_name().unwrap_or_default());
        let Some(original) = open_file(directory, name)? else { return Ok(None) };

        // A reflink is replaced instead of updated, so that the old one's extents are released after the pause.
        let mut staged = match previous {
            Some(copy) if !copy.is_reflink => copy.clone(),
            _ => self.reflink_or_empty(&original)?,
        };
        if !staged.is_reflink {
            if limits.defers_large_files && previous.is_none() && entry.stamp.size >= LARGE_FILE_BYTES {
                return Err(CaptureError::NotCopiedAhead.into());
            }

            let copy = File::options().read(true).write(true).open(&*staged.path)?;
            mirror(&original, &copy, entry.stamp.size, &|| self.job.check().and(limits.check_deadline()))?;
        }

        let is_unchanged = Stamp::of(&original.metadata()?) == entry.stamp;
        staged.stamp = is_unchanged.then_some(entry.stamp);
        staged.was_recent = entry.is_recent;
        Ok(Some(staged))
    }

    fn reflink_or_empty(&self, original: &File) -> io::Result<StagedFile> {
        let (file, path) = NamedTempFile::new_in(&self.path)?.into_parts();
        let is_reflink = ioctl_ficlone(&file, original).is_ok();
        Ok(StagedFile { path: Arc::new(path), stamp: None, was_recent: true, is_reflink })
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // The next backup removes it otherwise.
        let _ = crate::remove::remove(&self.path);
    }
}
