//! Writes a backup of one instant.
//!
//! An attempt captures an instant and then reads the files that the previous backup lacks. If one of those changes
//! first, the attempt's snapshot is not published. It becomes the base of the next attempt, which is therefore shorter.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use parking_lot::Mutex;
use rustic_core::repofile::SnapshotFile;
use rustic_core::{BackupOptions, ErrorKind, ReadSource, ReadSourceEntry, ReadSourceOpen, RusticError, RusticResult};

use super::backend::Backend;
use super::node::{self, ROOT};
use super::{PIN_TAG, Repository, Snapshot};
use crate::entry::{Entry, Kind, Stamp};
use crate::instant::{Source, Staging, capture};
use crate::scan::{open_file, settle};
use crate::{context, manifest};

const ATTEMPTS_MAX: usize = 5;

/// After an attempt this short, the next one copies everything that changed since then, and so cannot be overtaken.
/// After a longer one, that could be too much to copy during a pause.
const SHORT_ATTEMPT: Duration = Duration::from_secs(30);

/// Describes a new backup.
#[derive(Clone, Debug, Default)]
pub struct Label {
    /// The time in Unix seconds. It is raised if necessary, so that the newest backup has the latest time.
    pub time: i64,
    /// The node that has the data.
    pub host: String,
    /// Tags for users of restic.
    pub tags: Vec<String>,
    /// Exempts the backup from retention under this name.
    pub pin: Option<String>,
}

/// The result of a backup.
#[derive(Clone, Debug)]
pub struct Saved {
    /// The new backup.
    pub snapshot: Snapshot,
    /// The longest time for which the writers were stopped.
    pub pause: Duration,
}

impl Repository {
    /// Backs up a directory as it was at one instant.
    ///
    /// # Errors
    /// Fails if any file cannot be read or stored. No snapshot is saved then.
    pub fn back_up(&self, source: Source<'_>, label: &Label) -> io::Result<Saved> {
        let result = self.attempt_until_consistent(source, label);
        self.backend.discard_drafts();
        result
    }

    fn attempt_until_consistent(&self, source: Source<'_>, label: &Label) -> io::Result<Saved> {
        let (job, latest) = (&self.backend.job, self.snapshot_files()?.pop());
        let (template, root) = (template(label, latest.as_ref())?, Arc::new(source.open(job)?));
        let (mut parent, mut earlier, mut longest) = (latest, None, Duration::ZERO);
        for _ in 0..ATTEMPTS_MAX {
            let staging = Arc::new(Staging::create(source.staging)?);
            // The index is loaded first, to leave files less time to change after the capture.
            let indexed = self.run(self.reopen()?.to_indexed_ids())?;
            let (started, settled) = (Instant::now(), settle(&staging.0)?);
            let (entries, pause) = capture(&root, &staging, earlier.unwrap_or(settled), source.pause, job)?;
            longest = longest.max(pause);
            let (root, backend, counts) = (root.clone(), self.backend.clone(), Arc::<Counts>::default());
            let files = Files { root, staging, backend, counts: counts.clone() };
            let entries = manifest::read(entries).map(move |entry| files.prepare(entry?));
            let saved = self.archive(&indexed, entries, parent.as_ref(), template.clone())?;
            if counts.overtaken.load(Ordering::Relaxed) == 0 {
                return Ok(Saved {
                    snapshot: self.publish(&saved, counts.files.load(Ordering::Relaxed))?,
                    pause: longest,
                });
            }
            (parent, earlier) = (Some(saved), (started.elapsed() < SHORT_ATTEMPT).then_some(settled));
        }
        Err(io::Error::other(format!("files changed before they could be read, in each of {ATTEMPTS_MAX} attempts")))
    }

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
        let template = template(label, self.snapshot_files()?.last())?;
        let stamp = Stamp { modified: (label.time, 0), ..Stamp::default() };
        let file =
            Entry { path: name.into(), mode: 0o600, links: 1, stamp: Stamp { size, ..stamp }, ..Entry::default() };
        let root = Entry { kind: Kind::Directory, mode: 0o700, stamp, ..Entry::default() };
        let entries =
            [source_entry(&root, None), source_entry(&file, Some(Opener(Box::new(|| Ok(Box::new(content))))))];
        let indexed = self.run(self.reopen()?.to_indexed_ids())?;
        let result =
            self.archive(&indexed, entries.into_iter(), None, template).and_then(|saved| {
                match Snapshot::of(&saved).bytes {
                    bytes if bytes == size => self.publish(&saved, 1),
                    bytes => Err(io::Error::other(format!("only {bytes} of {size} bytes were stored"))),
                }
            });
        self.backend.discard_drafts();
        result
    }

    fn archive(
        &self,
        indexed: &rustic_core::Repository<rustic_core::IndexedIdsStatus>,
        entries: impl Iterator<Item = io::Result<SourceEntry>> + Send + 'static,
        parent: Option<&SnapshotFile>,
        template: SnapshotFile,
    ) -> io::Result<SnapshotFile> {
        let mut options = BackupOptions::default().no_scan(true);
        options.parent_opts.parents = parent.iter().map(|parent| parent.id.to_hex().to_string()).collect();
        options.parent_opts.force = parent.is_none();
        // rustic 0.13 inverts this option. Inodes must be compared, or two directories that swap names go unnoticed.
        options.parent_opts.ignore_inode = true;
        let (backend, watcher) = (self.backend.clone(), self.backend.clone());
        let entries = entries.take_while(move |_| !watcher.has_failed());
        let entries = entries.map(move |entry| backend.job.check().and(entry).map_err(|error| backend.fail(error)));
        let source = Entries(Mutex::new(Some(Box::new(entries))));
        let saved = self.run(indexed.archive(&options, &source, template, &[Path::new("/").join(ROOT)]))?;
        self.backend.take_failure().map_or(Ok(saved), Err)
    }

    fn publish(&self, saved: &SnapshotFile, files: u64) -> io::Result<Snapshot> {
        let stored = saved.summary.as_ref().map_or(0, |summary| summary.total_files_processed);
        if stored != files {
            return Err(io::Error::other(format!("only {stored} of {files} files were stored")));
        }
        self.backend.publish(&saved.id)?;
        Ok(Snapshot::of(saved))
    }
}

