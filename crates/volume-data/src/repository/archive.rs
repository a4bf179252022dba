//! Passes entries to rustic's archiver, which stores them as a draft snapshot.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustic_core::repofile::SnapshotFile;
use rustic_core::{BackupOptions, ErrorKind, ReadSource, ReadSourceEntry, ReadSourceOpen, RusticError, RusticResult};

use super::node::{self, ROOT};
use super::{Label, Repository};
use crate::entry::Entry;

pub(super) type SourceEntry = ReadSourceEntry<Opener>;
type Content = Box<dyn Read + Send>;
type EntryIterator = Box<dyn Iterator<Item = RusticResult<SourceEntry>> + Send>;

impl Repository {
    /// Stores a tree, and returns its draft. The draft lacks any file whose content could not be read.
    pub(super) fn archive(
        &self,
        entries: impl Iterator<Item = io::Result<SourceEntry>> + Send + 'static,
        parent: Option<&SnapshotFile>,
        label: &Label,
    ) -> io::Result<SnapshotFile> {
        let mut options = BackupOptions::default().no_scan(true);
        options.parent_opts.parents = parent.iter().map(|parent| parent.id.to_hex().to_string()).collect();
        options.parent_opts.force = parent.is_none();
        // rustic 0.13 inverts this option. Inodes must be compared, or two directories that swap names go unnoticed.
        options.parent_opts.ignore_inode = true;

        // rustic continues after an error, so the entries end at the first one.
        let backend = self.backend.clone();
        let entries = entries.map_while(move |entry| {
            let entry = backend.job.check().and(entry).map_err(|error| backend.fail(error));
            (!backend.has_failed()).then_some(entry)
        });
        let source = Entries(Mutex::new(Some(Box::new(entries))));

        let indexed = self.run(self.reopen()?.to_indexed_ids())?;
        let draft = self.run(indexed.archive(&options, &source, label.template()?, &[Path::new("/").join(ROOT)]))?;
        match self.backend.take_failure() {
            Some(failure) => Err(failure),
            None => Ok(draft),
        }
    }
}

pub(super) fn source_entry(entry: &Entry, open: Option<Opener>) -> io::Result<SourceEntry> {
    let path: PathBuf = Path::new("/").join(ROOT).join(entry.path()).components().collect();
    Ok(ReadSourceEntry { path, node: node::from_entry(entry)?, open })
}

/// Opens a file's content. rustic calls it only if the parent snapshot does not have the file.
pub(super) struct Opener(Box<dyn FnOnce() -> io::Result<Content> + Send>);

impl Opener {
    pub(super) fn new<R: Read + Send + 'static>(open: impl FnOnce() -> io::Result<R> + Send + 'static) -> Self {
        Self(Box::new(|| Ok(Box::new(open()?))))
    }
}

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
