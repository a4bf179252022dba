//! Reads a container's log for `kubectl logs`.

use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::LogWatcher;
use super::cursor::{LogCursor, Step};
use super::line::{self, ENTRY_BYTES_MAX, Entry, Stream};

/// The polling interval when following. It covers the one case without an event: a logger that is killed between its
/// last write and the reader's lock check.
const RESYNC_PERIOD: Duration = Duration::from_secs(10);

/// Options for reading a log.
#[derive(Clone, Debug, Default)]
pub struct ReadOptions {
    /// Keep waiting for new lines until the container's output ends.
    pub follow: bool,
    /// Start with this many of the last lines.
    pub tail: Option<u64>,
    /// Skip entries older than this.
    pub since: Option<Timestamp>,
    /// Prefix each line with its timestamp.
    pub timestamps: bool,
    /// Return the raw entries from the file.
    pub entries: bool,
    /// Stop after this many bytes.
    pub limit_bytes: Option<u64>,
    /// Return only this stream.
    pub stream: Option<Stream>,
}

/// The reason why a log cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The log does not exist, because the container has not started or the log was removed.
    #[error("there is no log at {0}")]
    Missing(String),
    /// An I/O error occurred.
    #[error("the log cannot be read")]
    Io(#[source] io::Error),
}

/// Reads a log across its rotated files, and optionally follows it.
///
/// A logger exits when its container's task is deleted, which [`crate::ContainerRuntime::containers`] does when it
/// finds the container exited. A following reader ends after that.
#[derive(Debug)]
pub struct LogReader {
    position: Option<Position>,
    changed: Option<watch::Receiver<()>>,
}

impl LogReader {
    /// Opens the log whose current file is `path`.
    ///
    /// # Errors
    /// Returns [`LogError::Missing`] if it does not exist.
    pub async fn open(path: &Path, options: ReadOptions, watcher: &LogWatcher) -> Result<Self, LogError> {
        let to_log_error = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => LogError::Missing(path.display().to_string()),
            _ => LogError::Io(error),
        };

        // Start watching before reading, so that no change is missed.
        let dir = path.parent().unwrap_or(Path::new("/"));
        let changed = if options.follow { Some(watcher.watch(dir).map_err(to_log_error)?) } else { None };

        let path = path.to_owned();
        let tail = options.tail;
        let since = options.since.map(line::format_time);
        let opened = blocking(move || match (tail, since) {
            (None, Some(since)) => LogCursor::open_since(&path, &since),
            _ => LogCursor::open(&path, tail),
        });
        let cursor = opened.await.map_err(to_log_error)?;

        Ok(Self { position: Some(Position::new(cursor, &options)), changed })
    }

    /// Returns the next lines, up to about 64 KiB. Returns `None` at the end of the log or, when following, once the
    /// container's output has ended.
    ///
    /// # Errors
    /// Fails on an I/O error, after which the reader is unusable.
    pub async fn next(&mut self) -> Result<Option<Bytes>, LogError> {
        loop {
            // Clear the notification before reading, so that a write during the read causes another one.
            if let Some(changed) = &mut self.changed {
                changed.mark_unchanged();
            }

            // The position moves to a blocking thread and back. It stays `None` after the end or an error.
            let Some(mut position) = self.position.take() else { return Ok(None) };
            let (position, read) =
                blocking(move || position.read().map(|read| (position, read))).await.map_err(LogError::Io)?;
            let Read { output, step } = read;

            let is_at_end = step == Step::Ended || (step == Step::CaughtUp && self.changed.is_none());
            let has_ended = position.is_full() || is_at_end;
            self.position = (!has_ended).then_some(position);

            if !output.is_empty() {
                return Ok(Some(output.into()));
            }
            if !has_ended
                && step == Step::CaughtUp
                && let Some(changed) = &mut self.changed
            {
                let _ = timeout(RESYNC_PERIOD, changed.changed()).await;
            }
        }
    }
}

/// A reader's position and filters.
#[derive(Debug)]
struct Position {
    cursor: LogCursor,
    /// Bytes of an incomplete entry.
    unparsed: Vec<u8>,
    /// Whether the next entry starts a line.
    at_line_start: bool,
    since: Option<String>,
    timestamps: bool,
    entries: bool,
    stream: Option<Stream>,
    /// Remaining bytes to return.
    bytes_left: u64,
    /// Remaining lines to return. Lines written after the log was opened are not part of the requested tail.
    lines_left: u64,
}

struct Read {
    output: Vec<u8>,
    step: Step,
}

impl Position {
    fn new(cursor: LogCursor, options: &ReadOptions) -> Self {
        Self {
            cursor,
            unparsed: Vec::new(),
            at_line_start: true,
            since: options.since.map(line::format_time),
            timestamps: options.timestamps,
            entries: options.entries,
            stream: options.stream,
            bytes_left: options.limit_bytes.unwrap_or(u64::MAX),
            lines_left: if options.follow { u64::MAX } else { options.tail.unwrap_or(u64::MAX) },
        }
    }

