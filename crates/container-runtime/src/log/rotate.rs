//! A log file with size-based rotation.
//!
//! `0.log` is the current file. `0.log.1`, `0.log.2` and so on are rotated files, with the highest number the newest.
//! Numbers only increase, so a name never refers to a different file. The writer holds a lock on `0.log`, so a reader
//! that finds it unlocked knows that the log is complete.
//!
//! Log collectors poll only `0.log` every few seconds, and lose a file that is rotated away between two polls. So, as
//! with upstream's kubelet, a full file keeps being written for a bounded time.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use super::line::{Entry, Stream};

/// How long a full file keeps its name. The kubelet's `containerLogMonitorInterval`.
const GRACE: SignedDuration = SignedDuration::from_secs(10);

/// How much a full file may grow meanwhile. It is bounded because searches read whole files.
const EXCESS_BYTES_MAX: u64 = 16 << 20;

/// The interval and number of tries for taking the lock. A previous logger exits within milliseconds of its container.
const LOCK_PERIOD: Duration = Duration::from_millis(20);
const LOCK_TRIES: usize = 100;

/// Container output is readable only by the host's administrators.
const FILE_MODE: u32 = 0o640;

/// Writes entries and rotates full files.
#[derive(Debug)]
pub(super) struct RotatingFile {
    path: PathBuf,
    /// The size in bytes at which a file is rotated.
    bytes_max: u64,
    /// Files to keep, including the current one.
    files_max: usize,
    file: File,
    size: u64,
    /// The total size of the rotated files when last counted.
    rotated_bytes: u64,
    /// When the file became full.
    full_since: Option<Timestamp>,
    /// Whether stdout and stderr are in the middle of a line. Fluent Bit does not join partial lines across files.
    within_line: [bool; 2],
    /// Whether the last write stopped in the middle of an entry, as on a full disk.
    torn: bool,
}

impl RotatingFile {
    /// Opens and locks the file, creating its directories. Waits briefly for a previous writer to exit.
    pub(super) fn open(path: PathBuf, bytes_max: u64, files_max: usize) -> io::Result<Self> {
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }

        let file = OpenOptions::new().create(true).append(true).read(true).mode(FILE_MODE).open(&path)?;
        lock(&file)?;

        let size = file.metadata()?.len();
        let rotated_bytes = sizes(&path)?.iter().map(|(_, bytes)| bytes).sum();
        Ok(Self {
            path,
            bytes_max,
            files_max,
            file,
            size,
            rotated_bytes,
            full_since: None,
            within_line: [false; 2],
            torn: false,
        })
    }

    /// Appends complete entries of one stream. After an error some may be lost, and the next write starts on a new
    /// line.
    pub(super) fn write(&mut self, entries: &[u8], now: Timestamp) -> io::Result<()> {
        let added_bytes = entries.len() as u64;
        if self.is_due(added_bytes, now) {
            self.rotate()?;
        }
        if self.rotated_bytes > 0 && self.rotated_bytes + self.size + added_bytes > self.total_max() {
            self.prune(self.size + added_bytes)?;
        }

        if self.torn {
            self.file.write_all(b"\n")?;
        }
        let written = self.file.write_all(entries);
        self.torn = written.is_err();

        // A failed write may have been partial, so ask the file for its size.
        self.size = self.file.metadata()?.len();
        if self.size >= self.bytes_max {
            self.full_since.get_or_insert(now);
        }

        // The entries end with a newline, so the last piece is empty.
        if let Some(last) = entries.rsplit(|byte| *byte == b'\n').nth(1).and_then(Entry::parse) {
            self.within_line[usize::from(last.stream == Stream::Stderr)] = last.partial;
        }

        written
    }

    /// Returns the size limit for all files together.
    fn total_max(&self) -> u64 {
        self.bytes_max.saturating_mul(self.files_max as u64)
    }

    /// Returns whether to rotate before writing `added_bytes`.
    fn is_due(&self, added_bytes: u64, now: Timestamp) -> bool {
        // The latest rotated file is always kept, so two files must fit in the total.
        let size_max = (self.total_max() / 2).clamp(self.bytes_max, self.bytes_max.saturating_add(EXCESS_BYTES_MAX));
        if self.size > 0 && self.size + added_bytes > size_max {
            return true;
        }

        let has_waited = self.full_since.is_some_and(|since| now.duration_since(since) >= GRACE);
        has_waited && !self.within_line.contains(&true)
    }

    /// Rotates the file. The next one is locked before the full one is released, so one is always locked.
    fn rotate(&mut self) -> io::Result<()> {
        let next = suffixed(&self.path, "next");
        let file = OpenOptions::new().create(true).truncate(true).write(true).read(true).mode(FILE_MODE).open(&next)?;
        file.lock()?;

        let sequence = rotated(&self.path)?.last().map_or(1, |last| last + 1);
        fs::rename(&self.path, numbered(&self.path, sequence))?;
        fs::rename(&next, &self.path)?;

        self.file = file;
        self.size = 0;
        self.full_since = None;
        self.torn = false;
        self.prune(0)
    }

    /// Removes the oldest files while there are too many or `size` more bytes do not fit. The newest is kept, because a
    /// reader may still be using it.
    fn prune(&mut self, size: u64) -> io::Result<()> {
        let files = sizes(&self.path)?;
        self.rotated_bytes = files.iter().map(|(_, bytes)| bytes).sum();

        for (index, (number, bytes)) in files.iter().enumerate() {
            let remaining = files.len() - index;
            let is_within_limits = remaining < self.files_max && self.rotated_bytes + size <= self.total_max();
            if remaining == 1 || is_within_limits {
                break;
            }

            fs::remove_file(numbered(&self.path, *number))?;
            self.rotated_bytes -= bytes;
        }

        Ok(())
    }
}

