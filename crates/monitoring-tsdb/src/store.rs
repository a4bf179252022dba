//! Samples on disk, in one file per hour. These functions block.
//!
//! `<hour>.log` gets one block per tick. When the hour ends, it is compacted into a single block,
//! `<hour>.figures`. A crash loses only the tick being written, and a corrupt file loses only its own hour.
//! Ticks are not synced, so a power cut also loses those that the kernel has not written back, usually one.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use host_fs::atomic;

use crate::block::encode_tick;
use crate::journal::{self, JOURNAL};
use crate::open_block::OpenBlock;
use crate::{Block, Sample, SeriesSelector};

/// The time span of one file, in milliseconds.
pub(crate) const HOUR: i64 = 3_600_000;

/// File extensions.
const OPEN: &str = "log";
const CLOSED: &str = "figures";

/// Maximum number of bytes to read from a file.
pub(crate) const FILE_BYTES_MAX: u64 = 256 << 20;

/// Retention limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Hours that ended before this time (Unix milliseconds) are deleted.
    pub since: i64,
    /// Maximum bytes on disk. The oldest hours are deleted first.
    pub bytes: u64,
}

/// The on-disk sample store of one node.
#[derive(Debug)]
pub struct Store {
    dir: PathBuf,
    /// The hour being written.
    head: Option<Head>,
}

#[derive(Debug)]
struct Head {
    hour: i64,
    block: OpenBlock,
    log: File,
}

impl Head {
    /// Opens an hour's log. If the clock was wrong, the hour may also have been compacted before.
    fn open(dir: &Path, hour: i64) -> io::Result<Self> {
        let compacted = read(&dir.join(format!("{hour}.{CLOSED}")));
        let mut block = compacted.and_then(|bytes| Some(Block::decode(&bytes, None).ok()?.0)).unwrap_or_default();

        let mut log =
            OpenOptions::new().create(true).read(true).append(true).open(dir.join(format!("{hour}.{OPEN}")))?;
        let length = replay(&mut log, &mut block)?;
        // Cut off a partial block, which would hide the blocks appended after it.
        log.set_len(length)?;

        Ok(Self { hour, block: OpenBlock::new(block), log })
    }
}

impl Store {
    /// Opens the store in a directory, and compacts any hours that a crash left as logs.
    ///
    /// # Errors
    /// An I/O error.
    pub fn open(dir: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        let mut store = Self { dir, head: None };
        for (hour, _) in store.files(OPEN) {
            store.close()?;
            store.head = Some(Head::open(&store.dir, hour)?);
        }

        Ok(store)
    }

    /// Adds the samples of a tick. The first tick of an hour compacts the previous hour.
    ///
    /// # Errors
    /// An I/O error. Earlier data is not affected.
    pub fn append(&mut self, at: i64, samples: &[Sample<'_>]) -> io::Result<()> {
        let hour = at.div_euclid(HOUR);
        if self.head.as_ref().is_some_and(|head| head.hour != hour) {
            self.close()?;
        }

        let head = match &mut self.head {
            Some(head) => head,
            none => none.insert(Head::open(&self.dir, hour)?),
        };
        if !head.block.has_gap_at(at) {
            // The clock was set back to a time that already has samples.
            return Ok(());
        }

        let length = head.log.metadata()?.len();
        let written = head.log.write_all(&encode_tick(at, samples));
        if written.is_err() {
            // A partial block would hide the blocks after it.
            head.log.set_len(length)?;
        }

        head.block.insert(at, samples);
        written
    }

    /// Compacts the finished hour into one block.
    fn close(&mut self) -> io::Result<()> {
        let Some(head) = &self.head else { return Ok(()) };
        let path = |extension: &str| self.dir.join(format!("{}.{extension}", head.hour));

        atomic::write(&path(CLOSED), &head.block.encode(), 0o644)?;
        // Remove the log last. After a crash in between, `open` compacts it again and skips the ticks that it already
        // has.
        fs::remove_file(path(OPEN))?;
        self.head = None;
        Ok(())
    }

    /// Returns the hours that overlap the query. They can be read without holding the store.
    #[must_use]
    pub fn find(&self, selector: &SeriesSelector) -> Vec<Part> {
        let hours = selector.query.from.div_euclid(HOUR)..=selector.query.to.div_euclid(HOUR);
        let closed = self.files(CLOSED).into_iter().filter(|(hour, _)| hours.contains(hour));
        // An hour that was reopened is read from memory, which includes its compacted file.
        let closed = closed.filter(|(hour, _)| self.head.as_ref().is_none_or(|head| head.hour != *hour));
        let closed = closed.map(|(_, path)| Part { path, head: None });

        let open = self.head.as_ref().filter(|head| hours.contains(&head.hour)).map(|head| Part {
            path: self.dir.join(format!("{}.{OPEN}", head.hour)),
            head: Some(head.block.select(selector)),
        });
        closed.chain(open).collect()
    }

    /// Deletes the hours that exceed the limits. Returns the bytes remaining on disk.
    #[must_use]
    pub fn trim(&self, limits: Limits) -> u64 {
        let mut hours: BTreeMap<i64, Vec<PathBuf>> = BTreeMap::new();
        for (hour, path) in self.files(CLOSED).into_iter().chain(self.files(JOURNAL)) {
            hours.entry(hour).or_default().push(path);
        }

        let open = self.head.as_ref().map(|head| head.hour);
        let mut total = 0;
        for (hour, paths) in hours.into_iter().rev() {
            let size: u64 = paths.iter().map(|path| fs::metadata(path).map_or(0, |known| known.len())).sum();
            let is_expired = Some(hour) != open && ((hour + 1) * HOUR <= limits.since || total + size > limits.bytes);
            if !is_expired || !paths.iter().all(|path| fs::remove_file(path).is_ok()) {
                total += size;
            }
        }

        total
    }

    /// Returns the files with this extension, ordered by hour.
    fn files(&self, extension: &str) -> Vec<(i64, PathBuf)> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let with_hour = |path: PathBuf| {
            let hour = path.file_stem()?.to_str()?.parse().ok()?;
            (path.extension()? == extension).then_some((hour, path))
        };

        let mut files: Vec<(i64, PathBuf)> = entries.filter_map(with_hour).collect();
        files.sort();
        files
    }
}

