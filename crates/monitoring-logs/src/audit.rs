//! Writes, rotates and searches a node's audit log.
//!
//! `audit.log` has one JSON event per line, as upstream's does. Anonymous clients get only a share of it, so that they
//! cannot rotate other events away. The rest of their events go to a log of the same format in `anonymous/` (ADR 133).

mod rotating;
mod search;
#[cfg(test)]
mod tests;
pub mod truncate;

use std::io;
use std::path::Path;

use jiff::Timestamp;

use self::rotating::RotatingLog;
pub use self::rotating::Rotation;
pub use self::search::{FIELDS, search};

/// The subdirectory for the anonymous events that exceed their share.
const OVERFLOW: &str = "anonymous";

/// Anonymous clients may write one byte to the main log for this many bytes of other events. Their own files are
/// smaller by the same factor.
const ANONYMOUS_RATIO: u64 = 10;

/// The writer of an audit log.
#[derive(Debug)]
pub struct AuditFiles {
    main: RotatingLog,
    overflow: RotatingLog,
    /// The bytes that anonymous clients may still write to the main log.
    allowance: u64,
    max_allowance: u64,
}

impl AuditFiles {
    /// Creates a writer. It touches no file until the first event.
    #[must_use]
    pub fn new(directory: &Path, rotation: Rotation) -> Self {
        let share = rotation.file_bytes / ANONYMOUS_RATIO;
        Self {
            main: RotatingLog::new(directory.to_owned(), rotation),
            overflow: RotatingLog::new(directory.join(OVERFLOW), Rotation { file_bytes: share, ..rotation }),
            allowance: share,
            max_allowance: share,
        }
    }

    /// Changes [`Rotation::age`].
    pub fn set_max_age(&mut self, age: std::time::Duration) {
        self.main.set_max_age(age);
        self.overflow.set_max_age(age);
    }

    /// Appends the events of authenticated users, as complete lines.
    ///
    /// # Errors
    /// The lines were not written, or were written in part.
    pub fn append(&mut self, lines: &[u8], now: Timestamp) -> io::Result<()> {
        self.allowance = self.max_allowance.min(self.allowance + lines.len() as u64 / ANONYMOUS_RATIO);

        // After a flood has ended, nothing else would delete its files.
        self.overflow.prune_daily(now);
        self.main.append(lines, now)
    }

    /// Appends the events of anonymous clients. They never cause a rotation of the main log.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub fn append_anonymous(&mut self, lines: &[u8], now: Timestamp) -> io::Result<()> {
        let bytes = lines.len() as u64;
        if bytes > self.allowance || self.main.needs_rotation(bytes, now) {
            return self.overflow.append(lines, now);
        }

        self.allowance -= bytes;
        self.main.append(lines, now)
    }
}
