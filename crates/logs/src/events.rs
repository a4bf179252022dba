//! Events that the cluster's state has no more, as lines that are searched like others. Main items: [`Journal`], which keeps them, and [`search`].
//!
//! Each is a line whose text is the object, by a source with the labels `job="events"`, `namespace`, `kind`, `name`, `type` and `reason`.
//! `events/new.log` grows; what was written there is put aside, compressed, with its span in its name. Several nodes may have the same
//! event: whoever merges their answers leaves one ([`distinct`]).

mod journal;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs,
    path::Path,
};

use api::meta;
use jiff::Timestamp;
use memchr::memmem::Finder;
use serde::Deserialize;
use serde_json::Value;

use crate::{
    Answer, Line, Matcher, Operator, Question, QuestionError, Sieve, Source,
    entry::{Entry, time_text},
    files::{Log, files},
    search::Catch,
};

pub use journal::Journal;

/// The value of the label `job` that all of them have, and nothing else.
pub const JOB: (&str, &str) = ("job", "events");

/// The folder of these files, in that of logs.
const FOLDER: &str = "events";

/// The file that grows.
const OPEN: &str = "new.log";

/// Distinct label sets that a search for sources returns. Almost every event has its own.
const SOURCES_MAX: usize = 10_000;

/// Labels whose values are somewhere in an event's text.
const LABELS: [&str; 5] = ["namespace", "kind", "name", "type", "reason"];

/// Whether conditions may mean events: only where they ask for a `job`, so that a search for lines of containers finds no others.
#[must_use]
pub fn are_meant(matchers: &[Matcher]) -> bool {
    let asks = |value: &str| {
        let of_jobs: Vec<Matcher> = matchers.iter().filter(|one| one.label == JOB.0).cloned().collect();
        api::matcher::Matchers::new(&of_jobs).is_ok_and(|all| all.hold(|_| Some(value)))
    };
    asks(JOB.1) && !asks("")
}

/// When an event was last seen.
fn seen(event: &Value) -> Option<Timestamp> {
    let times = ["/series/lastObservedTime", "/lastTimestamp", "/eventTime", "/metadata/creationTimestamp"];
    times.into_iter().find_map(|at| event.pointer(at)?.as_str()?.parse().ok())
}

fn source(event: &Value) -> Source {
    let text = |at: &str| event.pointer(at).and_then(Value::as_str).unwrap_or_default().to_owned();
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

/// What is kept of it: all but who wrote which field.
fn text(mut event: Value) -> String {
    if let Some(metadata) = event.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    event.to_string()
}

/// The line of an event, if it is one that the question means.
#[must_use]
pub fn line(event: Value, sieve: &Sieve) -> Option<(Source, Line)> {
    let (source, time) = (source(&event), seen(&event)?);
    let text = is_selected(&event, &source, sieve).then(|| text(event))?;
    sieve.takes_text(text.as_bytes()).then(|| (source, Line { time: time_text(time), text, ..Line::default() }))
}

/// Whether an event's labels match, and the event belongs to the current namespace of its name.
fn is_selected(event: &Value, source: &Source, sieve: &Sieve) -> bool {
    let revision = || meta::text(event, "resourceVersion").parse::<u64>().unwrap_or(0);
    sieve.takes(source) && sieve.created(&source.namespace).is_none_or(|created| revision() >= created.revision)
}

/// Those of some events that a question means.
///
/// # Errors
/// What is wrong with the question.
pub fn choose(events: impl Iterator<Item = Value>, question: &Question) -> Result<Answer, QuestionError> {
    let sieve = Sieve::new(question)?;
    let mut found = Found::new(question, &sieve);
    for event in events {
        if let Some((source, line)) = line(event, &sieve) {
            found.push(source, &line.time, &line.text);
        }
    }
    Ok(found.answer(false))
}

/// Searches what is kept in `root`; `is_late` is polled during the search, which stops with a partial result once it is true.
///
/// # Errors
/// What is wrong with the question. A file that cannot be read is left out: it may have gone meanwhile.
pub fn search(root: &Path, question: &Question, is_late: impl Fn() -> bool) -> Result<Answer, QuestionError> {
    let sieve = Sieve::new(question)?;
    let mut found = Found::new(question, &sieve);
    // In this order: what is put aside meanwhile is found twice, not never.
    let open = fs::read(root.join(FOLDER).join(OPEN)).unwrap_or_default();
    let mut late = !found.search(&open, &is_late);
    let mut logs = kept(root);
    let (since, until) = question.span();
    logs.retain(|log| log.overlaps(since, until));
    logs.sort_by_key(|log| if question.newest { log.span.1.saturating_neg() } else { log.span.0 });
    for log in logs {
        if found.catch.is_past(&log) {
            continue;
        }
        late = late || is_late() || !found.search(&log.read().unwrap_or_default(), &is_late);
    }
    Ok(found.answer(late))
}

fn kept(root: &Path) -> Vec<Log> {
    files(&root.join(FOLDER)).into_iter().filter_map(Log::kept).collect()
}

/// What was found so far.
struct Found<'a> {
    sieve: &'a Sieve,
    catch: Catch,
    /// Filled only if `only_sources` is set.
    sources: BTreeSet<Source>,
    has_more_sources: bool,
    /// Text that an event must have somewhere to be meant: most need not be read.
    needles: Vec<Finder<'static>>,
    only_sources: bool,
}

