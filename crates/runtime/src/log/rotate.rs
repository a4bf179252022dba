//! A log file that is put aside when it is full. Main type: [`RotatingFile`].
//!
//! `0.log` is written to; `0.log.1`, `0.log.2` and so on were full, the highest number last. Numbers only rise, so that a
//! reader never meets another file under a name it has seen. Who writes holds a lock on `0.log`: a reader that finds it
//! free knows that nothing more will come.
//!
//! Collectors know a log by the name `0.log` alone and look at it every few seconds: a file that comes and goes between two looks is lost
//! to them. So a full file is written to for a while yet, as under a kubelet, but not without a bound.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};

use super::line::{Entry, Stream};

/// How long a full file keeps its name: the kubelet's `containerLogMonitorInterval`.
const GRACE: SignedDuration = SignedDuration::from_secs(10);

/// By how much it may grow meanwhile: searches read a file as a whole.
const EXCESS_BYTES_MAX: u64 = 16 << 20;

/// How often and how long a writer tries: an earlier one that has lost its container ends within milliseconds.
const LOCK_PERIOD: Duration = Duration::from_millis(20);
const LOCK_TRIES: usize = 100;

/// What containers print is for this host's administrators.
const FILE_MODE: u32 = 0o640;

/// Writes entries and puts full files aside.
#[derive(Debug)]
pub(super) struct RotatingFile {
    path: PathBuf,
    /// A file is full at this size.
    bytes_max: u64,
    /// Files kept, with the one being written.
    files_max: usize,
    file: File,
    size: u64,
    /// Bytes of the files put aside, as they were last counted.
    aside: u64,
    /// Since when the file is full.
    full: Option<Timestamp>,
    /// Whether output and errors are within a line: Fluent Bit does not join the parts of one across files.
    within_line: [bool; 2],
    /// The last write stopped within an entry, as a full disk does it.
    torn: bool,
}

impl RotatingFile {
    /// Opens the file, with its folders, and locks it. Another process that writes to it has a moment to end.
    pub(super) fn open(path: PathBuf, bytes_max: u64, files_max: usize) -> io::Result<Self> {
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder)?;
        }
        let file = OpenOptions::new().create(true).append(true).read(true).mode(FILE_MODE).open(&path)?;
        lock(&file)?;
        let size = file.metadata()?.len();
        let aside = sizes(&path)?.iter().map(|(_, bytes)| bytes).sum();
        Ok(Self { path, bytes_max, files_max, file, size, aside, full: None, within_line: [false; 2], torn: false })
    }

    /// Appends whole entries of one stream. After an error they may be lost in part; the next write starts on a line of its own.
    pub(super) fn write(&mut self, entries: &[u8], now: Timestamp) -> io::Result<()> {
        let more = entries.len() as u64;
        if self.is_due(more, now) {
            self.rotate()?;
        }
        if self.aside > 0 && self.aside + self.size + more > self.total_max() {
            self.prune(self.size + more)?;
        }
        if self.torn {
            self.file.write_all(b"\n")?;
        }
        let written = self.file.write_all(entries);
        self.torn = written.is_err();
        self.size = self.file.metadata()?.len();
        self.full = self.full.or((self.size >= self.bytes_max).then_some(now));
        if let Some(last) = entries.rsplit(|byte| *byte == b'\n').nth(1).and_then(Entry::parse) {
            self.within_line[usize::from(last.stream == Stream::Stderr)] = last.partial;
        }
        written
    }

    /// Bytes of all files.
    fn total_max(&self) -> u64 {
        self.bytes_max.saturating_mul(self.files_max as u64)
    }

    /// Whether the file is to be put aside before it gets so many bytes more.
    fn is_due(&self, more: u64, now: Timestamp) -> bool {
        // The file that was put aside last always stays, so two have to fit.
        let size_max = (self.total_max() / 2).clamp(self.bytes_max, self.bytes_max.saturating_add(EXCESS_BYTES_MAX));
        let has_waited = self.full.is_some_and(|since| now.duration_since(since) >= GRACE);
        has_waited && self.within_line == [false; 2] || self.size > 0 && self.size + more > size_max
    }

    /// Makes the next file before it gives up the full one, so that at every moment one of them is locked.
    fn rotate(&mut self) -> io::Result<()> {
        let next = suffixed(&self.path, "next");
        let file = OpenOptions::new().create(true).truncate(true).write(true).read(true).mode(FILE_MODE).open(&next)?;
        file.lock()?;
        let sequence = rotated(&self.path)?.last().map_or(1, |last| last + 1);
        fs::rename(&self.path, numbered(&self.path, sequence))?;
        fs::rename(&next, &self.path)?;
        (self.file, self.size, self.full, self.torn) = (file, 0, None, false);
        self.prune(0)
    }

    /// Removes the oldest files while there are too many, or no room for one of this size. The newest stays: somebody may be reading on.
    fn prune(&mut self, size: u64) -> io::Result<()> {
        let all = sizes(&self.path)?;
        self.aside = all.iter().map(|(_, bytes)| bytes).sum();
        for ((number, bytes), left) in all.iter().zip((2..=all.len()).rev()) {
            if left < self.files_max && self.aside + size <= self.total_max() {
                break;
            }
            fs::remove_file(numbered(&self.path, *number))?;
            self.aside -= bytes;
        }
        Ok(())
    }
}

