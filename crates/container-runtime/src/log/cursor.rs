//! Reads a log's files as one byte stream, from the oldest rotated file to the current one. All functions block.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::line::Entry;
use super::rotate;

/// Bytes per read.
const READ_BYTES: usize = 64 * 1024;

/// Tries to open the oldest file. Each failure means that the log was rotated meanwhile.
const OPEN_TRIES: usize = 8;

/// The result of a read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Some bytes were appended to the buffer.
    Read,
    /// The reader has caught up with the writer.
    CaughtUp,
    /// Everything was read, and the writer has exited.
    Ended,
}

/// A position in a log.
#[derive(Debug)]
pub(super) struct LogCursor {
    path: PathBuf,
    file: File,
    identity: FileId,
}

/// Identifies a file across renames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

/// The result of searching one file for its last lines.
#[derive(Debug, PartialEq, Eq)]
enum Tail {
    /// The lines start at this offset.
    StartsAt(u64),
    /// The file has only this many lines.
    TooShort(u64),
}

impl LogCursor {
    /// Opens a log at its last `tail` lines, or at its oldest retained byte.
    pub(super) fn open(path: &Path, tail: Option<u64>) -> io::Result<Self> {
        let Some(mut count) = tail else {
            return Self::start(path, oldest(path)?);
        };

        let mut rotated = rotate::rotated(path)?;
        let mut cursor = Self::start(path, File::open(path)?)?;
        loop {
            match last_lines(&mut cursor.file, count)? {
                Tail::StartsAt(start) => {
                    cursor.file.seek(SeekFrom::Start(start))?;
                    return Ok(cursor);
                }
                Tail::TooShort(lines) => count -= lines,
            }

            // An older file may have been pruned since the listing. The log then starts with this one.
            let older = rotated.pop().map(|number| File::open(rotate::numbered(path, number)));
            let Some(Ok(older)) = older else {
                cursor.file.seek(SeekFrom::Start(0))?;
                return Ok(cursor);
            };
            cursor = Self::start(path, older)?;
        }
    }

    /// Opens a log shortly before the first entry at or after `since`, or at its oldest retained byte.
    pub(super) fn open_since(path: &Path, since: &str) -> io::Result<Self> {
        let mut rotated = rotate::rotated(path)?;
        let mut cursor = Self::start(path, File::open(path)?)?;

        // Go back to the newest file that starts before `since`.
        while entry_older_than(&mut cursor.file, 0, since)?.is_none() {
            let older = rotated.pop().map(|number| File::open(rotate::numbered(path, number)));
            let Some(Ok(older)) = older else { break };
            cursor = Self::start(path, older)?;
        }

        // Bisect it.
        let mut low = 0;
        let mut high = cursor.file.metadata()?.len();
        while high - low > READ_BYTES as u64 {
            let middle = low + (high - low) / 2;
            match entry_older_than(&mut cursor.file, middle, since)? {
                Some(start) => low = start,
                None => high = middle,
            }
        }

        cursor.file.seek(SeekFrom::Start(low))?;
        Ok(cursor)
    }

    fn start(path: &Path, file: File) -> io::Result<Self> {
        let identity = identity(&file.metadata()?);
        Ok(Self { path: path.to_owned(), file, identity })
    }

    /// Reads more data, moving on to the next file when needed.
    pub(super) fn step(&mut self, buffer: &mut Vec<u8>) -> io::Result<Step> {
        // Check the lock and the file identity before reading, so that data written just before a rotation or exit is
        // not missed.
        let has_writer = self.has_writer();
        let current = fs::metadata(&self.path).ok().map(|metadata| identity(&metadata));
        if self.read(buffer)? > 0 {
            return Ok(Step::Read);
        }

        match current {
            Some(current) if current != self.identity => {
                *self = Self::start(&self.path, self.successor()?)?;
                Ok(if self.read(buffer)? > 0 { Step::Read } else { Step::CaughtUp })
            }
            _ if has_writer => Ok(Step::CaughtUp),
            _ => Ok(Step::Ended),
        }
    }

    /// Returns whether a logger holds this file's lock. It releases a full file only after locking the next.
    fn has_writer(&self) -> bool {
        if self.file.try_lock_shared().is_err() {
            return true;
        }

        let _ = self.file.unlock();
        false
    }

    fn read(&mut self, buffer: &mut Vec<u8>) -> io::Result<u64> {
        Ok((&mut self.file).take(READ_BYTES as u64).read_to_end(buffer)? as u64)
    }

    /// Opens the next file. If this one has been removed, all remaining files are newer.
    fn successor(&self) -> io::Result<File> {
        let rotated = rotate::rotated(&self.path)?;
        let is_open_file = |number: &u64| {
            fs::metadata(rotate::numbered(&self.path, *number))
                .is_ok_and(|metadata| identity(&metadata) == self.identity)
        };
        let next = match rotated.iter().position(is_open_file) {
            Some(position) => rotated.get(position + 1),
            None => rotated.first(),
        };

        match next.map(|number| File::open(rotate::numbered(&self.path, *number))) {
            Some(Ok(file)) => Ok(file),
            // The next file may have been pruned since the listing.
            Some(Err(_)) => oldest(&self.path),
            None => File::open(&self.path),
        }
    }
}