impl<'a> Found<'a> {
    fn new(question: &Question, sieve: &'a Sieve) -> Self {
        let is_needle = |one: &&Matcher| one.operator == Operator::Is && LABELS.contains(&&*one.label);
        // As JSON has it, without the quotes.
        let needle = |one: &Matcher| Finder::new(Value::from(&*one.value).to_string().trim_matches('"')).into_owned();
        let needles = question.matchers.iter().filter(is_needle).map(needle).collect();
        let (catch, sources) = (Catch::new(question), BTreeSet::new());
        Self { sieve, catch, sources, has_more_sources: false, needles, only_sources: question.only_sources }
    }

    /// Returns false if `is_late` stopped it before the end.
    fn search(&mut self, bytes: &[u8], is_late: &dyn Fn() -> bool) -> bool {
        for entry in bytes.split(|byte| *byte == b'\n').filter_map(Entry::parse) {
            if self.needles.iter().any(|needle| needle.find(entry.content).is_none()) {
                continue;
            }
            if is_late() {
                return false;
            }
            let (Ok(event), Ok(time)) = (serde_json::from_slice(entry.content), std::str::from_utf8(entry.time)) else {
                continue;
            };
            let source = source(&event);
            if is_selected(&event, &source, self.sieve) && self.sieve.takes_text(entry.content) {
                self.push(source, time, &String::from_utf8_lossy(entry.content));
            }
        }
        true
    }

    fn push(&mut self, source: Source, time: &str, text: &str) {
        if !self.catch.is_within(time) {
            return;
        }
        if !self.only_sources {
            // Most lines are dropped again, so their sources are not kept: `answer` derives those of the rest.
            self.catch.push(0, time.as_bytes(), false, text.as_bytes());
        } else if self.sources.len() < SOURCES_MAX {
            self.sources.insert(source);
        } else {
            self.has_more_sources |= !self.sources.contains(&source);
        }
    }

    fn answer(self, late: bool) -> Answer {
        if self.only_sources {
            let sources = self.sources.into_iter().collect();
            return Answer { sources, more: self.has_more_sources, late, ..Answer::default() };
        }
        let Answer { mut lines, more, .. } = self.catch.answer(vec![Source::default()], late);
        let (mut sources, mut indexes) = (Vec::new(), HashMap::new());
        for line in &mut lines {
            let event: Value = serde_json::from_str(&line.text).unwrap_or_default();
            line.source = *indexes.entry(source(&event)).or_insert_with_key(|source| {
                sources.push(source.clone());
                sources.len() - 1
            });
        }
        Answer { sources, lines, more, late, bytes: 0 }
    }
}

/// What tells one event from another, and which of two copies is the newer.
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

/// Leaves the newest copy of each event.
pub fn distinct(answer: &mut Answer) {
    let identity =
        |line: &Line| serde_json::from_str::<Identity>(&line.text).map(|one| one.metadata).unwrap_or_default();
    let mut newest: HashMap<String, (u64, usize)> = HashMap::new();
    for (at, line) in answer.lines.iter().enumerate() {
        let Metadata { uid, resource_version } = identity(line);
        let this = (resource_version.parse().unwrap_or(0), at);
        newest.entry(uid).and_modify(|known| *known = this.max(*known)).or_insert(this);
    }
    let mut stays = vec![false; answer.lines.len()];
    newest.into_values().for_each(|(_, at)| stays[at] = true);
    let mut stays = stays.into_iter();
    answer.lines.retain(|_| stays.next().unwrap_or(true));
}

#[cfg(test)]
mod tests {
    use std::{fs::OpenOptions, io::Write};

    use serde_json::json;

    use super::*;
    use crate::keep::Limits;

    /// An event of a pod, last seen at a second.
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

