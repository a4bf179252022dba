//! Appends deleted Events to a file.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::PathBuf,
};

use api::meta;
use serde_json::Value;

use super::{FOLDER, Identity, OPEN, kept, seen, text};
use crate::{
    entry::{Entry, time_text},
    files::{COMPRESSED, Log, nanos},
    keep::{LEVEL, Limits, drop_surplus},
};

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
        let path = root.join(FOLDER).join(OPEN);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self { root, last: 0 }),
            Err(error) => return Err(error),
        };
        // A crash may have truncated the last line.
        let whole = memchr::memrchr(b'\n', &bytes).map_or(0, |end| end + 1);
        OpenOptions::new().write(true).open(&path)?.set_len(whole as u64)?;
        let last = bytes[..whole].split(|byte| *byte == b'\n').rev().find_map(Entry::parse);
        let last = last.and_then(|entry| serde_json::from_slice::<Identity>(entry.content).ok());
        Ok(Self { root, last: last.and_then(|one| one.metadata.resource_version.parse().ok()).unwrap_or(0) })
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
            let Some(time) = seen(&event) else { continue };
            self.last = meta::resource_version(&event).parse().unwrap_or(self.last);
            bytes.extend_from_slice(format!("{} stdout F {}\n", time_text(time), text(event)).as_bytes());
        }
        let folder = self.root.join(FOLDER);
        fs::create_dir_all(&folder)?;
        let mut open = OpenOptions::new().create(true).append(true).open(folder.join(OPEN))?;
        let length = open.metadata()?.len();
        if let Err(error) = open.write_all(&bytes).and_then(|()| open.sync_data()) {
            // A partial line would corrupt the next one.
            open.set_len(length)?;
            return Err(error);
        }
        if length + bytes.len() as u64 > OPEN_BYTES_MAX { self.put_aside() } else { Ok(()) }
    }

    pub(super) fn put_aside(&self) -> io::Result<()> {
        let folder = self.root.join(FOLDER);
        let bytes = fs::read(folder.join(OPEN))?;
        let times = || bytes.split(|byte| *byte == b'\n').filter_map(nanos);
        let (Some(first), Some(last)) = (times().min(), times().max()) else { return Ok(()) };
        let kept = folder.join(format!("{first}-{last}.{COMPRESSED}"));
        let unfinished = folder.join("unfinished");
        let mut file = File::create(&unfinished)?;
        file.write_all(&zstd::stream::encode_all(&bytes[..], LEVEL)?)?;
        file.sync_data()?;
        fs::rename(unfinished, kept)?;
        fs::remove_file(folder.join(OPEN))
    }

    /// Deletes the files that exceed the retention limits.
    ///
    /// # Errors
    /// An I/O error.
    pub fn trim(&self, limits: Limits) -> io::Result<()> {
        let open = fs::read(self.root.join(FOLDER).join(OPEN)).unwrap_or_default();
        if open.split(|byte| *byte == b'\n').find_map(nanos).is_some_and(|first| first < limits.since) {
            self.put_aside()?;
        }
        let size = |log: &Log| fs::metadata(&log.path).map_or(0, |known| known.len());
        drop_surplus(kept(&self.root).into_iter().map(|log| (log.span.1, size(&log), log.path)).collect(), limits);
        Ok(())
    }
}
