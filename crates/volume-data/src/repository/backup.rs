//! Backs up several volumes as they were at one instant (ADR 116).
//!
//! 1. Upload the files that are not changing, as a draft. If the volumes were quiet, the drafts are complete.
//! 2. Otherwise capture an instant, with a copy of every file that the drafts lack, and upload those copies. This step
//!    reads nothing from the volumes after the pause, so no later write can spoil it.
//! 3. Check every draft against its store, and then publish them all.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustic_core::repofile::SnapshotFile;

use super::archive::{Opener, source_entry};
use super::{Label, Repository, Snapshot};
use crate::entry::{Entry, Kind, Stamp, Time};
use crate::instant::{self, Capturer, Listing, Pause, Source, Uploaded, Volume};
use crate::scan::SETTLE_SECONDS;

/// Maximum number of attempts. A second one is needed only if the disk is nearly full or a repository is damaged.
const ATTEMPTS_MAX: usize = 3;

/// One volume of a backup.
pub struct Part<'a> {
    /// The volume's repository.
    pub repository: &'a Repository,
    /// The directory to back up.
    pub source: Source<'a>,
    /// Describes the new snapshot.
    pub label: Label,
}

/// The result of a backup.
#[derive(Clone, Debug)]
pub struct Saved {
    /// The new snapshots, in the order of the parts.
    pub snapshots: Vec<Snapshot>,
    /// The longest time for which the writers were stopped.
    pub pause: Duration,
}

/// Backs up directories as they all were at one instant during this call. With `waits`, it first lets the latest writes
/// settle, so that a dump that a hook has just written needs no pause.
///
/// # Errors
/// Fails if any file cannot be read or stored. No snapshot is saved then, with one exception: if the process or a store
/// dies while the snapshots are being published, some of them may remain. Each of those is complete.
pub fn back_up(parts: &[Part<'_>], waits: bool, pause: &dyn Pause) -> io::Result<Saved> {
    if waits && let Some(part) = parts.first() {
        let settled_at = Instant::now() + Duration::from_secs(SETTLE_SECONDS.unsigned_abs());
        part.repository.backend.job.wait_until(settled_at)?;
    }

    let mut uploads = parts.iter().map(Upload::start).collect::<io::Result<Vec<_>>>()?;
    let mut capturer = Capturer::new(pause);
    let mut attempts = 1;
    let drafts = loop {
        match attempt(&mut uploads, &mut capturer) {
            Ok(drafts) => break drafts,
            Err(AttemptError::Retryable(_)) if attempts < ATTEMPTS_MAX => attempts += 1,
            Err(AttemptError::Retryable(error) | AttemptError::Fatal(error)) => return Err(error),
        }
    };

    publish(parts, &drafts)?;
    Ok(Saved { snapshots: drafts.iter().map(Snapshot::of).collect(), pause: capturer.longest_pause })
}

enum AttemptError {
    Retryable(io::Error),
    Fatal(io::Error),
}

impl From<io::Error> for AttemptError {
    fn from(error: io::Error) -> Self {
        Self::Fatal(error)
    }
}

/// An unpublished snapshot.
struct Draft {
    file: SnapshotFile,
    content: Uploaded,
}

/// Returns a checked draft of each part.
fn attempt(uploads: &mut [Upload<'_>], capturer: &mut Capturer<'_>) -> Result<Vec<SnapshotFile>, AttemptError> {
    let mut volumes = uploads.iter().map(Upload::open_volume).collect::<io::Result<Vec<_>>>()?;
    let listings = instant::list(&mut volumes)?;
    let is_quiet = listings.iter().all(|listing| listing.is_quiet);
    let mut drafts = upload_all(uploads, &volumes, listings)?;

    if !is_quiet || lacks_files(&drafts) {
        for (volume, draft) in volumes.iter_mut().zip(drafts) {
            volume.uploaded = Some(draft.content);
        }

        let listings = capturer.capture(&mut volumes).map_err(|error| match error.kind() {
            // The next attempt uploads the files that have stopped changing, which leaves fewer to copy.
            io::ErrorKind::StorageFull => AttemptError::Retryable(error),
            _ => AttemptError::Fatal(error),
        })?;
        drafts = upload_all(uploads, &volumes, listings)?;
    }

    // rustic reads an uploaded file again if the repository has lost it, and the file may have changed by then.
    if lacks_files(&drafts) {
        return Err(AttemptError::Retryable(io::Error::other("files changed before they could be read")));
    }

    for (upload, draft) in uploads.iter_mut().zip(&drafts) {
        upload.check(draft)?;
    }

    Ok(drafts.into_iter().map(|draft| draft.file).collect())
}

fn lacks_files(drafts: &[Draft]) -> bool {
    drafts.iter().any(|draft| !draft.content.skipped.is_empty())
}

fn upload_all(uploads: &mut [Upload<'_>], volumes: &[Volume<'_>], listings: Vec<Listing>) -> io::Result<Vec<Draft>> {
    for (volume, listing) in volumes.iter().zip(&listings) {
        volume.check_content(listing)?;
    }

    uploads.iter_mut().zip(listings).map(|(upload, listing)| upload.store(listing)).collect()
}

/// Publishes all drafts, or withdraws them again.
fn publish(parts: &[Part<'_>], drafts: &[SnapshotFile]) -> io::Result<()> {
    let pairs = || parts.iter().map(|part| &part.repository.backend).zip(drafts);
    for (index, (backend, draft)) in pairs().enumerate() {
        let Err(error) = backend.publish(&draft.id) else { continue };

        // The failed write may have taken effect too.
        for (backend, draft) in pairs().take(index + 1) {
            // The first error is the one to report.
            let _ = backend.withdraw(&draft.id);
        }
        return Err(error);
    }

    Ok(())
}

/// The progress of one part. Dropping it discards the part's drafts.
struct Upload<'a> {
    part: &'a Part<'a>,
    /// The snapshot or draft whose unchanged files need not be read.
    parent: Option<SnapshotFile>,
    has_found_damage: bool,
}

impl<'a> Upload<'a> {
    fn start(part: &'a Part<'a>) -> io::Result<Self> {
        // rustic assumes that an unchanged directory of the parent is stored, so a damaged parent must not be used.
        let has_lost_packs = part.repository.unindex_lost_packs()?;
        let parent = if has_lost_packs { None } else { part.repository.find_parent(&part.label)? };
        Ok(Self { part, parent, has_found_damage: false })
    }

    fn open_volume(&self) -> io::Result<Volume<'a>> {
        Volume::new(self.part.source, &self.part.repository.backend.job)
    }

    fn store(&mut self, listing: Listing) -> io::Result<Draft> {
        let Part { repository, label, .. } = self.part;
        let (file, content) = repository.archive_listing(Arc::new(listing), self.parent.as_ref(), label)?;
        self.parent = Some(file.clone());
        Ok(Draft { file, content })
    }

    /// Checks a draft. After the first damage, it prepares an attempt that reads every file again.
    fn check(&mut self, draft: &Draft) -> Result<(), AttemptError> {
        let repository = self.part.repository;
        match repository.check_draft(&draft.file, draft.content.listing.entry_count) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData && !self.has_found_damage => {
                repository.unindex_lost_packs()?;
                self.parent = None;
                self.has_found_damage = true;
                Err(AttemptError::Retryable(error))
            }
            result => Ok(result?),
        }
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        self.part.repository.backend.reset();
    }
}