    /// Returns whether the reader has reached its byte or line limit.
    fn is_full(&self) -> bool {
        self.bytes_left == 0 || self.lines_left == 0
    }

    /// Reads the next part of the log and formats its complete entries, within the remaining line and byte limits.
    fn read(&mut self) -> io::Result<Read> {
        let step = self.cursor.step(&mut self.unparsed)?;
        let unparsed = std::mem::take(&mut self.unparsed);

        let mut output = Vec::new();
        let mut rest = unparsed.as_slice();
        while self.lines_left > 0
            && let Some(end) = rest.iter().position(|byte| *byte == b'\n')
        {
            if let Some(entry) = Entry::parse(&rest[..end]) {
                self.append_entry(&entry, &mut output);
                self.lines_left -= u64::from(!entry.partial);
            }
            rest = &rest[end + 1..];
        }

        // Data longer than an entry without a newline is corrupt, so discard it.
        self.unparsed = if rest.len() > ENTRY_BYTES_MAX { Vec::new() } else { rest.to_vec() };

        output.truncate(usize::try_from(self.bytes_left).unwrap_or(usize::MAX));
        self.bytes_left -= output.len() as u64;
        Ok(Read { output, step })
    }

    /// Appends an entry to `output` in the requested format, unless the stream filter or `since` excludes it.
    fn append_entry(&mut self, entry: &Entry<'_>, output: &mut Vec<u8>) {
        if self.stream.is_some_and(|stream| stream != entry.stream) {
            return;
        }

        // Track line starts even for skipped entries, so that the rest of a skipped line gets no timestamp.
        let at_line_start = std::mem::replace(&mut self.at_line_start, !entry.partial);
        if self.since.as_deref().is_some_and(|since| entry.time < since) {
            return;
        }

        if self.entries {
            return entry.write(output);
        }

        if self.timestamps && at_line_start {
            output.extend_from_slice(entry.time.as_bytes());
            output.push(b' ');
        }
        output.extend_from_slice(entry.content);
        if !entry.partial {
            output.push(b'\n');
        }
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;

    use super::*;

    /// Builds an entry at the given second.
    fn entry(second: u8, rest: &str) -> String {
        format!("2026-01-01T00:00:{second:02}.000000000Z {rest}\n")
    }

    /// Reads a log to which `meanwhile` is appended after it is opened.
    async fn read(options: ReadOptions, log: &[String], meanwhile: &str) -> String {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");
        let mut file = File::create(&path).expect("a file");
        file.write_all(log.concat().as_bytes()).expect("writes");

        let watcher = LogWatcher::new().expect("inotify");
        let mut reader = LogReader::open(&path, options, &watcher).await.expect("a log");
        file.write_all(meanwhile.as_bytes()).expect("writes");

        let mut text = Vec::new();
        while let Some(part) = reader.next().await.expect("reads") {
            text.extend_from_slice(&part);
        }
        String::from_utf8(text).expect("text")
    }

    #[tokio::test]
    async fn tail_excludes_later_lines() {
        let log = [entry(1, "stdout F a"), entry(2, "stdout F b"), entry(3, "stderr P c")];
        let last = |tail| ReadOptions { tail: Some(tail), ..ReadOptions::default() };
        let more = entry(4, "stderr F d") + &entry(5, "stdout F e");

        assert_eq!(read(last(0), &log, &more).await, "");
        assert_eq!(read(last(1), &log[..2], &more).await, "b\n");
        assert_eq!(read(last(2), &log, &more).await, "b\ncd\n", "a started line is read to its end");
        assert_eq!(read(last(9), &log[..2], "").await, "a\nb\n");
    }

    #[tokio::test]
    async fn filters_by_time_bytes_and_stream() {
        let log = [entry(1, "stdout P a"), entry(2, "stdout F b"), entry(3, "stderr F c"), entry(4, "stdout F d")];
        let all = ReadOptions::default;
        let since = |second: i64| Timestamp::from_second(1_767_225_600 + second).ok();

        assert_eq!(read(ReadOptions { since: since(3), ..all() }, &log, "").await, "c\nd\n", "`since` is inclusive");

        let cut = ReadOptions { since: since(2), timestamps: true, limit_bytes: Some(33), ..all() };
        assert_eq!(read(cut, &log, "").await, "b\n2026-01-01T00:00:03.000000000Z ");

        let errors = ReadOptions { stream: Some(Stream::Stderr), ..all() };
        assert_eq!(read(errors, &log, "").await, "c\n");

        let old = ReadOptions { tail: Some(1), since: since(5), ..all() };
        assert_eq!(read(old, &log, &entry(6, "stdout F e")).await, "", "the last line is too old");
    }
}
