//! Searches this node's log files.
//!
//! It keeps only the requested number of lines and skips files outside their time range, so the newest hundred lines of
//! a busy container cost one file read.

use std::cmp::Reverse;
use std::fs;
use std::path::Path;

use jiff::Timestamp;
use memchr::{memchr, memrchr};

use crate::entry::{Assembler, has_parts, time_text};
use crate::files::{LogFile, sources};
use crate::result::cut;
use crate::{Line, LogMatcher, LogQuery, LogQueryError, SearchResult, Source};

/// Maximum number of lines in a result.
pub const LINES_MAX: usize = 10_000;

/// Maximum bytes of text in a result.
const TEXT_BYTES_MAX: usize = 8 << 20;

/// Number of lines to collect beyond the limit before truncating.
const SURPLUS: usize = 4_096;

/// Bytes of a log that are scanned between two checks of the deadline.
const DEADLINE_CHECK_BYTES: usize = 4 << 10;

/// Searches the logs in `root`. Polls `is_late`, and returns a partial result once it is true.
///
/// # Errors
/// Fails if the query is invalid. An unreadable file is skipped, because it may have just been deleted.
pub fn search(
    root: &Path,
    node: &str,
    query: &LogQuery,
    is_late: impl Fn() -> bool,
) -> Result<SearchResult, LogQueryError> {
    let log_matcher = LogMatcher::new(query)?;
    let mut found = sources(root, node, &log_matcher);
    let (since, until) = query.span();

    let mut logs: Vec<(usize, LogFile)> = Vec::new();
    for (source, (_, source_logs)) in found.iter_mut().enumerate() {
        logs.extend(
            std::mem::take(source_logs).into_iter().filter(|log| log.overlaps(since, until)).map(|log| (source, log)),
        );
    }
    let sources: Vec<Source> = found.into_iter().map(|(source, _)| source).collect();

    if query.only_sources {
        let has_logs = |source: &usize| logs.iter().any(|(of, _)| of == source);
        let sources =
            sources.into_iter().enumerate().filter(|(at, _)| has_logs(at)).map(|(_, source)| source).collect();
        let bytes = logs.iter().map(|(_, log)| fs::metadata(&log.path).map_or(0, |known| known.len())).sum();
        return Ok(SearchResult { sources, bytes, ..SearchResult::default() });
    }

    // Start at the wanted end, so that the limit is reached early and the remaining files can be skipped.
    match query.newest {
        true => logs.sort_by_key(|(_, log)| Reverse(log.span.1)),
        false => logs.sort_by_key(|(_, log)| log.span.0),
    }

    let mut collector = LineCollector::new(query);
    let mut late = false;
    for (source, log) in logs {
        if collector.is_past(&log) {
            continue;
        }
        late = is_late();
        if late {
            break;
        }

        let span = collector.span.of_source(&sources[source], &log_matcher);
        let bytes = log.read().unwrap_or_default();
        late = !each_line(&bytes, &span, &log_matcher, &is_late, |time, is_error, text| {
            if log_matcher.passes_pipeline(&sources[source], is_error, text) {
                collector.push(source, time, is_error, text);
            }
        });
        if late {
            break;
        }
    }

    Ok(collector.into_result(sources, late))
}

/// A half-open time range, formatted like the timestamps of entries.
#[derive(Clone)]
pub(crate) struct Span {
    since: String,
    until: String,
}

impl Span {
    pub(crate) fn of(query: &LogQuery) -> Self {
        Self {
            since: query.since.map(time_text).unwrap_or_default(),
            // `~` sorts after every digit.
            until: query.until.map_or_else(|| "~".to_owned(), time_text),
        }
    }

    /// The part of this span in which the source's current namespace existed.
    pub(crate) fn of_source(&self, source: &Source, log_matcher: &LogMatcher) -> Self {
        let created = log_matcher.created(&source.namespace).map(|created| time_text(created.time));
        Self { since: self.since.clone().max(created.unwrap_or_default()), until: self.until.clone() }
    }
}

