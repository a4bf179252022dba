//! A block of samples over a time range, as stored in files and sent between nodes.
//!
//! All series of a node are sampled at the same ticks, so each stores only its values. The format is `MESHFIG1`, then
//! the length and CRC-32C of two parts (4 bytes each, little-endian), then the two compressed parts: the index and the
//! values. A reader decompresses the values only if the index has a matching series.

use std::collections::HashMap;
use std::io::Read;

use crate::SeriesSelector;
use crate::encoding::{read_values, read_varint, unzigzag, write_values, write_varint, zigzag};

/// Label names and values, sorted by name. `__name__` is the metric name.
pub type Labels = Vec<(String, String)>;

/// A sample: its [`Labels`] and its value.
pub type Sample<'a> = (Vec<(&'a str, &'a str)>, f64);

const MAGIC: &[u8; 8] = b"MESHFIG1";

/// Size of the header.
pub(crate) const HEAD_BYTES: usize = 24;

/// The zstd compression level.
const LEVEL: i32 = 3;

/// Maximum decompressed size of a part. An hour of a thousand pods takes a tenth of this.
const PART_BYTES_MAX: u64 = 128 << 20;

/// Maximum number of values in a block: an hour of ticks for more series than a node has.
const VALUES_MAX: usize = 64 << 20;

/// The shortest time before the next tick, in milliseconds, that counts as a gap.
const GAP_MIN: i64 = 60_000;

/// The data is not a valid block, or is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the metric data is corrupt")]
pub struct CorruptBlockError;

/// A contiguous run of one series.
#[derive(Clone, Debug, PartialEq)]
pub struct Run {
    /// The series' labels.
    pub labels: Labels,
    /// The index of the tick of the first value.
    pub first: usize,
    /// One value per tick from `first` on.
    pub values: Vec<f64>,
}

impl Run {
    /// Returns the index of the tick after the last value.
    pub(crate) fn end(&self) -> usize {
        self.first + self.values.len()
    }
}

/// The samples of many series over a shared list of ticks.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Block {
    /// The sample times in Unix milliseconds, ascending.
    pub ticks: Vec<i64>,
    /// The runs of all series.
    pub runs: Vec<Run>,
}