/// Returns the offset of the first entry after `from`, if there is one nearby and it is older than `time`.
fn entry_older_than(file: &mut File, from: u64, time: &str) -> io::Result<Option<u64>> {
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(from))?;
    file.take(READ_BYTES as u64).read_to_end(&mut bytes)?;

    // Except at the start of the file, `from` may be in the middle of an entry.
    let mut start = 0;
    if from > 0 {
        let Some(newline) = bytes.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
        start = newline + 1;
    }

    let entry = bytes[start..].split(|byte| *byte == b'\n').next().and_then(Entry::parse);
    let is_older = entry.is_some_and(|entry| entry.time < time);
    Ok(is_older.then_some(from + start as u64))
}

/// Opens the oldest file of a log. Retries if a rotation removes the file between the listing and the open.
fn oldest(path: &Path) -> io::Result<File> {
    let mut tries = 0;
    loop {
        let oldest = match rotate::rotated(path)?.first() {
            Some(number) => File::open(rotate::numbered(path, *number)),
            None => File::open(path),
        };

        tries += 1;
        match oldest {
            Err(error) if error.kind() == io::ErrorKind::NotFound && tries < OPEN_TRIES => {}
            oldest => return oldest,
        }
    }
}

fn identity(metadata: &fs::Metadata) -> FileId {
    FileId { device: metadata.dev(), inode: metadata.ino() }
}

/// Returns the offset at which the last `count` lines start, or the number of lines if the file has fewer. A line ends
/// with a non-partial entry.
fn last_lines(file: &mut File, count: u64) -> io::Result<Tail> {
    // The end offsets of the latest lines, and of the line before them.
    let mut ends: VecDeque<u64> = VecDeque::new();
    let mut offset = 0;
    let mut lines = 0;
    let mut unfinished = false;

    let mut reader = io::BufReader::with_capacity(READ_BYTES, &mut *file);
    let mut line = Vec::new();
    loop {
        line.clear();
        let read = io::BufRead::read_until(&mut reader, b'\n', &mut line)?;
        if read == 0 {
            break;
        }

        offset += read as u64;
        unfinished = Entry::parse(&line).is_none_or(|entry| entry.partial);
        if !unfinished {
            lines += 1;
            ends.push_back(offset);
            if ends.len() as u64 > count.saturating_add(1) {
                ends.pop_front();
            }
        }
    }

    let total = lines + u64::from(unfinished);
    if total < count {
        return Ok(Tail::TooShort(total));
    }
    if count == 0 {
        return Ok(Tail::StartsAt(offset));
    }

    // An incomplete last line counts too.
    let complete = usize::try_from(count - u64::from(unfinished)).unwrap_or(usize::MAX);
    let lines_before = ends.len().saturating_sub(complete);
    Ok(Tail::StartsAt(if lines_before == 0 { 0 } else { ends[lines_before - 1] }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(lines: &[(&str, bool)], count: u64, expected: Result<&str, u64>) {
        let entry =
            |(content, partial): &(&str, bool)| format!("t stdout {} {content}\n", if *partial { "P" } else { "F" });
        let text: String = lines.iter().map(entry).collect();

        let mut file = tempfile::tempfile().expect("a file");
        io::Write::write_all(&mut file, text.as_bytes()).expect("writes");
        file.rewind().expect("rewinds");

        let found = match last_lines(&mut file, count).expect("reads") {
            Tail::StartsAt(start) => Ok(&text[start as usize..]),
            Tail::TooShort(lines) => Err(lines),
        };
        assert_eq!(found, expected, "{count} of {text:?}");
    }

    #[test]
    fn reads_from_a_given_time() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");
        // 10,000 lines in each of two files.
        let lines = |from: u32| (from..from + 10_000).map(|at| format!("{at:06} stdout F x\n")).collect::<String>();
        fs::write(rotate::numbered(&path, 1), lines(0)).expect("writes");
        fs::write(&path, lines(10_000)).expect("writes");

        for (since, read_max) in
            [(0, 10_000), (5_000, 4_000), (9_999, 4_000), (10_001, 4_000), (19_999, 4_000), (30_000, 4_000)]
        {
            let mut cursor = LogCursor::open_since(&path, &format!("{since:06}")).expect("opens");
            let mut read = Vec::new();
            cursor.file.read_to_end(&mut read).expect("reads");
            let first: u32 = String::from_utf8_lossy(&read[..6]).parse().expect("the start of a line");
            assert!(first <= since && since.min(19_999) - first <= read_max, "{since}: from {first}");
        }
    }

    #[test]
    fn finds_the_last_lines() {
        let lines = [("a", false), ("b", true), ("c", false), ("d", false)];
        check(&lines, 0, Ok(""));
        check(&lines, 1, Ok("t stdout F d\n"));
        check(&lines, 2, Ok("t stdout P b\nt stdout F c\nt stdout F d\n"));
        check(&lines, 3, Ok("t stdout F a\nt stdout P b\nt stdout F c\nt stdout F d\n"));
        check(&lines, 4, Err(3));
        check(&lines, u64::MAX, Err(3));
        check(&lines[..2], 1, Ok("t stdout P b\n"));
        check(&lines[..2], 2, Ok("t stdout F a\nt stdout P b\n"));
        check(&[], 1, Err(0));
    }
}