/// Calls `take` for each line that passes the filters before the pipeline, with its time, whether it is from stderr,
/// and its text. Returns `false` if `is_late` stopped it early.
pub(crate) fn each_line(
    bytes: &[u8],
    span: &Span,
    log_matcher: &LogMatcher,
    is_late: &dyn Fn() -> bool,
    mut take: impl FnMut(&[u8], bool, &[u8]),
) -> bool {
    let bytes = &bytes[start(bytes, span.since.as_bytes())..];
    let streams = [false, true].map(|is_error| log_matcher.matches_stream(is_error));
    // The substring may span the parts of a split line.
    let needle = log_matcher.needle().filter(|_| !has_parts(bytes));

    let mut assembler = Assembler::default();
    let mut offset = 0;
    let mut checked = 0;
    let mut take = |time: &[u8], is_error: bool, text: &[u8]| {
        let is_within = time >= span.since.as_bytes() && time < span.until.as_bytes();
        if is_within && streams[usize::from(is_error)] && log_matcher.matches_text(text) {
            take(time, is_error, text);
        }
    };

    while offset < bytes.len() {
        if offset - checked >= DEADLINE_CHECK_BYTES {
            if is_late() {
                return false;
            }
            checked = offset;
        }

        if let Some(needle) = needle {
            // Jump to the start of the next line that can match.
            let Some(found) = needle.find(&bytes[offset..]) else { break };
            offset = memrchr(b'\n', &bytes[..offset + found]).map_or(0, |before| before + 1);
        }

        let end = memchr(b'\n', &bytes[offset..]).map_or(bytes.len(), |length| offset + length);
        assembler.push(&bytes[offset..end], &mut take);
        offset = end + 1;
    }

    assembler.finish(&mut take);
    true
}

/// Collects the lines within the limits.
pub(crate) struct LineCollector {
    span: Span,
    limit: usize,
    newest: bool,
    lines: Vec<Line>,
    bytes: usize,
    more: bool,
    /// Once the limit is reached, lines beyond this timestamp are skipped.
    bound: Option<String>,
}

impl LineCollector {
    pub(crate) fn new(query: &LogQuery) -> Self {
        Self {
            span: Span::of(query),
            limit: query.limit.min(LINES_MAX),
            newest: query.newest,
            lines: Vec::new(),
            bytes: 0,
            more: false,
            bound: None,
        }
    }

    /// Returns whether all lines of a file are beyond the current bound.
    pub(crate) fn is_past(&self, log: &LogFile) -> bool {
        let edge = if self.newest { log.span.1 } else { log.span.0 };
        let edge = Timestamp::from_nanosecond(i128::from(edge)).map(time_text).unwrap_or_default();
        self.bound.as_deref().is_some_and(|bound| is_past(self.newest, &edge, bound))
    }

    /// Returns whether a timestamp is in the query's range.
    pub(crate) fn is_within(&self, time: &str) -> bool {
        time >= self.span.since.as_str() && time < self.span.until.as_str()
    }

    /// Adds a line, unless it is beyond the bound. Applies the limits once enough surplus lines have accumulated.
    pub(crate) fn push(&mut self, source: usize, time: &[u8], is_error: bool, text: &[u8]) {
        let time = String::from_utf8_lossy(time).into_owned();
        if self.bound.as_deref().is_some_and(|bound| is_past(self.newest, &time, bound)) {
            self.more = true;
            return;
        }

        let text = String::from_utf8_lossy(text).into_owned();
        self.bytes += text.len();
        self.lines.push(Line { time, source, is_error, text });
        if self.lines.len() > self.limit + SURPLUS || self.bytes > 2 * TEXT_BYTES_MAX {
            self.cut();
        }
    }