    fn found(root: &Path, matchers: &[Matcher], question: Question) -> String {
        let question = Question { matchers: matchers.to_vec(), newest: true, limit: 10, ..question };
        let answer = search(root, &question, || false).expect("an answer");
        assert!(answer.lines.iter().all(|line| !line.text.contains("managedFields")));
        let one = |line: &Line| {
            let event: Value = serde_json::from_str(&line.text).expect("an event");
            event["metadata"]["uid"].as_str().expect("a uid").to_owned()
        };
        answer.lines.iter().map(one).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn events_are_found_until_they_are_too_old() {
        let root = tempfile::tempdir().expect("a folder");
        let root = root.path();
        let mut journal = Journal::open(root.to_owned()).expect("opens");
        assert_eq!((journal.last(), found(root, &[], Question::default())), (0, String::new()));
        journal.append(vec![event("a", 5, 7), event("b", 2, 8)]).expect("writes");
        journal.put_aside().expect("puts aside");
        journal.append(vec![event("a", 9, 9)]).expect("writes");
        let open = root.join("events/new.log");
        OpenOptions::new().append(true).open(&open).and_then(|mut file| file.write_all(b"torn")).expect("writes");
        let mut journal = Journal::open(root.to_owned()).expect("opens");
        assert_eq!(journal.last(), 9);
        journal.append(vec![event("c", 8, 11)]).expect("writes");
        assert_eq!(found(root, &[], Question::default()), "b-2 a-5 c-8 a-9");
        assert_eq!(found(root, &[matcher("name", "a"), matcher("type", "Warning")], Question::default()), "a-5 a-9");
        assert_eq!(found(root, &[matcher("name", "Warning")], Question::default()), "");
        let since = |second: u8| format!("2026-01-01T00:00:{second:02}Z").parse::<Timestamp>().expect("a time");
        let late = Question { since: Some(since(5)), until: Some(since(9)), ..Question::default() };
        assert_eq!(found(root, &[], late), "a-5 c-8");
        let elsewhere = Question { namespaces: Some(["other".to_owned()].into()), ..Question::default() };
        assert_eq!(found(root, &[], elsewhere), "");
        let limits = Limits { since: i64::try_from(since(6).as_nanosecond()).expect("fits"), bytes: u64::MAX };
        journal.trim(limits).expect("trims");
        assert_eq!(found(root, &[], Question::default()), "c-8 a-9");
        journal.trim(Limits { since: i64::MAX, ..limits }).expect("trims");
        assert_eq!(found(root, &[], Question::default()), "");
    }

    #[test]
    fn of_several_copies_the_newest_stays() {
        let events = [event("a", 1, 9), event("a", 1, 10), event("b", 1, 3), event("a", 1, 8)];
        let question = Question { limit: 10, ..Question::default() };
        let mut answer = choose(events.into_iter(), &question).expect("an answer");
        distinct(&mut answer);
        let versions: Vec<bool> =
            answer.lines.iter().map(|line| line.text.contains("\"10\"") || line.text.contains("\"3\"")).collect();
        assert_eq!(versions, [true, true]);
    }

    #[test]
    fn only_who_asks_for_a_job_means_events() {
        assert!(are_meant(&[matcher("job", "events"), matcher("namespace", "a")]));
        assert!(!are_meant(&[matcher("namespace", "a")]) && !are_meant(&[matcher("job", "x")]));
        let any = |value: &str| [Matcher { operator: Operator::Matches, ..matcher("job", value) }];
        assert!(are_meant(&any(".+")) && !are_meant(&any(".*")));
    }

    #[test]
    fn events_of_a_deleted_namespace_of_the_same_name_are_left_out() {
        let root = tempfile::tempdir().expect("a directory");
        let mut journal = Journal::open(root.path().to_owned()).expect("opens");
        // The old tenant dated its event into the future.
        journal.append(vec![event("old", 59, 7), event("new", 1, 9)]).expect("writes");
        let created = [("shop".to_owned(), crate::Creation { time: Timestamp::UNIX_EPOCH, revision: 8 })].into();
        let question = Question { created, ..Question::default() };
        assert_eq!(found(root.path(), &[], question.clone()), "new-1");
        let sources = search(root.path(), &Question { only_sources: true, ..question }, || false).expect("an answer");
        assert_eq!(sources.sources.iter().map(|source| source.label("name")).collect::<Vec<_>>(), [Some("new")]);
    }

    #[test]
    fn each_line_keeps_its_source_and_sources_are_limited() {
        let events = || (0..=SOURCES_MAX).map(|number| event(&number.to_string(), 1, 1));
        let answer = choose(events().take(3), &Question { limit: 3, ..Question::default() }).expect("an answer");
        let names: Vec<_> = answer.lines.iter().filter_map(|line| answer.sources[line.source].label("name")).collect();
        assert_eq!(names, ["0", "1", "2"]);
        let answer = choose(events(), &Question { only_sources: true, ..Question::default() }).expect("an answer");
        assert_eq!((answer.sources.len(), answer.more), (SOURCES_MAX, true));
    }
}
