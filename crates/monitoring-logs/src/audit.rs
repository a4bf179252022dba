//! Writes, rotates and searches a node's audit log.
//!
//! `audit.log` has one JSON event per line, as upstream's does. It is rotated to `audit-<Unix nanoseconds>.log.zst`.

use std::collections::VecDeque;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use api_json::Value;
use jiff::Timestamp;
use memchr::memmem::Finder;

use crate::entry::time_text;
use crate::{Line, LogQuery, SearchResult, Source};

const CURRENT: &str = "audit.log";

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

/// Maximum size of one node's search result. Events with bodies can be large.
const RESULT_BYTES: usize = 16 << 20;

/// When files are rotated and deleted.
#[derive(Clone, Copy, Debug)]
pub struct Rotation {
    /// The size at which the current file is rotated.
    pub file_bytes: u64,
    /// The number of rotated files to keep.
    pub files: usize,
    /// How long a rotated file is kept.
    pub age: Duration,
}

/// The writer of an audit log.
#[derive(Debug)]
pub struct AuditFiles {
    directory: PathBuf,
    rotation: Rotation,
    /// The day of the last write. Expired files are deleted once a day, even if none is rotated.
    day: Option<i64>,
}

impl AuditFiles {
    /// Creates a writer. It touches no file until the first event.
    #[must_use]
    pub fn new(directory: &Path, rotation: Rotation) -> Self {
        Self { directory: directory.to_owned(), rotation, day: None }
    }

    /// Appends complete lines. The file is opened each time, so it can be moved or deleted.
    ///
    /// # Errors
    /// The lines were not written, or were written in part.
    pub fn append(&mut self, lines: &[u8], now: Timestamp) -> io::Result<()> {
        let (mut file, today) = (self.open()?, now.as_second() / 86_400);
        let metadata = file.metadata()?;
        let is_full = metadata.len() + lines.len() as u64 > self.rotation.file_bytes;
        let is_old = now.as_second() - metadata.mtime() > self.rotation.age.as_secs().cast_signed();
        if metadata.len() > 0 && (is_full || is_old) {
            self.rotate(now)?;
            file = self.open()?;
        } else if metadata.len() > 0 && !ends_with_newline(&file, metadata.len())? {
            // A crash or a full disk left half a line.
            file.write_all(b"\n")?;
        }
        if self.day.replace(today) != Some(today) {
            self.prune(now);
        }
        file.write_all(lines)
    }

    fn open(&self) -> io::Result<File> {
        let open =
            || OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(self.directory.join(CURRENT));
        open().or_else(|_| DirBuilder::new().recursive(true).mode(0o700).create(&self.directory).and_then(|()| open()))
    }

    fn rotate(&self, now: Timestamp) -> io::Result<()> {
        let (current, partial) = (self.directory.join(CURRENT), self.directory.join("rotating"));
        let compressed = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
        let copied =
            zstd::stream::copy_encode(File::open(&current)?, &compressed, 1).and_then(|()| compressed.sync_all());
        // On a full disk, the partial copy would take the last free space.
        copied.inspect_err(|_| drop(fs::remove_file(&partial)))?;
        fs::rename(partial, self.directory.join(format!("audit-{}.log.zst", now.as_nanosecond())))?;
        File::open(&self.directory)?.sync_all()?;
        fs::remove_file(current)?;
        self.prune(now);
        Ok(())
    }

    fn prune(&self, now: Timestamp) {
        let oldest = now.checked_sub(self.rotation.age).unwrap_or(Timestamp::MIN);
        for (index, (rotated, path)) in rotated(&self.directory).into_iter().enumerate() {
            if index >= self.rotation.files || rotated < oldest {
                // A failure is retried at the next rotation.
                let _ = fs::remove_file(path);
            }
        }
    }
}

fn ends_with_newline(file: &File, length: u64) -> io::Result<bool> {
    let mut last = [0];
    file.read_exact_at(&mut last, length - 1).map(|()| last == *b"\n")
}

/// Returns the rotated files with their rotation times, newest first.
fn rotated(directory: &Path) -> Vec<(Timestamp, PathBuf)> {
    let time = |path: &Path| {
        let nanos = path.file_name()?.to_str()?.strip_prefix("audit-")?.strip_suffix(".log.zst")?;
        Timestamp::from_nanosecond(nanos.parse().ok()?).ok()
    };
    let mut all: Vec<_> =
        crate::files::files(directory).into_iter().filter_map(|path| Some((time(&path)?, path))).collect();
    all.sort_unstable_by(|one, other| other.cmp(one));
    all
}

/// Returns the newest events that match the query's matchers and time range.
pub fn search(directory: &Path, node: &str, query: &LogQuery, is_late: &dyn Fn() -> bool) -> SearchResult {
    let mut result = SearchResult::default();
    let files = [(Timestamp::MAX, directory.join(CURRENT))].into_iter().chain(rotated(directory));
    // A file has no event from after its rotation.
    for (rotated, path) in files.take_while(|(rotated, _)| query.since.is_none_or(|since| *rotated >= since)) {
        let Ok(file) = File::open(path) else { continue };
        let reader: Box<dyn BufRead> = match rotated == Timestamp::MAX {
            true => Box::new(BufReader::new(file)),
            false => match zstd::Decoder::new(file) {
                Ok(decoder) => Box::new(BufReader::new(decoder)),
                Err(_) => continue,
            },
        };
        search_file(reader, query, is_late, &mut result);
        if result.more || result.late {
            break;
        }
    }
    // Concurrent requests queue their events slightly out of order.
    result.lines.sort_by(|one, other| one.time.cmp(&other.time));
    result.sources.extend((!result.lines.is_empty()).then(|| Source { node: node.to_owned(), ..Source::default() }));
    result
}