/// One hour of data that has not been read yet.
#[derive(Debug)]
pub struct Part {
    path: PathBuf,
    /// The matching samples of the current hour, which are still in memory.
    head: Option<Block>,
}

impl Part {
    /// Returns the matching samples, or `None` if the file is corrupt or missing.
    #[must_use]
    pub fn read(self, selector: &SeriesSelector) -> Option<Block> {
        let mut block = match self.head {
            Some(head) => head,
            None => Block::decode(&read(&self.path)?, Some(selector)).ok()?.0,
        };
        block.runs.extend(journal::read(&self.path.with_extension(JOURNAL), &block.ticks, selector));
        Some(block)
    }
}

fn read(path: &Path) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

/// Adds the ticks of a log to `merged`, up to the first incomplete block. Returns the valid length.
fn replay(log: &mut File, merged: &mut Block) -> io::Result<u64> {
    let mut bytes = Vec::new();
    log.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;

    let mut offset = 0;
    while let Ok((block, length)) = Block::decode(&bytes[offset..], None) {
        // After the clock was set back, a block belongs between ticks that are already there.
        let later = merged.split_after(block.ticks.last().copied().unwrap_or(i64::MAX));
        merged.extend(block);
        merged.extend(later);
        offset += length;
    }

    Ok(offset as u64)
}

#[cfg(test)]
mod tests {
    use api::matcher::{Matcher, Operator};

    use super::*;
    use crate::{Journal, SampleQuery, SubjectUpdate};

    fn fill(store: &mut Store, minutes: std::ops::Range<i64>) {
        for minute in minutes {
            store.append(minute * 60_000, &[(vec![("__name__", "a")], minute as f64)]).expect("writes");
        }
    }

    /// Returns the stored values of the first 1,000 minutes.
    fn values(store: &Store) -> Vec<f64> {
        let matcher = Matcher { label: "__name__".into(), operator: Operator::Is, value: "a".into() };
        let query = SampleQuery { any_of: vec![vec![matcher]], to: 60_000_000, ..SampleQuery::default() };
        let selector = SeriesSelector::new(&query).expect("a valid query");
        let blocks = store.find(&selector).into_iter().filter_map(|part| part.read(&selector));
        blocks.flat_map(|block| block.runs).flat_map(|run| run.values).collect()
    }

    fn numbers(range: std::ops::Range<i64>) -> Vec<f64> {
        range.map(|minute| minute as f64).collect()
    }

