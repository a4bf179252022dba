//! Holds the changes that a pause finds in a temporary file, so that the pause does not wait for the network.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};
use std::path::Path;

use crate::instant::{CaptureError, Limits};
use crate::replica::protocol::BUFFER_BYTES;
use crate::space;

/// Spooling more than this stops the writers for longer than a second pause does.
const BULK_BYTES: u64 = 768 << 20;

/// Free space is checked each time this much has been written, so small rounds also work on a nearly full disk.
const SPACE_CHECK_BYTES: u64 = 8 << 20;

pub(super) struct Spool {
    file: BufWriter<File>,
    /// Whether the pause can be repeated after more has been sent ahead.
    may_retry: bool,
    bytes: u64,
    checked_bytes: u64,
    /// The end of the last file whose changes are complete.
    complete_bytes: u64,
}

impl Spool {
    pub(super) fn create(dir: &Path, limits: Limits) -> io::Result<Self> {
        let file = BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile_in(dir)?);
        Ok(Self { file, may_retry: limits.defers_large_files, bytes: 0, checked_bytes: 0, complete_bytes: 0 })
    }

    pub(super) fn complete_file(&mut self) {
        self.complete_bytes = self.bytes;
    }

    /// Sends the changes of all complete files.
    pub(super) fn send(self, to: &mut dyn Write) -> io::Result<()> {
        let mut file = self.file.into_inner()?;
        file.rewind()?;

        let mut complete = io::BufReader::with_capacity(BUFFER_BYTES, file.take(self.complete_bytes));
        io::copy(&mut complete, to).map(drop)
    }

    fn check_size(&self) -> io::Result<()> {
        let space = space::ensure(self.file.get_ref(), SPACE_CHECK_BYTES);
        if self.may_retry && (space.is_err() || self.bytes > BULK_BYTES) {
            return Err(CaptureError::NotCopiedAhead.into());
        }

        space
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    // The default implementation would ignore `NotCopiedAhead` and try again, because its kind is `Interrupted`.
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.bytes - self.checked_bytes >= SPACE_CHECK_BYTES {
            self.check_size()?;
            self.checked_bytes = self.bytes;
        }

        self.bytes += bytes.len() as u64;
        self.file.write_all(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