impl Drop for RotatingFile {
    fn drop(&mut self) {
        // The close event is sent before the lock is released. Unlock first, so that woken readers find it free.
        let _ = self.file.unlock();
    }
}

/// Returns the numbers of the rotated files in ascending order.
pub(super) fn rotated(path: &Path) -> io::Result<Vec<u64>> {
    let Some(dir) = path.parent() else { return Ok(Vec::new()) };
    let Some(name) = path.file_name().and_then(|name| name.to_str()) else { return Ok(Vec::new()) };

    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?.file_name();
        let number: Option<u64> =
            entry.to_str().and_then(|entry| entry.strip_prefix(name)?.strip_prefix('.')?.parse().ok());
        numbers.extend(number);
    }

    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the path of a rotated file.
pub(super) fn numbered(path: &Path, number: u64) -> PathBuf {
    suffixed(path, &number.to_string())
}

/// Returns the number and size of each rotated file. One that was removed meanwhile has size 0.
fn sizes(path: &Path) -> io::Result<Vec<(u64, u64)>> {
    let size = |number| (number, fs::metadata(numbered(path, number)).map_or(0, |file| file.len()));
    Ok(rotated(path)?.into_iter().map(size).collect())
}

/// Takes the exclusive lock on a log file, waiting briefly for a previous writer to release it.
fn lock(file: &File) -> io::Result<()> {
    for _ in 0..LOCK_TRIES {
        match file.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) => thread::sleep(LOCK_PERIOD),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }

    Err(io::Error::other("another container is writing to this log; each attempt needs its own file"))
}

fn suffixed(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(suffix);
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes 16-byte entries, each given by its second and tag, with a rotation size of two entries. `expected` is the
    /// number of entries in each file, oldest first.
    fn check(files_max: usize, writes: &[(i64, char)], expected: &[u64]) {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("pod/0.log");
        let mut file = RotatingFile::open(path.clone(), 32, files_max).expect("opens");

        for (second, tag) in writes {
            let now = Timestamp::from_second(*second).expect("a time");
            file.write(format!("t stdout {tag} text\n").as_bytes(), now).expect("writes");
        }

        let sizes = sizes(&path).expect("lists").into_iter().map(|(_, bytes)| bytes).chain([file.size]);
        assert_eq!(sizes.map(|bytes| bytes / 16).collect::<Vec<_>>(), expected, "{writes:?}");
    }

    #[test]
    fn rotates_full_files_and_removes_oldest() {
        let slowly = |count: i64| (0..count).map(|at| (at * 10, 'F')).collect::<Vec<_>>();
        check(3, &slowly(3), &[2, 1]);
        check(3, &slowly(9), &[2, 2, 1]);
    }

    #[test]
    fn rotation_waits_for_collectors_and_line_end() {
        check(6, &[(0, 'F'), (0, 'F'), (9, 'F'), (10, 'F')], &[3, 1]);
        check(6, &[(0, 'F'), (0, 'P'), (20, 'P'), (20, 'F'), (20, 'F')], &[4, 1]);
    }

    #[test]
    fn flood_stays_within_total_limit() {
        for tag in ['F', 'P'] {
            check(6, &[(0, tag); 12], &[6, 6]);
            check(6, &[(0, tag); 14], &[6, 2]);
        }
    }

    #[test]
    fn file_is_locked_while_written() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");
        let mut file = RotatingFile::open(path.clone(), 4, 5).expect("opens");
        let locked = || File::open(&path).expect("opens").try_lock_shared().is_err();
        assert!(locked());

        file.write(b"aaaaaaaaa\n", Timestamp::UNIX_EPOCH).expect("writes");
        file.write(b"bbb\n", Timestamp::UNIX_EPOCH).expect("writes");
        assert_eq!(rotated(&path).expect("lists"), [1]);
        assert!(locked(), "the lock is held after a rotation");

        drop(file);
        assert!(!locked());
    }
}
