//! Appends deleted Events to a file.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;

use api::meta;
use api_json::Value;
use host_fs::atomic::AtomicFile;

use super::{DIR, Identity, OPEN, last_seen, rotated_files, text};
use crate::entry::{Entry, time_text};
use crate::files::{COMPRESSED, LogFile, nanos};
use crate::retention::{LEVEL, Limits, delete_excess};

/// Size at which the open file is rotated: a few thousand Events, which are quick to search.
const OPEN_BYTES_MAX: u64 = 4 << 20;

/// A node's journal of Events that were deleted from the store.
#[derive(Debug)]
pub struct Journal {
    root: PathBuf,
    /// The deletion revision of the last Event written, or 0 if unknown.
    last: u64,
}

impl Journal {
    /// Opens the journal and resumes after its last Event. `root` is the log directory. Nothing is created until there
    /// is an Event.
    ///
    /// # Errors
    /// An I/O error.
    pub fn open(root: PathBuf) -> io::Result<Self> {
        let path = root.join(DIR).join(OPEN);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self { root, last: 0 }),
            Err(error) => return Err(error),
        };

        // A crash may have truncated the last line.
        let complete_length = memchr::memrchr(b'\n', &bytes).map_or(0, |end| end + 1);
        OpenOptions::new().write(true).open(&path)?.set_len(complete_length as u64)?;

        let last = bytes[..complete_length].split(|byte| *byte == b'\n').rev().find_map(Entry::parse);
        let last = last.and_then(|entry| serde_json::from_slice::<Identity>(entry.content).ok());
        Ok(Self { root, last: last.and_then(|identity| identity.metadata.resource_version.parse().ok()).unwrap_or(0) })
    }

    /// Returns the deletion revision of the last Event known to be written, or 0.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Appends Events in their final state. Their `resourceVersion` is that of their deletion.
    ///
    /// # Errors
    /// An I/O error.
    pub fn append(&mut self, events: Vec<Value>) -> io::Result<()> {
        let mut bytes = Vec::new();
        for event in events {
            let Some(time) = last_seen(&event) else { continue };
            self.last = meta::resource_version(&event).parse().unwrap_or(self.last);
            bytes.extend_from_slice(format!("{} stdout F {}\n", time_text(time), text(event)).as_bytes());
        }

        let dir = self.root.join(DIR);
        fs::create_dir_all(&dir)?;
        let mut open = OpenOptions::new().create(true).append(true).open(dir.join(OPEN))?;

        let length = open.metadata()?.len();
        if let Err(error) = open.write_all(&bytes).and_then(|()| open.sync_data()) {
            // A partial line would corrupt the next one.
            open.set_len(length)?;
            return Err(error);
        }

        if length + bytes.len() as u64 > OPEN_BYTES_MAX { self.rotate() } else { Ok(()) }
    }

    /// Compresses the open file into one that is named after its time span. Does nothing if it has no entries.
    pub(super) fn rotate(&self) -> io::Result<()> {
        let dir = self.root.join(DIR);
        let bytes = fs::read(dir.join(OPEN))?;
        let times = || bytes.split(|byte| *byte == b'\n').filter_map(nanos);
        let (Some(first), Some(last)) = (times().min(), times().max()) else { return Ok(()) };
        let rotated = dir.join(format!("{first}-{last}.{COMPRESSED}"));

        let mut file = AtomicFile::create_via(&rotated, dir.join("unfinished"), 0o644)?;
        file.write_all(&zstd::stream::encode_all(&bytes[..], LEVEL)?)?;
        file.commit()?;
        // Remove the open file last, so that a crash causes duplicates rather than gaps.
        fs::remove_file(dir.join(OPEN))
    }

    /// Deletes the files that exceed the retention limits.
    ///
    /// # Errors
    /// An I/O error.
    pub fn trim(&self, limits: Limits) -> io::Result<()> {
        // Only rotated files are deleted, and on a quiet node the open file may never reach its size limit.
        let open = fs::read(self.root.join(DIR).join(OPEN)).unwrap_or_default();
        if open.split(|byte| *byte == b'\n').find_map(nanos).is_some_and(|first| first < limits.since) {
            self.rotate()?;
        }

        let size = |log: &LogFile| fs::metadata(&log.path).map_or(0, |known| known.len());
        delete_excess(
            rotated_files(&self.root).into_iter().map(|log| (log.span.1, size(&log), log.path)).collect(),
            limits,
        );
        Ok(())
    }
}
