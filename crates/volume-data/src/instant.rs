//! Captures a volume's state at one instant, while its pods keep running for all but a moment.
//!
//! A capture lists every file with its stamp, and copies only those that changed recently. The others are read from the
//! volume later, which is valid as long as their stamps are unchanged. A quiet volume needs no pause at all.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::OFlags;

use crate::entry::{Entry, Kind, Time};
use crate::job::Job;
use crate::manifest::ManifestWriter;
use crate::scan::{SETTLE_SECONDS, open_beneath, open_file, scan};
use crate::{context, space};

/// Bytes copied between two checks of the deadline.
const COPY_STEP: u64 = 8 << 20;

/// Stops the processes that write to a volume.
pub trait Pause: Sync {
    /// Runs `work` while they are stopped, and returns how long that took. `work` gets the deadline at which they resume
    /// regardless, or `None` if there are none. It fails with [`io::ErrorKind::TimedOut`] if it misses the deadline.
    ///
    /// # Errors
    /// Fails if `work` fails, or if any of them might have run in the meantime.
    fn while_paused(&self, work: &mut dyn FnMut(Option<Instant>) -> io::Result<()>) -> io::Result<Duration>;
}

/// A directory to back up.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    /// The volume's directory.
    pub root: &'a Path,
    /// The directory within the volume to back up, or an empty path for all of it.
    pub path: &'a Path,
    /// A scratch directory on the same file system. It is created and removed.
    pub staging: &'a Path,
    /// Whether to wait for the latest writes to settle first, because a hook has just written a dump.
    pub waits: bool,
    /// Stops the volume's writers.
    pub pause: &'a dyn Pause,
}

impl Source<'_> {
    pub(crate) fn open(&self, job: &Job) -> io::Result<File> {
        if self.waits {
            job.wait_until(Instant::now() + Duration::from_secs(SETTLE_SECONDS.unsigned_abs()))?;
        }
        let volume = File::open(self.root).map_err(|error| context(error, self.root.display()))?;
        let found = open_beneath(&volume, &Path::new(".").join(self.path), OFlags::DIRECTORY)?;
        found.ok_or_else(|| io::Error::other(format!("the volume has no directory {:?}", self.path)))
    }
}

/// A scratch directory that is removed on drop.
pub(crate) struct Staging(pub(crate) PathBuf);

impl Staging {
    /// Creates the directory, and removes what an interrupted backup left in it.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        crate::volume_dir::remove(path)?;
        fs::create_dir_all(path)?;
        Ok(Self(path.to_owned()))
    }

    /// Returns where the copy of a recent file is. Hard links share one.
    pub(crate) fn copy_of(&self, entry: &Entry) -> PathBuf {
        self.0.join(format!("{}-{}", entry.stamp.device, entry.stamp.inode))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // The next backup removes it otherwise.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Returns the manifest of one instant and how long the writers were paused. Recent files are copied to `staging`.
pub(crate) fn capture(
    root: &File,
    staging: &Staging,
    settled: Time,
    pause: &dyn Pause,
    job: &Job,
) -> io::Result<(File, Duration)> {
    let mut manifest = ManifestWriter::new(tempfile::tempfile_in(&staging.0)?);
    // Even if the volume is not quiet, this walk fills the kernel's caches, which shortens the pause.
    if scan(root, settled, job, &mut |entry, _, _| manifest.push(entry))? {
        return Ok((manifest.finish()?, Duration::ZERO));
    }
    manifest = ManifestWriter::new(tempfile::tempfile_in(&staging.0)?);
    let paused = pause.while_paused(&mut |deadline| {
        let mut progress = Progress { deadline, files: 0, bytes: 0 };
        let mut visit = |entry: &Entry, dir: &File, _| {
            progress.files += 1;
            progress.check()?;
            if entry.is_recent && entry.kind == Kind::File {
                copy(dir, entry, staging, &mut progress)
                    .map_err(|error| context(error, format_args!("{:?}", entry.path())))?;
            }
            manifest.push(entry)
        };
        scan(root, settled, job, &mut visit).map(drop)
    })?;
    Ok((manifest.finish()?, paused))
}

/// The work done during a pause.
struct Progress {
    deadline: Option<Instant>,
    files: u64,
    bytes: u64,
}

impl Progress {
    fn check(&self) -> io::Result<()> {
        if self.deadline.is_none_or(|deadline| Instant::now() < deadline) {
            return Ok(());
        }
        let message =
            format!("stopped after listing {} files and copying {} MiB of changing ones", self.files, self.bytes >> 20);
        Err(io::Error::new(io::ErrorKind::TimedOut, message))
    }
}

fn copy(dir: &File, entry: &Entry, staging: &Staging, progress: &mut Progress) -> io::Result<()> {
    let mut to = match OpenOptions::new().write(true).create_new(true).open(staging.copy_of(entry)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        created => created?,
    };
    let from = open_file(dir, Path::new(entry.path().file_name().unwrap_or_default()))?;
    let from = from.ok_or_else(|| io::Error::other("a process outside the volume's pods removed it"))?;
    // XFS and btrfs share the blocks instead of copying them.
    if rustix::fs::ioctl_ficlone(&to, &from).is_ok() {
        return Ok(());
    }
    space::ensure(&to, entry.stamp.size)?;
    loop {
        match io::copy(&mut (&from).take(COPY_STEP), &mut to)? {
            0 => return Ok(()),
            bytes => progress.bytes += bytes,
        }
        progress.check()?;
    }
}
