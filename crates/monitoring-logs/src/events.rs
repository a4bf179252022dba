//! Retains Events after they are deleted from the store, as searchable log lines. [`Journal`] writes them and
//! [`search`] reads them.
//!
//! Each line's text is the Event object. Its source has the labels `job="events"`, `namespace`, `kind`, `name`, `type`
//! and `reason`. Events are appended to `events/new.log`, which is rotated into compressed files named after their time
//! span. Several nodes may hold the same Event, so merged results are deduplicated with [`distinct`].

mod journal;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::path::Path;

use api::meta;
use api_json::Value;
use jiff::Timestamp;
pub use journal::Journal;
use memchr::memmem::Finder;
use serde::Deserialize;

use crate::entry::{Entry, time_text};
use crate::files::{LogFile, files};
use crate::search::LineCollector;
use crate::{Line, LogMatcher, LogQuery, LogQueryError, Matcher, Operator, SearchResult, Source};

/// The label that all Event streams have, and no container log has.
pub const JOB: (&str, &str) = ("job", "events");

/// The subdirectory of the log directory that holds these files.
const DIR: &str = "events";

/// The file being appended to.
const OPEN: &str = "new.log";

/// Maximum number of distinct label sets that a search for sources returns. Almost every event has its own.
const SOURCES_MAX: usize = 10_000;

/// Labels whose values appear in an Event's text.
const LABELS: [&str; 5] = ["namespace", "kind", "name", "type", "reason"];

/// Returns whether the matchers select Events. They must explicitly match `job`, so that searches for container logs
/// return no Events.
#[must_use]
pub fn are_selected(matchers: &[Matcher]) -> bool {
    let accepts = |value: &str| {
        let job_matchers: Vec<Matcher> = matchers.iter().filter(|matcher| matcher.label == JOB.0).cloned().collect();
        api::matcher::Matchers::new(&job_matchers).is_ok_and(|all| all.matches(|_| Some(value)))
    };
    // A matcher that also accepts a missing label, such as `job=~".*"`, is not explicit.
    accepts(JOB.1) && !accepts("")
}

/// Returns when an Event last occurred.
fn last_seen(event: &Value) -> Option<Timestamp> {
    let times = ["/series/lastObservedTime", "/lastTimestamp", "/eventTime", "/metadata/creationTimestamp"];
    times.into_iter().find_map(|pointer| event.pointer(pointer)?.as_str()?.parse().ok())
}

fn source(event: &Value) -> Source {
    let text = |pointer: &str| event.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
    let labels = [
        (JOB.0, JOB.1.to_owned()),
        ("kind", text("/involvedObject/kind")),
        ("name", text("/involvedObject/name")),
        ("type", text("/type")),
        ("reason", text("/reason")),
    ];
    let labels: BTreeMap<String, String> = labels.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    Source { namespace: meta::namespace(event).to_owned(), labels, ..Source::default() }
}

/// Serializes an Event without its managed fields.
fn text(mut event: Value) -> String {
    if let Some(metadata) = event.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    event.to_string()
}

/// Returns an Event's source and line if it matches.
#[must_use]
pub fn line(event: Value, log_matcher: &LogMatcher) -> Option<(Source, Line)> {
    let source = source(&event);
    let time = last_seen(&event)?;
    if !is_selected(&event, &source, log_matcher) {
        return None;
    }

    let text = text(event);
    if !log_matcher.matches_line(&source, false, text.as_bytes()) {
        return None;
    }

    Some((source, Line { time: time_text(time), text, ..Line::default() }))
}

/// Whether an event's labels match, and the event belongs to the current namespace of its name.
fn is_selected(event: &Value, source: &Source, log_matcher: &LogMatcher) -> bool {
    let revision = || meta::text(event, "resourceVersion").parse::<u64>().unwrap_or(0);
    log_matcher.matches(source)
        && log_matcher.created(&source.namespace).is_none_or(|created| revision() >= created.revision)
}