impl Drop for RotatingFile {
    fn drop(&mut self) {
        // A close is announced before it frees the lock; readers that it wakes must find the lock free already.
        let _ = self.file.unlock();
    }
}

/// The numbers of the files put aside, rising.
pub(super) fn rotated(path: &Path) -> io::Result<Vec<u64>> {
    let Some((folder, name)) = path.parent().zip(path.file_name().and_then(|name| name.to_str())) else {
        return Ok(Vec::new());
    };
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?.file_name();
        let number: Option<u64> =
            entry.to_str().and_then(|entry| entry.strip_prefix(name)?.strip_prefix('.')?.parse().ok());
        found.extend(number);
    }
    found.sort_unstable();
    Ok(found)
}

/// The name of a file put aside.
pub(super) fn numbered(path: &Path, number: u64) -> PathBuf {
    suffixed(path, &number.to_string())
}

/// The files put aside, by number and bytes. One that went meanwhile has none.
fn sizes(path: &Path) -> io::Result<Vec<(u64, u64)>> {
    let size = |number| (number, fs::metadata(numbered(path, number)).map_or(0, |file| file.len()));
    Ok(rotated(path)?.into_iter().map(size).collect())
}

fn lock(file: &File) -> io::Result<()> {
    for _ in 0..LOCK_TRIES {
        match file.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) => thread::sleep(LOCK_PERIOD),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Err(io::Error::other("another container writes to this log; give each attempt its own"))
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

    /// Writes entries of 16 bytes, each at its second and partial or not, to files of two; expects how many each has, the oldest first.
    fn check(files_max: usize, writes: &[(i64, char)], expect: &[u64]) {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("pod/0.log");
        let mut file = RotatingFile::open(path.clone(), 32, files_max).expect("opens");
        for (second, tag) in writes {
            let now = Timestamp::from_second(*second).expect("a time");
            file.write(format!("t stdout {tag} text\n").as_bytes(), now).expect("writes");
        }
        let sizes = sizes(&path).expect("lists").into_iter().map(|(_, bytes)| bytes).chain([file.size]);
        assert_eq!(sizes.map(|bytes| bytes / 16).collect::<Vec<_>>(), expect, "{writes:?}");
    }

    #[test]
    fn full_files_are_put_aside_and_the_oldest_removed() {
        let slowly = |count: i64| (0..count).map(|at| (at * 10, 'F')).collect::<Vec<_>>();
        check(3, &slowly(3), &[2, 1]);
        check(3, &slowly(9), &[2, 2, 1]);
    }

    #[test]
    fn a_full_file_waits_for_collectors_and_for_the_end_of_a_line() {
        check(6, &[(0, 'F'), (0, 'F'), (9, 'F'), (10, 'F')], &[3, 1]);
        check(6, &[(0, 'F'), (0, 'P'), (20, 'P'), (20, 'F'), (20, 'F')], &[4, 1]);
    }

    #[test]
    fn a_flood_takes_no_more_room_than_all_files_may() {
        for tag in ['F', 'P'] {
            check(6, &[(0, tag); 12], &[6, 6]);
            check(6, &[(0, tag); 14], &[6, 2]);
        }
    }

    #[test]
    fn the_file_is_locked_while_it_is_written() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("0.log");
        let mut file = RotatingFile::open(path.clone(), 4, 5).expect("opens");
        let locked = || File::open(&path).expect("opens").try_lock_shared().is_err();
        assert!(locked());
        file.write(b"aaaaaaaaa\n", Timestamp::UNIX_EPOCH).expect("writes");
        file.write(b"bbb\n", Timestamp::UNIX_EPOCH).expect("writes");
        assert_eq!(rotated(&path).expect("lists"), [1]);
        assert!(locked(), "also after a rotation");
        drop(file);
        assert!(!locked());
    }
}
