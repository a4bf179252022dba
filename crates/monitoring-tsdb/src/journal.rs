//! A journal for series that stay constant until they are updated, such as object state metrics. [`Journal`] writes it
//! and [`Fold`] reads it. These functions block.
//!
//! `<hour>.journal` holds the changes and their times, and uses the ticks of the hour's other samples. A tick without
//! changes therefore costs nothing, and the journal affects neither memory nor queries of other hours. Each file starts
//! with a full snapshot, so files can be deleted independently.
//!
//! Each frame has the length and CRC-32C of the rest (4 bytes each, little-endian), an 8-byte time, a reset byte (1
//! ends all earlier series), and the compressed subjects with all their current samples. A label is omitted if the
//! previous sample has the same one at that position.

use std::collections::HashMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use crate::block::{packed, unpacked};
use crate::encoding::{read_varint, write_varint};
use crate::store::{FILE_BYTES_MAX, HOUR};
use crate::{Labels, Run, SeriesSelector};

/// The file extension.
pub(crate) const JOURNAL: &str = "journal";

/// Size of a frame's header: length, checksum, time and reset flag.
const HEAD_BYTES: usize = 17;

/// Size of the prefix that the checksum does not cover.
const SUM_END: usize = 8;

/// Maximum number of values per read. It exceeds every query limit, so an oversized query gets an error rather than
/// truncated data.
const VALUES_MAX: usize = 16 << 20;

/// The current samples of one subject. No samples means that the subject was deleted.
#[derive(Clone, Debug, PartialEq)]
pub struct SubjectUpdate {
    /// The subject's key. A later update with the same key replaces this one.
    pub subject: String,
    /// All of the subject's samples.
    pub samples: Vec<(Labels, f64)>,
}

/// Appends updates to the journal file of the current hour.
#[derive(Debug)]
pub struct Journal {
    dir: PathBuf,
    /// The hour and file being written.
    file: Option<(i64, File)>,
}

impl Journal {
    /// Creates a journal in the directory of a [`crate::Store`]. No file is opened yet.
    #[must_use]
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, file: None }
    }

    /// Returns whether a write at `at` starts a new file, and must therefore be a full snapshot.
    #[must_use]
    pub fn needs_snapshot(&self, at: i64) -> bool {
        self.file.as_ref().is_none_or(|(hour, _)| *hour != at.div_euclid(HOUR))
    }

    /// Appends the changes up to `at`. Call this before the store gets that tick's other samples. `reset` ends all
    /// earlier series.
    ///
    /// # Errors
    /// An I/O error. The next write must then be a full snapshot.
    pub fn append(&mut self, at: i64, reset: bool, updates: &[SubjectUpdate]) -> io::Result<()> {
        let hour = at.div_euclid(HOUR);
        // The file is taken out and put back only on success, so that `needs_snapshot` is true after an error.
        let mut file = match self.file.take().filter(|(open, _)| *open == hour) {
            Some((_, file)) => file,
            None => open(&self.dir.join(format!("{hour}.{JOURNAL}")))?,
        };

        let length = file.metadata()?.len();
        let written = file.write_all(&frame(at, reset, updates)).and_then(|()| file.sync_data());
        if written.is_err() {
            // A partial frame would hide the frames after it.
            file.set_len(length)?;
        }
        written?;

        self.file = Some((hour, file));
        Ok(())
    }
}

/// Opens a journal and truncates any partial frame left by a crash.
fn open(path: &Path) -> io::Result<File> {
    let mut file = OpenOptions::new().create(true).read(true).append(true).open(path)?;
    let mut bytes = Vec::new();
    (&mut file).take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;

    let mut rest = &bytes[..];
    while take_frame(&mut rest).is_some() {}
    file.set_len((bytes.len() - rest.len()) as u64)?;
    Ok(file)
}