impl Block {
    /// Appends the samples of a later tick, and returns the run index of each. `order` is the previous call's result.
    /// While the series stay the same, no lookup is needed.
    pub fn push(&mut self, at: i64, samples: &[Sample<'_>], order: &[usize]) -> Vec<usize> {
        let end = self.ticks.len();
        self.ticks.push(at);

        let slots = self.match_runs(samples.iter().map(|(labels, _)| &labels[..]), order, end);
        let add = |((labels, value), slot): (&Sample<'_>, Option<usize>)| {
            // A duplicate series gets its own run.
            let slot = slot.filter(|run| self.runs[*run].end() == end).unwrap_or_else(|| {
                self.runs.push(Run { labels: owned(labels), first: end, values: Vec::new() });
                self.runs.len() - 1
            });
            self.runs[slot].values.push(*value);
            slot
        };
        samples.iter().zip(slots).map(add).collect()
    }

    /// Appends a later block, skipping ticks that are not later.
    pub fn extend(&mut self, later: Self) {
        let last = self.ticks.last().copied().unwrap_or(i64::MIN);
        let skipped = later.ticks.partition_point(|at| *at <= last);
        let first_new_tick = self.ticks.len();
        self.ticks.extend_from_slice(&later.ticks[skipped..]);

        let slots = self.match_runs(later.runs.iter().map(|run| &run.labels[..]), &[], first_new_tick);
        for (mut run, slot) in later.runs.into_iter().zip(slots) {
            // Drop the values of the skipped ticks, and convert `first` to an index into this block's ticks.
            let surplus = skipped.saturating_sub(run.first).min(run.values.len());
            run.values.drain(..surplus);
            run.first = (run.first + surplus).saturating_sub(skipped) + first_new_tick;
            // A run continues an existing one only if no tick lies between them.
            match slot.filter(|_| run.first == first_new_tick) {
                Some(at) => self.runs[at].values.extend(run.values),
                None if run.values.is_empty() => {}
                None => self.runs.push(run),
            }
        }
    }

    /// Returns whether no tick lies at `at` or shortly after it.
    pub(crate) fn has_gap_at(&self, at: i64) -> bool {
        !self.ticks.iter().any(|tick| (at..at + GAP_MIN).contains(tick))
    }

    /// Removes the ticks after `at`, and returns them.
    pub(crate) fn split_after(&mut self, at: i64) -> Self {
        let index = self.ticks.partition_point(|tick| *tick <= at);
        let mut tail = Self { ticks: self.ticks.split_off(index), runs: Vec::new() };

        for run in self.runs.iter_mut().filter(|run| run.end() > index) {
            let values = run.values.split_off(index.saturating_sub(run.first));
            tail.runs.push(Run { labels: run.labels.clone(), first: run.first.saturating_sub(index), values });
        }
        self.runs.retain(|run| !run.values.is_empty());

        tail
    }

    /// Returns, for each label set in `later`, the index of the run that it continues, or `None` for a new series.
    ///
    /// The candidates are the runs in `order` or, if that is empty, the runs that end at tick `end`. Series usually
    /// arrive in the order of the candidates, so a hash map is built only after the first mismatch.
    fn match_runs<'a, T: AsRef<str> + 'a>(
        &self,
        later: impl Iterator<Item = &'a [(T, T)]>,
        order: &[usize],
        end: usize,
    ) -> Vec<Option<usize>> {
        let ending_runs = || (0..self.runs.len()).filter(|at| self.runs[*at].end() == end).collect();
        let open: Vec<usize> = if order.is_empty() { ending_runs() } else { order.to_vec() };

        let mut next = 0;
        let mut by_labels = None;
        let slot = |labels: &[(T, T)]| {
            let is_next = open.get(next).is_some_and(|at| borrowed(&self.runs[*at].labels).eq(borrowed(labels)));
            let position = if is_next {
                Some(next)
            } else {
                let entry = |(slot, at): (usize, &usize)| (&self.runs[*at].labels, slot);
                let positions: &HashMap<_, _> =
                    by_labels.get_or_insert_with(|| open.iter().enumerate().map(entry).collect());
                positions.get(&owned(labels)).copied()
            };

            next = position.map_or(next, |matched| matched + 1);
            position.map(|matched| open[matched])
        };
        later.map(slot).collect()
    }

    /// Returns the part of the block that matches a query.
    #[must_use]
    pub fn select(&self, selector: &SeriesSelector) -> Self {
        let ticks: Vec<usize> = (0..self.ticks.len()).filter(|at| selector.matches_time(self.ticks[*at])).collect();
        let mut selected = Self { ticks: ticks.iter().map(|at| self.ticks[*at]).collect(), runs: Vec::new() };

        for run in self.runs.iter().filter(|run| selector.matches(&run.labels)) {
            let end = run.end();
            let earliest = selector.earliest(&run.labels);
            if self.ticks[..end].last().is_some_and(|last| *last < earliest) {
                continue;
            }

            let first = ticks.partition_point(|at| *at < run.first || self.ticks[*at] < earliest);
            let values: Vec<f64> =
                ticks[first..].iter().take_while(|at| **at < end).map(|at| run.values[at - run.first]).collect();
            let values = if selector.query.only_labels { Vec::new() } else { values };
            if selector.query.only_labels || !values.is_empty() {
                selected.runs.push(Run { labels: run.labels.clone(), first, values });
            }
        }

        selected
    }

    /// Encodes the block.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(&self.ticks, self.runs.iter().map(|run| (&run.labels[..], run.first, &run.values[..])))
    }

    /// Decodes the block at the start of `bytes`, optionally only the matching series. Also returns its encoded length.
    ///
    /// # Errors
    /// Fails if there is no valid block.
    pub fn decode(bytes: &[u8], selector: Option<&SeriesSelector>) -> Result<(Self, usize), CorruptBlockError> {
        let ([packed_index, packed_values], length) = parts(bytes).ok_or(CorruptBlockError)?;
        let index = unpacked(packed_index).ok_or(CorruptBlockError)?;
        let (block, spans) = read_index(&index, selector).ok_or(CorruptBlockError)?;

        let mut decoded = Self { runs: Vec::with_capacity(block.runs.len()), ..block };
        if block.runs.is_empty() {
            return Ok((selector.map_or_else(|| decoded.clone(), |selector| decoded.select(selector)), length));
        }

        let data = unpacked(packed_values).ok_or(CorruptBlockError)?;
        for (run, (start, value_bytes, count)) in block.runs.into_iter().zip(spans) {
            let values = data.get(start..start + value_bytes).and_then(|bytes| read_values(bytes, count));
            decoded.runs.push(Run { values: values.ok_or(CorruptBlockError)?, ..run });
        }

        Ok((selector.map_or_else(|| decoded.clone(), |selector| decoded.select(selector)), length))
    }
}