    /// Applies the limits. If that drops lines, the time of the outermost remaining line becomes the bound.
    fn cut(&mut self) {
        let is_cut = cut(&mut self.lines, self.limit, TEXT_BYTES_MAX, self.newest);
        self.more |= is_cut;
        self.bytes = self.lines.iter().map(|line| line.text.len()).sum();
        if is_cut {
            let edge = if self.newest { self.lines.first() } else { self.lines.last() };
            self.bound = edge.map(|line| line.time.clone());
        }
    }

    pub(crate) fn into_result(mut self, sources: Vec<Source>, late: bool) -> SearchResult {
        self.cut();

        // Keep only the sources that still have lines, and renumber them.
        let mut indexes = vec![None; sources.len()];
        let mut used_sources = Vec::new();
        for line in &mut self.lines {
            line.source = *indexes[line.source].get_or_insert_with(|| {
                used_sources.push(sources[line.source].clone());
                used_sources.len() - 1
            });
        }

        SearchResult { sources: used_sources, lines: self.lines, more: self.more, late, bytes: 0 }
    }
}

fn is_past(newest: bool, time: &str, bound: &str) -> bool {
    if newest { time < bound } else { time > bound }
}

/// Returns the offset of the first line not before `since`. Timestamps in a file are ascending.
fn start(bytes: &[u8], since: &[u8]) -> usize {
    let line_start = |at: usize| memrchr(b'\n', &bytes[..at]).map_or(0, |before| before + 1);

    let mut low = 0;
    let mut high = bytes.len();
    while low < high {
        let begin = line_start(low + (high - low) / 2);
        let end = memchr(b'\n', &bytes[begin..]).map_or(bytes.len(), |length| begin + length + 1);
        if bytes[begin..end].split(|byte| *byte == b' ').next().is_some_and(|time| time < since) {
            low = end;
        } else {
            high = begin;
        }
    }

    low
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Creation, Filter, Operator, count, labels, retention};

    fn second(at: u8) -> Timestamp {
        format!("2026-01-01T00:00:{at:02}Z").parse().expect("a time")
    }

    /// Writes a log with one line per second: `<name><second>`.
    fn write(root: &Path, pod: &str, container: &str, seconds: std::ops::Range<u8>) {
        let dir = root.join("pods").join(pod).join(container);
        fs::create_dir_all(&dir).expect("a directory");
        let line = |at: u8| format!("{} stdout F {container}{at}\n", time_text(second(at)));
        fs::write(dir.join("0.log"), seconds.map(line).collect::<String>()).expect("writes");
    }

    fn sample_logs() -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a directory");
        write(root.path(), "n_web-1_u1", "a", 1..5);
        write(root.path(), "n_web-2_u2", "b", 3..7);
        write(root.path(), "other_db_u3", "c", 1..9);
        for (uid, app) in [("u1", "web"), ("u2", "web"), ("u3", "db")] {
            labels::save(root.path(), uid, &[("app".to_owned(), app.to_owned())].into()).expect("writes");
        }
        retention::archive_pod(root.path(), "n_web-1_u1").expect("archives");
        fs::remove_dir_all(root.path().join("pods/n_web-1_u1")).expect("removes");
        root
    }

    fn check(query: LogQuery, expect: &str) {
        let root = sample_logs();
        let query = LogQuery { selector: "app=web".into(), ..query };
        let result = search(root.path(), "node", &query, || false).expect("a result");
        let text: Vec<&str> = result.lines.iter().map(|line| line.text.as_str()).collect();
        assert_eq!(text.join(" "), expect, "{query:?}");
        let who = |line: &Line| &result.sources[line.source].container;
        assert!(result.lines.iter().all(|line| line.text.starts_with(who(line))));
    }

    #[test]
    fn finds_lines_of_running_and_deleted_containers() {
        let filter = |operator, pattern: &str| vec![Filter { operator, pattern: pattern.into() }];
        let all = LogQuery { limit: 100, ..LogQuery::default() };
        check(all.clone(), "a1 a2 a3 b3 a4 b4 b5 b6");
        check(LogQuery { since: Some(second(3)), until: Some(second(5)), ..all.clone() }, "a3 b3 a4 b4");
        check(LogQuery { limit: 2, ..all.clone() }, "a1 a2");
        check(LogQuery { limit: 3, newest: true, ..all.clone() }, "b4 b5 b6");
        check(LogQuery { filters: filter(Operator::Is, "4"), ..all.clone() }, "a4 b4");
        check(LogQuery { filters: filter(Operator::Is, "2026"), ..all.clone() }, "");
        check(LogQuery { filters: filter(Operator::Matches, "^a[12]"), ..all.clone() }, "a1 a2");
        check(LogQuery { namespaces: Some(["other".to_owned()].into()), ..all }, "");
    }

    #[test]
    fn search_stops_at_deadline() {
        let query = LogQuery { limit: 9, ..LogQuery::default() };
        let result = search(sample_logs().path(), "node", &query, || true).expect("a result");
        assert!(result.late && result.lines.is_empty());
        let query = LogQuery { only_sources: true, since: Some(second(0)), until: Some(second(2)), ..query };
        let result = search(sample_logs().path(), "node", &query, || true).expect("a result");
        let names: Vec<&str> = result.sources.iter().map(|source| source.container.as_str()).collect();
        assert_eq!(names, ["a", "c"]);
    }

    #[test]
    fn finds_text_across_partial_entries() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("pods/n_p_u/c");
        fs::create_dir_all(&dir).expect("a directory");
        let time = time_text(second(1));
        fs::write(dir.join("0.log"), format!("{time} stdout P hel\n{time} stdout F lo\n{time} stderr F hello\n"))
            .expect("writes");
        let filters = vec![Filter { operator: Operator::Is, pattern: "hello".into() }];
        let query = LogQuery { filters, limit: 9, ..LogQuery::default() };
        let result = search(root.path(), "node", &query, || false).expect("a result");
        assert_eq!(result.lines.iter().map(|line| line.is_error).collect::<Vec<_>>(), [false, true]);
    }

    #[test]
    fn lines_from_before_a_namespace_was_created_are_left_out() {
        let created = [("n".to_owned(), Creation { time: second(5), revision: 0 })].into();
        let query = LogQuery { limit: 100, created, selector: "app=web".into(), ..LogQuery::default() };
        check(query.clone(), "b5 b6");
        let root = sample_logs();
        let sources = LogQuery { only_sources: true, ..query.clone() };
        let sources = search(root.path(), "node", &sources, || false).expect("a result").sources;
        assert_eq!(sources.iter().map(|source| source.pod.as_str()).collect::<Vec<_>>(), ["web-2"]);
        let start = i64::try_from(second(30).as_nanosecond()).expect("fits");
        let how =
            count::CountQuery { lines: query, start, step: 1, steps: 1, range: 60_000_000_000, ..Default::default() };
        let counts = count::count(root.path(), "node", &how, || false).expect("counts");
        assert_eq!(counts.series.iter().map(|one| &one.values[..]).collect::<Vec<_>>(), [[(0, 2)]]);
    }

    #[test]
    fn the_deadline_is_checked_within_a_file() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("pods/n_p_u/c");
        fs::create_dir_all(&dir).expect("a directory");
        fs::write(dir.join("0.log"), format!("{} stdout F x\n", time_text(second(1))).repeat(5000)).expect("writes");
        let query = LogQuery { limit: LINES_MAX, ..LogQuery::default() };
        let polls = std::cell::Cell::new(0);
        let result = search(root.path(), "node", &query, || polls.replace(polls.get() + 1) > 0).expect("a result");
        assert!(result.late && (1..200).contains(&result.lines.len()), "{} lines", result.lines.len());
    }
}