/// Returns the given Events that match a query.
///
/// # Errors
/// Fails if the query is invalid.
pub fn choose(events: impl Iterator<Item = Value>, log_query: &LogQuery) -> Result<SearchResult, LogQueryError> {
    let log_matcher = LogMatcher::new(log_query)?;
    let mut search = EventSearch::new(log_query, &log_matcher);
    for event in events {
        if let Some((source, line)) = line(event, &log_matcher) {
            search.push(source, &line.time, &line.text);
        }
    }

    Ok(search.finish(false))
}

/// Searches the retained Events in `root`. Polls `is_late`, and returns a partial result once it is true.
///
/// # Errors
/// Fails if the query is invalid. An unreadable file is skipped, because it may have just been deleted.
pub fn search(root: &Path, log_query: &LogQuery, is_late: impl Fn() -> bool) -> Result<SearchResult, LogQueryError> {
    let log_matcher = LogMatcher::new(log_query)?;
    let mut search = EventSearch::new(log_query, &log_matcher);

    // Read the open file first, so that a concurrent rotation causes duplicates rather than gaps.
    let open = fs::read(root.join(DIR).join(OPEN)).unwrap_or_default();
    let mut late = !search.search(&open, &is_late);

    let mut logs = rotated_files(root);
    let (since, until) = log_query.span();
    logs.retain(|log| log.overlaps(since, until));
    logs.sort_by_key(|log| if log_query.newest { log.span.1.saturating_neg() } else { log.span.0 });

    for log in logs {
        if search.collector.is_past(&log) {
            continue;
        }
        late = late || is_late() || !search.search(&log.read().unwrap_or_default(), &is_late);
    }

    Ok(search.finish(late))
}

fn rotated_files(root: &Path) -> Vec<LogFile> {
    files(&root.join(DIR)).into_iter().filter_map(LogFile::archived).collect()
}

/// The results collected so far.
struct EventSearch<'a> {
    log_matcher: &'a LogMatcher,
    collector: LineCollector,
    /// Filled only if `only_sources` is set.
    sources: BTreeSet<Source>,
    has_more_sources: bool,
    /// Substrings that a matching Event must contain. They avoid parsing most Events.
    needles: Vec<Finder<'static>>,
    only_sources: bool,
}

impl<'a> EventSearch<'a> {
    fn new(log_query: &LogQuery, log_matcher: &'a LogMatcher) -> Self {
        let is_needle = |matcher: &&Matcher| matcher.operator == Operator::Is && LABELS.contains(&&*matcher.label);
        // The JSON-escaped value without its quotes.
        let needle =
            |matcher: &Matcher| Finder::new(Value::from(&*matcher.value).to_string().trim_matches('"')).into_owned();
        let needles = log_query.matchers.iter().filter(is_needle).map(needle).collect();

        let collector = LineCollector::new(log_query);
        let sources = BTreeSet::new();
        Self { log_matcher, collector, sources, has_more_sources: false, needles, only_sources: log_query.only_sources }
    }

    /// Collects the matching Events of one file's contents. Returns false if `is_late` stopped it before the end.
    fn search(&mut self, bytes: &[u8], is_late: &dyn Fn() -> bool) -> bool {
        for entry in bytes.split(|byte| *byte == b'\n').filter_map(Entry::parse) {
            if self.needles.iter().any(|needle| needle.find(entry.content).is_none()) {
                continue;
            }
            if is_late() {
                return false;
            }

            let Ok(event) = serde_json::from_slice(entry.content) else { continue };
            let Ok(time) = std::str::from_utf8(entry.time) else { continue };

            let source = source(&event);
            if is_selected(&event, &source, self.log_matcher)
                && self.log_matcher.matches_line(&source, false, entry.content)
            {
                self.push(source, time, &String::from_utf8_lossy(entry.content));
            }
        }

        true
    }

    /// Adds a matching Event, or only its source, if its time is within the query's range.
    fn push(&mut self, source: Source, time: &str, text: &str) {
        if !self.collector.is_within(time) {
            return;
        }

        if !self.only_sources {
            // Most lines are dropped again, so their sources are not kept. `finish` derives the sources of the rest.
            self.collector.push(0, time.as_bytes(), false, text.as_bytes());
        } else if self.sources.len() < SOURCES_MAX {
            self.sources.insert(source);
        } else {
            self.has_more_sources |= !self.sources.contains(&source);
        }
    }