    #[test]
    fn samples_survive_a_crash() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = || Store::open(dir.path().to_owned()).expect("opens");
        let mut store = open();
        fill(&mut store, 0..130);
        assert_eq!(values(&store), numbers(0..130));
        let mut store = open();
        fill(&mut store, 130..140);
        assert_eq!(values(&store), numbers(0..140));
        // A partial write.
        let log = dir.path().join("2.log");
        let length = fs::metadata(&log).expect("a log").len();
        OpenOptions::new().write(true).open(&log).and_then(|log| log.set_len(length - 3)).expect("cuts");
        let mut store = open();
        assert_eq!(values(&store), numbers(0..139));
        fill(&mut store, 139..200);
        assert_eq!(values(&store), numbers(0..200));
        // A corrupt file loses only its own hour.
        fs::write(dir.path().join("1.figures"), "nonsense").expect("writes");
        assert_eq!(values(&open()), [numbers(0..60), numbers(120..200)].concat());
    }

    #[test]
    fn trims_by_age_and_size() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut store = Store::open(dir.path().to_owned()).expect("opens");
        fill(&mut store, 0..250);
        let size = store.trim(Limits { since: HOUR, bytes: u64::MAX });
        assert_eq!(values(&store), numbers(60..250));
        assert!(store.trim(Limits { since: 0, bytes: size - 1 }) < size);
        assert_eq!(values(&store), numbers(120..250));
    }

    #[test]
    fn journal_series_appear_at_every_tick() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut store = Store::open(dir.path().to_owned()).expect("opens");
        let mut journal = Journal::new(dir.path().to_owned());
        let samples = vec![(vec![("__name__".into(), "a".into()), ("of".into(), "x".into())], 7.0)];
        for hour in 0..2 {
            journal
                .append(hour * HOUR, true, &[SubjectUpdate { subject: "x".into(), samples: samples.clone() }])
                .expect("records");
            for minute in hour * 60..hour * 60 + 5 {
                store.append(minute * 60_000, &[]).expect("writes");
            }
        }
        assert_eq!(values(&store), [7.0; 10]);
        let left = store.trim(Limits { since: HOUR, bytes: u64::MAX });
        assert_eq!((values(&store).len(), left > 0), (5, true), "the journal is deleted with its hour");
    }

    #[test]
    fn sampling_continues_after_the_clock_was_ahead() {
        for ahead in [30, 90] {
            let dir = tempfile::tempdir().expect("a directory");
            let open = || Store::open(dir.path().to_owned()).expect("opens");
            let mut store = open();
            fill(&mut store, 0..2);
            fill(&mut store, ahead..ahead + 2);
            fill(&mut store, 2..4);
            fill(&mut store, ahead - 5..ahead - 3);

            let expected = [0..4, ahead - 5..ahead - 3, ahead..ahead + 2].map(numbers).concat();
            assert_eq!(values(&store), expected);
            assert_eq!(values(&open()), expected);
        }
    }

    #[test]
    fn backwards_clock_loses_no_earlier_samples() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut store = Store::open(dir.path().to_owned()).expect("opens");
        fill(&mut store, 0..70);
        fill(&mut store, 30..130);
        assert_eq!(values(&store), numbers(0..130));
    }

    #[test]
    fn samples_from_before_a_namespace_was_created_are_left_out() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut store = Store::open(dir.path().to_owned()).expect("opens");
        let mut journal = Journal::new(dir.path().to_owned());
        for minute in 0..90 {
            // `old` ends before the namespace is re-created in minute 30; `both` has the same labels before and after.
            let pods: &[&str] = if minute < 20 { &["both", "old"] } else { &["both"] };
            let labels =
                |name: &'static str, pod: &'static str| vec![("__name__", name), ("namespace", "a"), ("pod", pod)];
            let owned = |pod| labels("state", pod).into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
            let samples = pods.iter().map(|pod| (owned(*pod).collect(), 1.0)).collect();
            journal.append(minute * 60_000, false, &[SubjectUpdate { subject: "x".into(), samples }]).expect("writes");
            let samples: Vec<Sample<'_>> = pods.iter().map(|pod| (labels("usage", pod), 1.0)).collect();
            store.append(minute * 60_000, &samples).expect("writes");
        }
        for (only_labels, samples) in [(false, 2 * 60), (true, 0)] {
            let created = [("a".to_owned(), 30 * 60_000)].into();
            let query =
                SampleQuery { any_of: vec![Vec::new()], to: 2 * HOUR, only_labels, created, ..SampleQuery::default() };
            let selector = SeriesSelector::new(&query).expect("a valid query");
            let blocks = store.find(&selector).into_iter().filter_map(|part| part.read(&selector));
            let runs: Vec<_> = blocks.flat_map(|block| block.runs).collect();
            assert_eq!(runs.iter().map(|run| run.labels[2].1.as_str()).collect::<Vec<_>>(), ["both"; 4]);
            assert_eq!(runs.iter().map(|run| run.values.len()).sum::<usize>(), samples);
        }
    }
}