impl Repository {
    /// Backs up `size` bytes of a stream as the only file of a snapshot.
    ///
    /// # Errors
    /// Fails if the stream cannot be read or stored. No snapshot is saved then.
    pub fn back_up_stream(
        &self,
        name: &str,
        size: u64,
        content: impl Read + Send + 'static,
        label: &Label,
    ) -> io::Result<Snapshot> {
        let result = self.store_stream(name, size, Opener::new(|| Ok(content)), label);
        self.backend.reset();
        result
    }

    fn store_stream(&self, name: &str, size: u64, content: Opener, label: &Label) -> io::Result<Snapshot> {
        let stamp = Stamp { size, modified: Time { seconds: label.time, nanos: 0 }, ..Stamp::default() };
        let root = Entry { kind: Kind::Directory, mode: 0o700, stamp, ..Entry::default() };
        let file = Entry { path: name.into(), mode: 0o600, links: 1, stamp, ..Entry::default() };
        let entries = [source_entry(&root, None), source_entry(&file, Some(content))];
        let entry_count = entries.len() as u64;

        self.unindex_lost_packs()?;
        let draft = self.archive(entries.into_iter(), None, label)?;
        let snapshot = Snapshot::of(&draft);
        if snapshot.bytes != size {
            return Err(io::Error::other(format!("only {} of {size} bytes were stored", snapshot.bytes)));
        }

        self.check_draft(&draft, entry_count)?;
        self.backend.publish(&draft.id)?;
        Ok(snapshot)
    }
}