/// Encodes updates as one frame, in the format that the module comment describes.
fn frame(at: i64, reset: bool, updates: &[SubjectUpdate]) -> Vec<u8> {
    let mut changes = Vec::new();
    let mut previous: &[(String, String)] = &[];

    for SubjectUpdate { subject, samples } in updates {
        write_text(subject, 0, &mut changes);
        write_varint(samples.len() as u64, &mut changes);
        for (labels, value) in samples {
            write_varint(labels.len() as u64, &mut changes);
            for (position, label) in labels.iter().enumerate() {
                if previous.get(position) == Some(label) {
                    write_varint(0, &mut changes);
                } else {
                    // The name's length is stored plus one, because 0 stands for a repeated label.
                    write_text(&label.0, 1, &mut changes);
                    write_text(&label.1, 0, &mut changes);
                }
            }
            changes.extend_from_slice(&value.to_bits().to_le_bytes());
            previous = labels;
        }
    }

    seal(at, reset, &changes)
}

/// Compresses encoded changes, and puts the frame's header in front of them.
fn seal(at: i64, reset: bool, changes: &[u8]) -> Vec<u8> {
    let mut body = at.to_le_bytes().to_vec();
    body.push(u8::from(reset));
    // Compressing into memory cannot fail.
    body.extend(packed(changes));

    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    [&length.to_le_bytes()[..], &crc32c::crc32c(&body).to_le_bytes(), &body].concat()
}

/// Writes a string prefixed with its length plus `length_bias`.
fn write_text(text: &str, length_bias: u64, out: &mut Vec<u8>) {
    write_varint(text.len() as u64 + length_bias, out);
    out.extend_from_slice(text.as_bytes());
}

/// Returns the next frame's time, reset flag and compressed payload, or `None` at the end or at a corrupt frame.
fn take_frame<'a>(bytes: &mut &'a [u8]) -> Option<(i64, bool, &'a [u8])> {
    let head = bytes.first_chunk::<HEAD_BYTES>()?;
    // The frame starts with four bytes for its length, then four for its checksum.
    let [length, checksum] = [0, 4].map(|at| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]));
    let (body, rest) = bytes[SUM_END..].split_at_checked(length as usize)?;
    if crc32c::crc32c(body) != checksum {
        return None;
    }

    let (at, body) = body.split_first_chunk::<8>()?;
    let (reset, changes) = body.split_first()?;
    *bytes = rest;
    Some((i64::from_le_bytes(*at), *reset == 1, changes))
}

/// For fuzzing: parses these bytes as the payload of a valid frame.
pub(crate) fn read_changes(changes: &[u8], ticks: &[i64], selector: &SeriesSelector) -> Vec<Run> {
    runs(&seal(ticks.first().copied().unwrap_or_default(), true, changes), ticks, selector)
}

/// For fuzzing: returns the uncompressed payload for these updates.
pub(crate) fn changes(updates: &[SubjectUpdate]) -> Option<Vec<u8>> {
    unpacked(take_frame(&mut &frame(0, true, updates)[..])?.2)
}

/// Returns the matching series of a file, evaluated at `ticks`.
pub(crate) fn read(path: &Path, ticks: &[i64], selector: &SeriesSelector) -> Vec<Run> {
    let mut bytes = Vec::new();
    // A missing file means that there were no updates.
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    if read.is_err() || ticks.is_empty() {
        return Vec::new();
    }

    runs(&bytes, ticks, selector)
}

/// Like [`read`], for bytes in memory. Stops at the first corrupt frame.
pub(crate) fn runs(mut bytes: &[u8], ticks: &[i64], selector: &SeriesSelector) -> Vec<Run> {
    let mut fold =
        Fold { ticks, selector, at: 0, count: 0, runs: Vec::new(), is_visible: Vec::new(), open: HashMap::new() };
    while let Some((at, reset, changes)) = take_frame(&mut bytes) {
        // A clock that jumped backwards does not undo earlier updates.
        fold.at = fold.at.max(ticks.partition_point(|tick| *tick < at));
        if reset {
            fold.end_all(fold.at);
        }
        if unpacked(changes).and_then(|changes| fold.apply(&changes)).is_none() {
            break;
        }
    }

    fold.end_all(ticks.len());
    let visible = fold.runs.into_iter().zip(fold.is_visible).filter(|(_, is_visible)| *is_visible);
    visible.map(|(run, _)| run).filter(|run| selector.query.only_labels || !run.values.is_empty()).collect()
}