    /// Builds the result. The lines were collected without sources, so each gets its source from its Event here.
    fn finish(self, late: bool) -> SearchResult {
        if self.only_sources {
            let sources = self.sources.into_iter().collect();
            return SearchResult { sources, more: self.has_more_sources, late, ..SearchResult::default() };
        }

        let SearchResult { mut lines, more, .. } = self.collector.into_result(vec![Source::default()], late);
        let mut sources = Vec::new();
        let mut indexes = HashMap::new();
        for line in &mut lines {
            let event: Value = serde_json::from_str(&line.text).unwrap_or_default();
            line.source = *indexes.entry(source(&event)).or_insert_with_key(|source| {
                sources.push(source.clone());
                sources.len() - 1
            });
        }

        SearchResult { sources, lines, more, late, bytes: 0 }
    }
}

/// The fields that identify an Event and order its copies.
#[derive(Deserialize)]
struct Identity {
    metadata: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Metadata {
    uid: String,
    resource_version: String,
}

/// Keeps only the newest copy of each Event.
pub fn distinct(result: &mut SearchResult) {
    let identity =
        |line: &Line| serde_json::from_str::<Identity>(&line.text).map(|one| one.metadata).unwrap_or_default();

    let mut newest: HashMap<String, (u64, usize)> = HashMap::new();
    for (index, line) in result.lines.iter().enumerate() {
        let Metadata { uid, resource_version } = identity(line);
        let copy = (resource_version.parse().unwrap_or(0), index);
        newest.entry(uid).and_modify(|known| *known = copy.max(*known)).or_insert(copy);
    }

    let mut is_newest = vec![false; result.lines.len()];
    newest.into_values().for_each(|(_, index)| is_newest[index] = true);
    let mut is_newest = is_newest.into_iter();
    result.lines.retain(|_| is_newest.next().unwrap_or(true));
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;
    use std::io::Write;

    use api_json::json;

    use super::*;
    use crate::retention::Limits;

    /// Returns a pod's Event that last occurred at `second`.
    fn event(pod: &str, second: u8, revision: u8) -> Value {
        json!({
            "kind": "Event", "metadata": {
                "name": "e", "namespace": "shop", "uid": format!("{pod}-{second}"), "resourceVersion": revision.to_string(),
                "creationTimestamp": "2026-01-01T00:00:00Z", "managedFields": [{}],
            },
            "involvedObject": { "kind": "Pod", "name": pod }, "reason": "BackOff", "type": "Warning", "message": "it is \"down\"",
            "lastTimestamp": format!("2026-01-01T00:00:{second:02}Z"),
        })
    }

    fn matcher(label: &str, value: &str) -> Matcher {
        Matcher { label: label.into(), operator: Operator::Is, value: value.into() }
    }

    fn found(root: &Path, matchers: &[Matcher], log_query: LogQuery) -> String {
        let log_query = LogQuery { matchers: matchers.to_vec(), newest: true, limit: 10, ..log_query };
        let result = search(root, &log_query, || false).expect("a result");
        assert!(result.lines.iter().all(|line| !line.text.contains("managedFields")));
        let one = |line: &Line| {
            let event: Value = serde_json::from_str(&line.text).expect("an event");
            event["metadata"]["uid"].as_str().expect("a uid").to_owned()
        };
        result.lines.iter().map(one).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn finds_events_until_they_expire() {
        let root = tempfile::tempdir().expect("a directory");
        let root = root.path();
        let mut journal = Journal::open(root.to_owned()).expect("opens");
        assert_eq!((journal.last(), found(root, &[], LogQuery::default())), (0, String::new()));
        journal.append(vec![event("a", 5, 7), event("b", 2, 8)]).expect("writes");
        journal.rotate().expect("rotates");
        journal.append(vec![event("a", 9, 9)]).expect("writes");
        let open = root.join("events/new.log");
        OpenOptions::new().append(true).open(&open).and_then(|mut file| file.write_all(b"torn")).expect("writes");
        let mut journal = Journal::open(root.to_owned()).expect("opens");
        assert_eq!(journal.last(), 9);
        journal.append(vec![event("c", 8, 11)]).expect("writes");
        assert_eq!(found(root, &[], LogQuery::default()), "b-2 a-5 c-8 a-9");
        assert_eq!(found(root, &[matcher("name", "a"), matcher("type", "Warning")], LogQuery::default()), "a-5 a-9");
        assert_eq!(found(root, &[matcher("name", "Warning")], LogQuery::default()), "");
        let since = |second: u8| format!("2026-01-01T00:00:{second:02}Z").parse::<Timestamp>().expect("a time");
        let late = LogQuery { since: Some(since(5)), until: Some(since(9)), ..LogQuery::default() };
        assert_eq!(found(root, &[], late), "a-5 c-8");
        let elsewhere = LogQuery { namespaces: Some(["other".to_owned()].into()), ..LogQuery::default() };
        assert_eq!(found(root, &[], elsewhere), "");
        let limits = Limits { since: i64::try_from(since(6).as_nanosecond()).expect("fits"), bytes: u64::MAX };
        journal.trim(limits).expect("trims");
        assert_eq!(found(root, &[], LogQuery::default()), "c-8 a-9");
        journal.trim(Limits { since: i64::MAX, ..limits }).expect("trims");
        assert_eq!(found(root, &[], LogQuery::default()), "");
    }

    #[test]
    fn keeps_newest_copy() {
        let events = [event("a", 1, 9), event("a", 1, 10), event("b", 1, 3), event("a", 1, 8)];
        let log_query = LogQuery { limit: 10, ..LogQuery::default() };
        let mut result = choose(events.into_iter(), &log_query).expect("a result");
        distinct(&mut result);
        let versions: Vec<bool> =
            result.lines.iter().map(|line| line.text.contains("\"10\"") || line.text.contains("\"3\"")).collect();
        assert_eq!(versions, [true, true]);
    }

    #[test]
    fn events_require_job_matcher() {
        assert!(are_selected(&[matcher("job", "events"), matcher("namespace", "a")]));
        assert!(!are_selected(&[matcher("namespace", "a")]) && !are_selected(&[matcher("job", "x")]));
        let any = |value: &str| [Matcher { operator: Operator::Matches, ..matcher("job", value) }];
        assert!(are_selected(&any(".+")) && !are_selected(&any(".*")));
    }

    #[test]
    fn events_of_a_deleted_namespace_of_the_same_name_are_left_out() {
        let root = tempfile::tempdir().expect("a directory");
        let mut journal = Journal::open(root.path().to_owned()).expect("opens");
        // The old tenant dated its event into the future.
        journal.append(vec![event("old", 59, 7), event("new", 1, 9)]).expect("writes");
        let created = [("shop".to_owned(), crate::Creation { time: Timestamp::UNIX_EPOCH, revision: 8 })].into();
        let log_query = LogQuery { created, ..LogQuery::default() };
        assert_eq!(found(root.path(), &[], log_query.clone()), "new-1");
        let sources = search(root.path(), &LogQuery { only_sources: true, ..log_query }, || false).expect("a result");
        assert_eq!(sources.sources.iter().map(|source| source.label("name")).collect::<Vec<_>>(), [Some("new")]);
    }

    #[test]
    fn each_line_keeps_its_source_and_sources_are_limited() {
        let events = || (0..=SOURCES_MAX).map(|number| event(&number.to_string(), 1, 1));
        let result = choose(events().take(3), &LogQuery { limit: 3, ..LogQuery::default() }).expect("a result");
        let names: Vec<_> = result.lines.iter().filter_map(|line| result.sources[line.source].label("name")).collect();
        assert_eq!(names, ["0", "1", "2"]);
        let result = choose(events(), &LogQuery { only_sources: true, ..LogQuery::default() }).expect("a result");
        assert_eq!((result.sources.len(), result.more), (SOURCES_MAX, true));
    }
}
