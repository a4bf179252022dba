//! Finds the newest audit events that match a query.

use std::collections::VecDeque;
use std::io::BufRead;
use std::path::Path;

use api_json::Value;
use jiff::Timestamp;
use memchr::memmem::Finder;

use super::{OVERFLOW, rotating, truncate};
use crate::entry::time_text;
use crate::{Line, LogQuery, SearchResult, Source};

/// The fields that a search can select by, and where they are in an event. A field matches if any of its paths does.
pub const FIELDS: [(&str, &[&[&str]]); 7] = [
    ("user", &[&["user", "username"], &["impersonatedUser", "username"]]),
    ("verb", &[&["verb"]]),
    ("resource", &[&["objectRef", "resource"]]),
    ("namespace", &[&["objectRef", "namespace"]]),
    ("name", &[&["objectRef", "name"]]),
    ("code", &[&["responseStatus", "code"]]),
    ("stage", &[&["stage"]]),
];

/// Maximum size of the result from one directory. Events with bodies can be large.
const RESULT_BYTES: usize = 16 << 20;

/// The deadline is checked each time that this many bytes have been read.
const DEADLINE_CHECK_BYTES: usize = 1 << 20;

/// Returns the newest events that match the query's matchers and time range.
pub fn search(directory: &Path, node: &str, query: &LogQuery, is_late: &dyn Fn() -> bool) -> SearchResult {
    let search = Search::new(query, is_late);

    // The main log comes first, so that anonymous events cannot use up its time.
    let mut result = search.directory(directory);
    result.extend(search.directory(&directory.join(OVERFLOW)));
    result.limit(query.limit, true);

    if !result.lines.is_empty() {
        result.sources.push(Source { node: node.to_owned(), ..Source::default() });
    }
    result
}

struct Search<'a> {
    query: &'a LogQuery,
    is_late: &'a dyn Fn() -> bool,
    /// The matchers' values as JSON text. Parsing every line would be a hundred times slower.
    needles: Vec<Finder<'static>>,
    time_key: Finder<'static>,
}

impl<'a> Search<'a> {
    fn new(query: &'a LogQuery, is_late: &'a dyn Fn() -> bool) -> Self {
        let needle = |value: &str| {
            let quoted = Value::from(value).to_string();
            Finder::new(&quoted[1..quoted.len() - 1]).into_owned()
        };

        let needles = query.matchers.iter().map(|matcher| needle(&matcher.value)).collect();
        Self { query, is_late, needles, time_key: Finder::new(br#""stageTimestamp":""#) }
    }

    /// Searches the files of one directory, newest first, until the result is full or the time is up.
    fn directory(&self, directory: &Path) -> SearchResult {
        let mut result = SearchResult::default();
        for reader in rotating::readers(directory, self.query.since) {
            self.file(reader, &mut result);
            if result.more || result.late {
                break;
            }
        }
        result
    }

    /// Puts the newest matches of one file in front of the result's lines, as far as they fit.
    fn file(&self, reader: impl BufRead, result: &mut SearchResult) {
        let mut found: VecDeque<Line> = VecDeque::new();
        let mut result_bytes = result.text_bytes();
        let mut unchecked_bytes = DEADLINE_CHECK_BYTES;

        for line in reader.split(b'\n').map_while(Result::ok) {
            unchecked_bytes += line.len();
            if unchecked_bytes >= DEADLINE_CHECK_BYTES {
                unchecked_bytes = 0;
                if (self.is_late)() {
                    result.late = true;
                    break;
                }
            }

            let Some(event) = self.select(&line) else { continue };
            result_bytes += event.text.len();
            found.push_back(event);

            while found.len() + result.lines.len() > self.query.limit || result_bytes > RESULT_BYTES {
                let Some(oldest) = found.pop_front() else { break };
                result_bytes -= oldest.text.len();
                result.more = true;
            }
        }

        result.lines.splice(..0, found);
    }

    /// Returns a stored event as a result line, or `None` if it is malformed or does not match the query.
    fn select(&self, line: &[u8]) -> Option<Line> {
        if !self.needles.iter().all(|needle| needle.find(line).is_some()) {
            return None;
        }

        let time = self.time(line)?;
        let LogQuery { since, until, .. } = *self.query;
        let is_in_range = since.is_none_or(|since| time >= since) && until.is_none_or(|until| time < until);
        if !is_in_range {
            return None;
        }

        let text = truncate::stored_event(line);
        matches(text.as_bytes(), self.query).then(|| Line { time: time_text(time), text, ..Line::default() })
    }

    /// Returns an event's `stageTimestamp` without parsing the JSON. The first occurrence of the key is the right one,
    /// because the request and response bodies come later in the line.
    fn time(&self, line: &[u8]) -> Option<Timestamp> {
        let rest = &line[self.time_key.find(line)? + self.time_key.needle().len()..];
        std::str::from_utf8(&rest[..memchr::memchr(b'"', rest)?]).ok()?.parse().ok()
    }
}

/// Returns whether a line is valid JSON that satisfies all of the query's matchers.
fn matches(line: &[u8], query: &LogQuery) -> bool {
    if query.matchers.is_empty() {
        return serde_json::from_slice::<serde::de::IgnoredAny>(line).is_ok();
    }
    let event: Value = serde_json::from_slice(line).unwrap_or_default();
    query.matchers.iter().all(|matcher| {
        let paths = FIELDS.iter().filter(|(name, _)| *name == matcher.label).flat_map(|(_, paths)| *paths);
        let mut values = paths.map(|path| path.iter().fold(&event, |value, field| &value[*field]));
        values.any(|value| !value.is_null() && api::kinds::read::plain(value) == matcher.value)
    })
}