/// Turns updates into runs.
struct Fold<'a> {
    ticks: &'a [i64],
    selector: &'a SeriesSelector,
    /// The first tick to which the current frame applies.
    at: usize,
    /// The number of values produced so far.
    count: usize,
    runs: Vec<Run>,
    /// For each run, whether it covers a tick that may be returned.
    is_visible: Vec<bool>,
    /// For each subject, its open runs and their current values.
    open: HashMap<String, Vec<(usize, f64)>>,
}

impl Fold<'_> {
    /// Applies the decompressed changes of one frame. Returns `None` if they are corrupt.
    fn apply(&mut self, mut bytes: &[u8]) -> Option<()> {
        let bytes = &mut bytes;
        let mut labels: Vec<(&str, &str)> = Vec::new();
        while !bytes.is_empty() {
            let subject = text(bytes, 0)?;
            let previous_runs = self.open.remove(subject).unwrap_or_default();
            let mut current = Vec::new();
            for _ in 0..count(bytes)? {
                read_labels(bytes, &mut labels)?;
                let (value, rest) = bytes.split_first_chunk::<8>()?;
                *bytes = rest;
                if self.selector.matches_by(|name| labels.iter().find(|(known, _)| *known == name).map(|label| label.1))
                {
                    current.push((self.run_for(&previous_runs, &labels), f64::from_bits(u64::from_le_bytes(*value))));
                }
            }

            // The subject's previous values were valid up to this frame.
            previous_runs.iter().for_each(|(run, value)| self.fill(*run, *value, self.at));
            if !current.is_empty() {
                self.open.insert(subject.to_owned(), current);
            }
        }

        Some(())
    }

    /// Returns the open run with these labels, or starts a new one.
    fn run_for(&mut self, previous_runs: &[(usize, f64)], labels: &[(&str, &str)]) -> usize {
        let is_same = |run: &Run| {
            run.labels.len() == labels.len()
                && run.labels.iter().zip(labels).all(|(known, label)| (known.0.as_str(), known.1.as_str()) == *label)
        };

        let known = previous_runs.iter().map(|(run, _)| *run).find(|run| is_same(&self.runs[*run]));
        known.unwrap_or_else(|| {
            let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            let earliest = self.selector.earliest(&labels);
            let first = self.at.max(self.ticks.partition_point(|tick| *tick < earliest));
            self.runs.push(Run { labels, first, values: Vec::new() });
            self.is_visible.push(false);
            self.runs.len() - 1
        })
    }

    /// Extends a run with `value` up to tick `end`.
    fn fill(&mut self, run: usize, value: f64, end: usize) {
        self.is_visible[run] |= end.min(self.ticks.len()) > self.runs[run].first;
        let run = &mut self.runs[run];
        let added = end.min(self.ticks.len()).saturating_sub(run.first + run.values.len());
        if !self.selector.query.only_labels && self.count <= VALUES_MAX {
            self.count += added;
            run.values.extend(std::iter::repeat_n(value, added));
        }
    }

    /// Extends every open run up to tick `end`, and closes it.
    fn end_all(&mut self, end: usize) {
        for (run, value) in std::mem::take(&mut self.open).into_values().flatten() {
            self.fill(run, value, end);
        }
    }
}

fn count(bytes: &mut &[u8]) -> Option<usize> {
    usize::try_from(read_varint(bytes)?).ok()
}

/// Reads a string written by [`write_text`].
fn text<'a>(bytes: &mut &'a [u8], length_bias: usize) -> Option<&'a str> {
    let length = count(bytes)?.checked_sub(length_bias)?;
    let (text, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    std::str::from_utf8(text).ok()
}

/// Reads a sample's labels as a delta from the previous sample's, which `labels` holds. Returns `None` if the data is
/// corrupt.
fn read_labels<'a>(bytes: &mut &'a [u8], labels: &mut Vec<(&'a str, &'a str)>) -> Option<()> {
    let count = count(bytes)?;
    labels.truncate(count);

    for position in 0..count {
        // A zero byte repeats the previous sample's label at this position, which must exist.
        if bytes.first() == Some(&0) {
            *bytes = &bytes[1..];
            labels.get(position)?;
            continue;
        }

        let label = (text(bytes, 1)?, text(bytes, 0)?);
        match labels.get_mut(position) {
            Some(known) => *known = label,
            None => labels.push(label),
        }
    }

    Some(())
}

#[cfg(test)]
mod tests;