fn template(label: &Label, latest: Option<&SnapshotFile>) -> io::Result<SnapshotFile> {
    let time = label.time.max(latest.map_or(i64::MIN, |latest| latest.time.timestamp().as_second() + 1));
    let mut file = SnapshotFile {
        time: Timestamp::from_second(time).map_err(io::Error::other)?.to_zoned(TimeZone::UTC),
        hostname: label.host.clone(),
        ..SnapshotFile::default()
    };
    label
        .tags
        .iter()
        .cloned()
        .chain(label.pin.iter().map(|pin| format!("{PIN_TAG}{pin}")))
        .for_each(|tag| file.tags.add(tag));
    Ok(file)
}

type Content = Box<dyn Read + Send>;
type SourceEntry = ReadSourceEntry<Opener>;
type EntryIterator = Box<dyn Iterator<Item = RusticResult<SourceEntry>> + Send>;

/// Opens a file's content. rustic calls it only if the previous backup does not have the file.
struct Opener(Box<dyn FnOnce() -> io::Result<Content> + Send>);

impl ReadSourceOpen for Opener {
    type Reader = Content;

    fn open(self) -> RusticResult<Content> {
        self.0().map_err(|error| RusticError::with_source(ErrorKind::InputOutput, "cannot open a file", error))
    }
}

/// A source that can be read once.
struct Entries(Mutex<Option<EntryIterator>>);

impl ReadSource for Entries {
    type Open = Opener;
    type Iter = EntryIterator;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> EntryIterator {
        self.0.lock().take().unwrap_or_else(|| Box::new(std::iter::empty()))
    }
}

fn source_entry(entry: &Entry, open: Option<Opener>) -> io::Result<SourceEntry> {
    let path: PathBuf = Path::new("/").join(ROOT).join(entry.path()).components().collect();
    Ok(ReadSourceEntry { path, node: node::from_entry(entry)?, open })
}

#[derive(Default)]
struct Counts {
    /// The entries other than directories.
    files: AtomicU64,
    /// The files that changed before they were read.
    overtaken: AtomicU64,
}

/// Reads the files of a captured instant.
#[derive(Clone)]
struct Files {
    root: Arc<File>,
    staging: Arc<Staging>,
    backend: Arc<Backend>,
    counts: Arc<Counts>,
}

impl Files {
    fn prepare(&self, entry: Entry) -> io::Result<SourceEntry> {
        self.counts.files.fetch_add(u64::from(entry.kind != Kind::Directory), Ordering::Relaxed);
        let (mut prepared, files) = (source_entry(&entry, None)?, self.clone());
        prepared.open = (entry.kind == Kind::File).then(|| Opener(Box::new(move || files.open(entry))));
        Ok(prepared)
    }

    fn open(self, entry: Entry) -> io::Result<Content> {
        let opened = if entry.is_recent {
            File::open(self.staging.copy_of(&entry)).map(Some)
        } else {
            open_file(&self.root, entry.path())
        };
        let file = opened.map_err(|error| self.fail(&entry, error))?.ok_or_else(|| self.overtaken())?;
        let reader = CheckedReader { file, left: entry.stamp.size, entry, files: self };
        reader.check()?;
        Ok(Box::new(reader))
    }

    fn fail(&self, entry: &Entry, error: io::Error) -> io::Error {
        io::Error::other(self.backend.fail(context(error, format_args!("reading {:?}", entry.path()))))
    }

    fn overtaken(&self) -> io::Error {
        self.counts.overtaken.fetch_add(1, Ordering::Relaxed);
        io::Error::other("the file changed")
    }
}

/// Reads a file, and fails at its end unless it is still as it was captured.
struct CheckedReader {
    file: File,
    left: u64,
    entry: Entry,
    files: Files,
}

impl CheckedReader {
    fn check(&self) -> io::Result<()> {
        let stamp = Stamp::of(&self.file.metadata().map_err(|error| self.files.fail(&self.entry, error))?);
        let is_same =
            if self.entry.is_recent { stamp.size == self.entry.stamp.size } else { stamp == self.entry.stamp };
        if is_same { Ok(()) } else { Err(self.files.overtaken()) }
    }
}

impl Read for CheckedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.files.backend.job.check().and_then(|()| (&self.file).take(self.left).read(buffer));
        let length = read.map_err(|error| self.files.fail(&self.entry, error))?;
        self.left -= length as u64;
        if length == 0 || self.left == 0 {
            self.check()?;
        }
        Ok(length)
    }
}
