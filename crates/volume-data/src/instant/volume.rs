//! Makes one pass over one volume: lists its files, and copies those that the repository lacks.

use std::collections::{HashMap, HashSet, hash_map};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use rustix::fs::OFlags;

use super::staging::{Limits, StagedFile, Staging};
use super::{CaptureError, Source};
use crate::entry::{Entry, FileId, Kind, Time};
use crate::job::Job;
use crate::manifest::{self, ManifestWriter};
use crate::scan::{SETTLE_SECONDS, Visit, file_system_time, open_beneath, proc_path, scan, settle};
use crate::{context, space};

/// The result of one pass over a volume.
pub(crate) struct Listing {
    pub(crate) root: File,
    manifest: File,
    copies: HashMap<FileId, StagedFile>,
    /// The number of entries, including the root.
    pub(crate) entry_count: u64,
    has_content: bool,
    /// Whether nothing changed from the settling of the volume until this pass.
    pub(crate) is_quiet: bool,
}

impl Listing {
    pub(crate) fn entries(&self) -> io::Result<impl Iterator<Item = io::Result<Entry>> + Send + use<>> {
        // Opening the file again gives each reader its own position.
        Ok(manifest::read(File::open(proc_path(&self.manifest))?))
    }

    /// Returns where the copy of a file is, if it has one. Hard links share a copy.
    pub(crate) fn copy_of(&self, entry: &Entry) -> Option<&Path> {
        self.copies.get(&entry.stamp.file_id()).map(|copy| &**copy.path)
    }
}

/// The files that the repository has: those of a listing, except the ones that changed before they were read.
pub(crate) struct Uploaded {
    pub(crate) listing: Arc<Listing>,
    pub(crate) skipped: HashSet<FileId>,
}

/// A volume that is being captured.
pub(crate) struct Volume<'a> {
    source: Source<'a>,
    job: &'a Job,
    /// Files that changed at or after this time are recent.
    settled: Time,
    /// The file system's time before the latest settling.
    clock: ClockReading,
    pub(crate) uploaded: Option<Uploaded>,
    /// The copies of the latest complete pass.
    copies: HashMap<FileId, StagedFile>,
    staging: Staging,
}

impl<'a> Volume<'a> {
    pub(crate) fn new(source: Source<'a>, job: &'a Job) -> io::Result<Self> {
        let staging = Staging::create(source.staging, job)?;
        let clock = ClockReading::take(&staging.path)?;
        Ok(Self { source, job, settled: Time::default(), clock, uploaded: None, copies: HashMap::new(), staging })
    }

    /// Fails if the source needs content and the listing has none.
    pub(crate) fn check_content(&self, listing: &Listing) -> io::Result<()> {
        if self.source.needs_content && !listing.has_content {
            return Err(CaptureError::EmptyDump(self.source.path.into()).into());
        }

        Ok(())
    }

    /// Writes back the volume's dirty pages, and notes the time from which a change counts as recent.
    pub(super) fn settle(&mut self) -> io::Result<()> {
        self.clock = ClockReading::take(&self.staging.path)?;
        self.settled = settle(&self.staging.path)?;
        Ok(())
    }

    pub(super) fn flush(&self) -> io::Result<()> {
        self.staging.flush()
    }

    pub(super) fn list(&self) -> io::Result<Listing> {
        self.walk(Limits::default(), &mut |_, _, _| Ok(()))
    }

    /// Lists the volume, and copies every file that is not uploaded.
    pub(super) fn copy(&self, limits: Limits) -> io::Result<Listing> {
        let mut copies = HashMap::new();
        let mut is_exact = true;

        let mut listing = self.walk(limits, &mut |entry, directory, _| {
            let id = entry.stamp.file_id();
            if let hash_map::Entry::Vacant(slot) = copies.entry(id) {
                let copy = self.staging.copy(directory, entry, self.copies.get(&id), limits);
                let copy = copy.map_err(|error| context(error, format_args!("copying {:?}", entry.path())))?;
                if let Some(copy) = copy {
                    slot.insert(copy);
                }
            }

            is_exact &= copies.get(&id).is_some_and(|copy: &StagedFile| copy.stamp == Some(entry.stamp));
            if limits.is_paused && !is_exact {
                return Err(CaptureError::OutsideWriter(entry.path().into()).into());
            }

            Ok(())
        })?;

        listing.is_quiet &= is_exact;
        listing.copies = copies;
        Ok(listing)
    }

    /// Makes a pass's copies the base of the next pass, and removes all others.
    pub(super) fn keep_copies(&mut self, listing: Listing) {
        self.copies = listing.copies;
    }