/// Puts the newest matches of one file in front of the result's lines, as far as they fit.
fn search_file(reader: impl BufRead, query: &LogQuery, is_late: &dyn Fn() -> bool, result: &mut SearchResult) {
    // Parsing every line would be a hundred times slower.
    let needle = |value: &str| {
        let quoted = Value::from(value).to_string();
        Finder::new(&quoted[1..quoted.len() - 1]).into_owned()
    };
    let needles: Vec<Finder<'_>> = query.matchers.iter().map(|matcher| needle(&matcher.value)).collect();
    let (stamp, mut bytes) = (Finder::new(br#""stageTimestamp":""#), result.text_bytes());
    let mut found: VecDeque<Line> = VecDeque::new();
    for (index, line) in reader.split(b'\n').map_while(Result::ok).enumerate() {
        if index % 1024 == 0 && is_late() {
            result.late = true;
            break;
        }
        let time = || {
            let rest = &line[stamp.find(&line)? + stamp.needle().len()..];
            std::str::from_utf8(&rest[..memchr::memchr(b'"', rest)?]).ok()?.parse::<Timestamp>().ok()
        };
        let Some(time) = needles.iter().all(|needle| needle.find(&line).is_some()).then(time).flatten() else {
            continue;
        };
        let is_in_range = query.since.is_none_or(|since| time >= since) && query.until.is_none_or(|until| time < until);
        if !is_in_range || !matches(&line, query) {
            continue;
        }
        bytes += line.len();
        found.push_back(Line {
            time: time_text(time),
            text: String::from_utf8_lossy(&line).into_owned(),
            ..Line::default()
        });
        while found.len() + result.lines.len() > query.limit || bytes > RESULT_BYTES {
            let Some(oldest) = found.pop_front() else { break };
            bytes = bytes.saturating_sub(oldest.text.len());
            result.more = true;
        }
    }
    result.lines.splice(..0, found);
}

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

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::{Matcher, Operator};

    fn event(time: Timestamp, user: &str, id: i64) -> Vec<u8> {
        let event =
            json!({ "id": id, "stageTimestamp": time.to_string(), "user": { "username": user }, "verb": "ann" });
        format!("{event}\n").into_bytes()
    }

    fn ids(directory: &Path, query: &LogQuery) -> (Vec<i64>, bool) {
        let found = search(directory, "n", query, &|| false);
        let id = |line: &Line| serde_json::from_str::<Value>(&line.text).unwrap()["id"].as_i64().unwrap();
        (found.lines.iter().map(id).collect(), found.more)
    }

    #[test]
    fn searches_across_rotated_files_and_deletes_old_ones() {
        let (root, start) = (tempfile::tempdir().unwrap(), Timestamp::from_second(1_000_000).unwrap());
        let (directory, at) = (root.path().join("audit"), |id: i64| start + jiff::SignedDuration::from_secs(id));
        let size = event(start, "ann", 0).len() as u64;
        let mut files =
            AuditFiles::new(&directory, Rotation { file_bytes: 2 * size, files: 2, age: Duration::from_secs(86_400) });
        (0..8).for_each(|id| files.append(&event(at(id), ["ann", "bob"][id as usize % 2], id), at(id)).unwrap());
        let all = LogQuery { limit: 100, ..LogQuery::default() };
        assert_eq!(ids(&directory, &all), (vec![2, 3, 4, 5, 6, 7], false));
        assert_eq!(ids(&directory, &LogQuery { limit: 3, ..all.clone() }), (vec![5, 6, 7], true));
        assert_eq!(ids(&directory, &LogQuery { since: Some(at(3)), until: Some(at(6)), ..all.clone() }).0, [3, 4, 5]);
        let matchers = vec![Matcher { label: "user".into(), operator: Operator::Is, value: "ann".into() }];
        assert_eq!(ids(&directory, &LogQuery { matchers, ..all.clone() }).0, [2, 4, 6]);
        assert_eq!(fs::metadata(directory.join(CURRENT)).unwrap().mode() & 0o777, 0o600);
        files.append(&event(at(200_000), "ann", 8), at(200_000)).unwrap();
        assert_eq!(ids(&directory, &all).0, [6, 7, 8]);
    }

    #[test]
    fn torn_line_does_not_damage_the_next_event() {
        let (root, now) = (tempfile::tempdir().unwrap(), Timestamp::UNIX_EPOCH);
        let whole = event(now, "ann", 1);
        fs::write(root.path().join(CURRENT), &whole[..whole.len() - 5]).unwrap();
        let rotation = Rotation { file_bytes: 1 << 20, files: 1, age: Duration::from_secs(1) };
        AuditFiles::new(root.path(), rotation).append(&event(now, "ann", 2), now).unwrap();
        assert_eq!(ids(root.path(), &LogQuery { limit: 9, ..LogQuery::default() }).0, [2]);
    }
}
