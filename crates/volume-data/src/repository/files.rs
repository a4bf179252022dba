//! Reads the files of a listing for the archiver, and skips those that may no longer be as they were listed.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;

use parking_lot::Mutex;
use rustic_core::repofile::SnapshotFile;

use super::archive::{Opener, SourceEntry, source_entry};
use super::backend::Backend;
use super::{Label, Repository};
use crate::context;
use crate::entry::{Entry, FileId, Kind, Stamp};
use crate::instant::{Listing, Uploaded};
use crate::scan::open_file;

impl Repository {
    /// Stores a listing. Returns its draft, and which files the draft has.
    pub(super) fn archive_listing(
        &self,
        listing: Arc<Listing>,
        parent: Option<&SnapshotFile>,
        label: &Label,
    ) -> io::Result<(SnapshotFile, Uploaded)> {
        let skipped = Arc::new(Mutex::new(HashSet::new()));
        let files = Files { listing: listing.clone(), backend: self.backend.clone(), skipped: skipped.clone() };
        let entries =
            listing.entries()?.filter_map(move |entry| entry.and_then(|entry| files.prepare(entry)).transpose());
        let draft = self.archive(entries, parent, label)?;

        let skipped = std::mem::take(&mut *skipped.lock());
        Ok((draft, Uploaded { listing, skipped }))
    }
}

#[derive(Clone)]
struct Files {
    listing: Arc<Listing>,
    backend: Arc<Backend>,
    skipped: Arc<Mutex<HashSet<FileId>>>,
}

impl Files {
    /// Converts an entry for the archiver. Returns `None` for a file that is left out because it may be changing.
    fn prepare(&self, entry: Entry) -> io::Result<Option<SourceEntry>> {
        let mut prepared = source_entry(&entry, None)?;
        if entry.kind != Kind::File {
            return Ok(Some(prepared));
        }

        // The stamp of a recent file cannot show that it is unchanged.
        if entry.is_recent && self.listing.copy_of(&entry).is_none() {
            self.skip(&entry);
            return Ok(None);
        }

        let files = self.clone();
        prepared.open = Some(Opener::new(move || files.open(entry)));
        Ok(Some(prepared))
    }

    fn open(self, entry: Entry) -> io::Result<CheckedReader> {
        let copy = self.listing.copy_of(&entry);
        let is_copy = copy.is_some();
        let opened = match copy {
            Some(path) => File::open(path).map(Some),
            None => open_file(&self.listing.root, entry.path()),
        };

        match opened {
            Ok(Some(file)) => Ok(CheckedReader { file, is_copy, entry, files: self }),
            Ok(None) => Err(self.skip(&entry)),
            Err(error) => Err(self.fail(&entry, error)),
        }
    }

    /// Fails the whole backup.
    fn fail(&self, entry: &Entry, error: io::Error) -> io::Error {
        io::Error::other(self.backend.fail(context(error, format_args!("reading {:?}", entry.path()))))
    }

    /// Records that the draft lacks a file, and returns an error that makes rustic leave it out.
    fn skip(&self, entry: &Entry) -> io::Error {
        self.skipped.lock().insert(entry.stamp.file_id());
        io::Error::other("the file changed")
    }
}

/// Reads a file, and fails as soon as it differs from its entry.
struct CheckedReader {
    file: File,
    is_copy: bool,
    entry: Entry,
    files: Files,
}

impl CheckedReader {
    /// Returns `None` if the file has changed.
    fn read_unchanged(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        self.files.backend.job.check()?;
        let length = self.file.read(buffer)?;

        // A write updates the stamp before the content, so the stamp is read last.
        let is_unchanged = self.is_copy || Stamp::of(&self.file.metadata()?) == self.entry.stamp;
        Ok(is_unchanged.then_some(length))
    }
}

impl Read for CheckedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.read_unchanged(buffer) {
            Ok(Some(length)) => Ok(length),
            Ok(None) => Err(self.files.skip(&self.entry)),
            Err(error) => Err(self.files.fail(&self.entry, error)),
        }
    }
}