    /// Returns the disk space that the copies need, in bytes.
    fn bytes_to_copy(&self) -> io::Result<u64> {
        if self.staging.has_reflinks()? {
            return Ok(0);
        }

        let mut seen = HashSet::new();
        let mut total = 0;
        self.walk(Limits::default(), &mut |entry, _, allocated| {
            if seen.insert(entry.stamp.file_id()) {
                total += allocated;
            }
            Ok(())
        })?;

        Ok(total)
    }

    /// Lists the volume, and calls `on_missing` for each regular file that is not uploaded in its current state.
    fn walk(&self, limits: Limits, on_missing: &mut Visit<'_>) -> io::Result<Listing> {
        let root = self.open_root()?;
        let mut is_uploaded = self.uploaded_filter()?;
        let mut manifest = ManifestWriter::new(tempfile::tempfile_in(&self.staging.path)?);
        let mut entry_count = 0;
        let mut has_content = false;

        let is_quiet = scan(&root, self.settled, self.job, &mut |entry, directory, allocated| {
            limits.check_deadline().map_err(|error| context(error, format_args!("listing file {entry_count}")))?;
            if entry.kind == Kind::File && !is_uploaded(entry) {
                on_missing(entry, directory, allocated)?;
            }

            entry_count += 1;
            has_content |= entry.kind == Kind::File && entry.stamp.size > 0;
            manifest.push(entry)
        })?;

        self.clock.check(&self.staging.path)?;
        Ok(Listing { root, manifest: manifest.finish()?, copies: HashMap::new(), entry_count, has_content, is_quiet })
    }

    /// Returns a test for whether a file is uploaded. It must be called in the order of a scan.
    ///
    /// rustic finds an unchanged file by its path, so the files below a renamed directory do not count as uploaded.
    fn uploaded_filter(&self) -> io::Result<impl FnMut(&Entry) -> bool> {
        let uploaded = self.uploaded.as_ref();
        let entries = uploaded.map(|uploaded| uploaded.listing.entries()).transpose()?;
        // After a read error, the remaining files are copied needlessly.
        let mut entries = entries.into_iter().flatten().map_while(Result::ok).peekable();

        Ok(move |entry: &Entry| {
            while entries.next_if(|old| old.path() < entry.path()).is_some() {}

            let was_skipped = uploaded.is_some_and(|uploaded| uploaded.skipped.contains(&entry.stamp.file_id()));
            !was_skipped && !entry.is_recent && entries.peek() == Some(entry)
        })
    }

    /// Each pass opens the directory again, because an application may replace it.
    fn open_root(&self) -> io::Result<File> {
        let Source { root, path, .. } = self.source;
        let volume = File::open(root).map_err(|error| context(error, root.display()))?;
        let directory = open_beneath(&volume, &Path::new(".").join(path), OFlags::DIRECTORY)?;
        directory.ok_or_else(|| CaptureError::NoDirectory(path.into()).into())
    }
}

/// Checks that the copies of all volumes fit on their disks, before any is made.
pub(super) fn ensure_space(volumes: &[Volume<'_>]) -> io::Result<()> {
    let mut bytes_by_device: HashMap<u64, u64> = HashMap::new();
    for volume in volumes {
        let staging = File::open(&volume.staging.path)?;
        let bytes = bytes_by_device.entry(staging.metadata()?.dev()).or_default();
        *bytes += volume.bytes_to_copy()?;

        if *bytes > 0 {
            let what = format!("a copy of the changing files needs {} MiB", bytes.div_ceil(1 << 20));
            space::ensure(&staging, *bytes).map_err(|error| context(error, what))?;
        }
    }

    Ok(())
}

/// The time of a file system, and when it was read.
pub(crate) struct ClockReading {
    seconds: i64,
    taken_at: Instant,
}

impl ClockReading {
    pub(crate) fn take(directory: &Path) -> io::Result<Self> {
        let seconds = file_system_time(directory)?.seconds;
        Ok(Self { seconds, taken_at: Instant::now() })
    }

    /// Fails if the clock has been set back, because new changes would then look as if they had settled.
    pub(crate) fn check(&self, directory: &Path) -> io::Result<()> {
        let expected = self.seconds + self.taken_at.elapsed().as_secs().cast_signed();
        let seconds = file_system_time(directory)?.seconds;
        if seconds <= expected - SETTLE_SECONDS {
            return Err(CaptureError::ClockSetBack.into());
        }

        Ok(())
    }
}
