//! The samples of the current hour, in memory.
//!
//! Series that have ended are kept compressed. Their labels would otherwise take several kilobytes for every pod that
//! ran during the hour.

use crate::block::Run;
use crate::{Block, Sample, SeriesSelector};

/// How many runs must have ended before they are compressed together.
const BATCH_RUNS: usize = 512;

/// A block that still receives ticks.
#[derive(Debug)]
pub(crate) struct OpenBlock {
    /// All ticks, and the runs that are not in `ended`.
    recent: Block,
    /// The run index of each sample of the last tick.
    order: Vec<usize>,
    /// Encoded blocks, oldest first. The ticks of each are a prefix of those of `recent`, so indexes apply to both.
    ended: Vec<Box<[u8]>>,
}

impl OpenBlock {
    /// Continues a block.
    pub(crate) fn new(block: Block) -> Self {
        Self { recent: block, order: Vec::new(), ended: Vec::new() }
    }

    /// Returns whether no tick lies at `at` or shortly after it.
    pub(crate) fn has_gap_at(&self, at: i64) -> bool {
        self.recent.has_gap_at(at)
    }

    /// Adds the samples of a tick.
    pub(crate) fn insert(&mut self, at: i64, samples: &[Sample<'_>]) {
        if self.recent.ticks.last().is_some_and(|last| *last >= at) {
            // A clock that was ahead has left later ticks, whose indexes now change.
            let mut block = self.read(None);
            let later = block.split_after(at);
            block.push(at, samples, &[]);
            block.extend(later);

            *self = Self::new(block);
            return;
        }

        self.order = self.recent.push(at, samples, &self.order);
        if self.recent.runs.len() >= samples.len() + BATCH_RUNS {
            self.compress_ended();
        }
    }

    /// Returns the samples that match a query.
    pub(crate) fn select(&self, selector: &SeriesSelector) -> Block {
        self.read(Some(selector))
    }

    /// Encodes all samples as one block.
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.read(None).encode()
    }

    /// Moves the runs that have no value at the last tick from `recent` to `ended`.
    fn compress_ended(&mut self) {
        let ticks = self.recent.ticks.clone();
        let runs: Vec<Run> = self.recent.runs.extract_if(.., |run| run.end() < ticks.len()).collect();

        self.ended.push(Block { ticks, runs }.encode().into());
        self.order.clear();
    }

    /// Combines the ended and recent runs into one block, optionally only those that match.
    fn read(&self, selector: Option<&SeriesSelector>) -> Block {
        let recent = match selector {
            Some(selector) => self.recent.select(selector),
            None => self.recent.clone(),
        };

        // These bytes never left memory, so they decode.
        let ended = self.ended.iter().filter_map(|bytes| Block::decode(bytes, selector).ok());
        let runs = ended.flat_map(|(block, _)| block.runs).chain(recent.runs).collect();

        Block { ticks: recent.ticks, runs }
    }
}

#[cfg(test)]
mod tests {
    use api::matcher::{Matcher, Operator};

    use super::*;
    use crate::SampleQuery;

    const MINUTE: i64 = 60_000;

    /// Returns the names of the pods in a minute. Each runs for two minutes.
    fn pods(minute: i64) -> Vec<String> {
        (minute * 100..minute * 100 + 200).map(|number| format!("pod-{number}")).collect()
    }

    fn samples(pods: &[String], minute: i64) -> Vec<Sample<'_>> {
        pods.iter().map(|pod| (vec![("__name__", "up"), ("pod", pod.as_str())], minute as f64)).collect()
    }

    fn sorted(mut block: Block) -> Block {
        block.runs.sort_by(|left, right| left.labels.cmp(&right.labels));
        block
    }

    #[test]
    fn ended_series_are_compressed_and_still_found() {
        let mut open = OpenBlock::new(Block::default());
        let mut plain = Block::default();

        for minute in 1..30 {
            let pods = pods(minute);
            open.insert(minute * MINUTE, &samples(&pods, minute));
            plain.push(minute * MINUTE, &samples(&pods, minute), &[]);
            assert!(open.recent.runs.len() < pods.len() + BATCH_RUNS);
        }

        for minutes in [0..30, 3..4, 10..20, 28..29] {
            let matcher = Matcher { label: "__name__".into(), operator: Operator::Is, value: "up".into() };
            let query = SampleQuery {
                any_of: vec![vec![matcher]],
                from: minutes.start * MINUTE,
                to: minutes.end * MINUTE,
                ..SampleQuery::default()
            };
            let selector = SeriesSelector::new(&query).expect("a valid query");
            let expected = plain.select(&selector);

            assert!(!expected.runs.is_empty());
            assert_eq!(sorted(open.select(&selector)), sorted(expected), "{minutes:?}");
        }

        // An earlier tick shifts the indexes of the compressed runs too.
        open.insert(0, &[]);
        let mut expected = Block { ticks: vec![0], runs: Vec::new() };
        expected.extend(plain);

        let (decoded, _) = Block::decode(&open.encode(), None).expect("a valid block");
        assert_eq!(sorted(decoded), sorted(expected));
    }
}