fn borrowed<T: AsRef<str>>(labels: &[(T, T)]) -> impl Iterator<Item = (&str, &str)> {
    labels.iter().map(|(name, value)| (name.as_ref(), value.as_ref()))
}

fn owned<T: AsRef<str>>(labels: &[(T, T)]) -> Labels {
    borrowed(labels).map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Encodes a block with a single tick.
pub(crate) fn encode_tick(at: i64, samples: &[Sample<'_>]) -> Vec<u8> {
    encode(&[at], samples.iter().map(|(labels, value)| (&labels[..], 0, std::slice::from_ref(value))))
}

/// Encodes a block. Each run is given as its labels, its first tick and its values.
fn encode<'a, T: AsRef<str> + 'a>(
    ticks: &[i64],
    runs: impl ExactSizeIterator<Item = (&'a [(T, T)], usize, &'a [f64])>,
) -> Vec<u8> {
    let mut index = Vec::new();
    let mut data = Vec::new();
    write_varint(ticks.len() as u64, &mut index);
    let mut previous_tick = 0;
    for at in ticks {
        write_varint(zigzag(at - std::mem::replace(&mut previous_tick, *at)), &mut index);
    }

    write_varint(runs.len() as u64, &mut index);
    for (labels, first, values) in runs {
        write_varint(labels.len() as u64, &mut index);
        for text in borrowed(labels).flat_map(<[&str; 2]>::from) {
            write_varint(text.len() as u64, &mut index);
            index.extend_from_slice(text.as_bytes());
        }

        let start = data.len();
        write_values(values, &mut data);
        [first, values.len(), data.len() - start].iter().for_each(|number| write_varint(*number as u64, &mut index));
    }

    with_header([&index, &data].map(|part| packed(part)))
}

/// Joins the compressed index and values behind the header that the module comment describes.
fn with_header(parts: [Vec<u8>; 2]) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    for part in &parts {
        bytes.extend_from_slice(&u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes());
        bytes.extend_from_slice(&crc32c::crc32c(part).to_le_bytes());
    }
    bytes.extend(parts.into_iter().flatten());
    bytes
}

/// Compresses in one call, because for a stream of unknown length zstd allocates and clears megabytes. Compressing into
/// memory cannot fail.
pub(crate) fn packed(part: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(part, LEVEL).unwrap_or_default()
}

/// Returns the two checksummed parts and the length of the block, or `None` if it is truncated or corrupt.
fn parts(bytes: &[u8]) -> Option<([&[u8]; 2], usize)> {
    let (head, mut rest) = bytes.split_at_checked(HEAD_BYTES)?;
    let (magic, sizes) = head.split_at(MAGIC.len());

    let mut parts: [&[u8]; 2] = [&[], &[]];
    // Each part has eight bytes in the header: four for its length, then four for its checksum.
    for (part, size) in parts.iter_mut().zip(sizes.as_chunks::<8>().0) {
        let [length, checksum] =
            [0, 4].map(|at| u32::from_le_bytes([size[at], size[at + 1], size[at + 2], size[at + 3]]));
        (*part, rest) = rest.split_at_checked(length as usize)?;
        if crc32c::crc32c(part) != checksum {
            return None;
        }
    }

    (magic == MAGIC).then_some((parts, bytes.len() - rest.len()))
}

/// Decompresses up to [`PART_BYTES_MAX`] bytes. Returns `None` if the data is corrupt.
pub(crate) fn unpacked(part: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    zstd::Decoder::new(part).ok()?.take(PART_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

/// The offset, byte length and count of a run's values.
type ValueSpan = (usize, usize, usize);

/// Parses a decompressed index. Returns the block with its ticks and its matching runs, still without values, and where
/// the values of each run are. Returns `None` if the index is corrupt.
fn read_index(mut bytes: &[u8], selector: Option<&SeriesSelector>) -> Option<(Block, Vec<ValueSpan>)> {
    let bytes = &mut bytes;
    let read_count = |bytes: &mut &[u8]| usize::try_from(read_varint(bytes)?).ok();
    let mut block = Block::default();
    let mut spans = Vec::new();
    let mut at = 0_i64;
    let mut total_values = 0_usize;

    for _ in 0..read_count(bytes)? {
        let step = unzigzag(read_varint(bytes)?);
        // Ticks must ascend, because readers search them by bisection.
        at = at.checked_add(step).filter(|_| block.ticks.is_empty() || step > 0)?;
        block.ticks.push(at);
    }

    let mut start = 0_usize;
    for _ in 0..read_count(bytes)? {
        let mut labels = Labels::new();
        for _ in 0..read_count(bytes)? {
            let mut text = || {
                let length = read_count(bytes)?;
                let (text, rest) = bytes.split_at_checked(length)?;
                *bytes = rest;
                String::from_utf8(text.to_vec()).ok()
            };
            labels.push((text()?, text()?));
        }
        let first = read_count(bytes)?;
        let value_count = read_count(bytes)?;
        let length = read_count(bytes)?;

        // Check both bounds before allocating.
        let end = first.checked_add(value_count)?;
        total_values = total_values
            .checked_add(value_count)
            .filter(|total_values| end <= block.ticks.len() && *total_values <= VALUES_MAX)?;
        let next = start.checked_add(length)?;

        if selector.is_none_or(|selector| selector.matches(&labels)) {
            block.runs.push(Run { labels, first, values: Vec::new() });
            spans.push((start, length, value_count));
        }
        start = next;
    }

    Some((block, spans))
}

#[cfg(test)]
mod tests {
    use api::matcher::{Matcher, Operator};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::subsequence;

    use super::*;
    use crate::SampleQuery;

    fn labels(name: &str) -> Labels {
        vec![("__name__".into(), name.into())]
    }

    /// `a` has a sample at every tick, and `b` at all but one.
    fn sample() -> Block {
        let mut block = Block::default();
        for at in 1..=4 {
            let mut samples = vec![(vec![("__name__", "a")], at as f64)];
            if at != 2 {
                samples.push((vec![("__name__", "b")], 7.0));
            }
            block.push(at * 1000, &samples, &[]);
        }
        block
    }

    #[test]
    fn gap_starts_a_new_run() {
        let run = |name: &str, first, values: &[f64]| Run { labels: labels(name), first, values: values.to_vec() };
        let runs = vec![run("a", 0, &[1.0, 2.0, 3.0, 4.0]), run("b", 0, &[7.0]), run("b", 2, &[7.0, 7.0])];
        assert_eq!(sample(), Block { ticks: vec![1000, 2000, 3000, 4000], runs });
        let mut twice = sample();
        twice.extend(sample());
        assert_eq!(twice, sample(), "ticks that are not later are skipped");
        let mut joined = Block::default();
        joined.extend(sample());
        assert_eq!(joined, sample());
    }

    #[test]
    fn decodes_only_matching_series() {
        let bytes = [sample().encode(), b"more".to_vec()].concat();
        assert_eq!(Block::decode(&bytes, None), Ok((sample(), bytes.len() - 4)));
        let matcher = Matcher { label: "__name__".into(), operator: Operator::Is, value: "b".into() };
        let query = SampleQuery { any_of: vec![vec![matcher]], from: 2000, to: 3000, ..SampleQuery::default() };
        let (chosen, _) =
            Block::decode(&bytes, Some(&SeriesSelector::new(&query).expect("a valid query"))).expect("a block");
        assert_eq!(chosen.ticks, [2000, 3000]);
        assert_eq!(chosen.runs, [Run { labels: labels("b"), first: 1, values: vec![7.0] }]);
    }

    #[test]
    fn decodes_stored_sample() {
        const SAMPLE: &str = include_str!("../tests/block.hex");
        let bytes: Vec<u8> = SAMPLE
            .trim()
            .as_bytes()
            .chunks(2)
            .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).expect("text"), 16).expect("hex"))
            .collect();
        assert_eq!(Block::decode(&bytes, None), Ok((sample(), bytes.len())));
    }

    proptest! {
        #[test]
        fn memory_state_equals_state_after_restart(moments in vec(subsequence(vec!["a", "b", "c", "d"], 0..=4).prop_shuffle(), 0..9)) {
            let mut held = Block::default();
            let mut read = Block::default();
            let mut order = Vec::new();
            for (at, names) in (1..).zip(moments) {
                let samples: Vec<Sample<'_>> = names.iter().map(|name| (vec![("__name__", *name)], at as f64)).collect();
                order = held.push(at, &samples, &order);
                read.extend(Block::decode(&encode_tick(at, &samples), None).expect("a block").0);
            }
            prop_assert_eq!(held, read);
        }

        #[test]
        fn detects_corruption(at in 0..100_usize, bit in 0..8_u8) {
            let mut bytes = sample().encode();
            let at = at % bytes.len();
            bytes[at] ^= 1 << bit;
            prop_assert!(Block::decode(&bytes, None).is_err());
        }

        #[test]
        fn arbitrary_index_never_panics(bytes: Vec<u8>) {
            let _ = read_index(&bytes, None);
        }
    }
}
