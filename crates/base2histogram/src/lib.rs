//! A [`Histogram`] with logarithmic buckets, which openraft uses for its metrics.
//!
//! This replaces the crate of the same name, which precomputes tables for sixteen scales when the first histogram is
//! created. That costs 27 MiB on every node, although openraft uses one scale of 4 KiB. This version has only that
//! scale, with four buckets per power of two, and needs no table. It omits what openraft does not use: time slots,
//! other scales, interpolation (a percentile is the lower bound of its bucket) and bar charts.

use std::fmt;
use std::marker::PhantomData;

/// The number of bits that select a bucket: the highest set bit and the two after it.
const WIDTH: u32 = 3;

/// Buckets per power of two.
const GROUP: u32 = 1 << (WIDTH - 1);

/// Enough buckets for every `u64`.
const BUCKETS: usize = (GROUP * (u64::BITS - WIDTH + 2)) as usize;

/// Counts values by size. It allocates 2 KiB when the first value is recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: Vec<u64>,
    total: u64,
    marker: PhantomData<T>,
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self { counts: Vec::new(), total: 0, marker: PhantomData }
    }
}

impl<T> Histogram<T> {
    /// Creates an empty histogram.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records a value.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Records a value `count` times.
    pub fn record_n(&mut self, value: u64, count: u64) {
        if self.counts.is_empty() {
            self.counts = vec![0; BUCKETS];
        }
        self.counts[bucket(value)] += count;
        self.total += count;
    }

    /// Returns the number of recorded values.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the `p` quantile (0 to 1), rounded down to the start of its bucket. Returns 0 if the histogram is empty.
    pub fn percentile(&self, p: f64) -> u64 {
        let rank = ((self.total as f64 * p).ceil() as u64).max(1);
        let mut seen = 0;
        let found = self.counts.iter().position(|count| {
            seen += count;
            seen >= rank
        });
        found.map_or(0, smallest)
    }

    /// Returns the commonly reported percentiles.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: self.total,
            p0_1: self.percentile(0.001),
            p1: self.percentile(0.01),
            p5: self.percentile(0.05),
            p10: self.percentile(0.1),
            p50: self.percentile(0.5),
            p90: self.percentile(0.9),
            p99: self.percentile(0.99),
            p99_9: self.percentile(0.999),
        }
    }
}

/// Returns a value's bucket. Each value below [`GROUP`] has its own.
fn bucket(value: u64) -> usize {
    let shift = (u64::BITS - value.leading_zeros()).saturating_sub(WIDTH);
    let step = u64::from(GROUP * shift);
    (step + (value >> shift)) as usize
}

/// Returns a bucket's lower bound.
fn smallest(bucket: usize) -> u64 {
    let (bucket, group) = (bucket as u64, u64::from(GROUP));
    let shift = (bucket / group).saturating_sub(1);
    (bucket - group * shift) << shift
}

/// Percentiles of a [`Histogram`], in the unit of its values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PercentileStats {
    /// The number of recorded values.
    pub samples: u64,
    /// The 0.1st percentile.
    pub p0_1: u64,
    /// The 1st percentile.
    pub p1: u64,
    /// The 5th percentile.
    pub p5: u64,
    /// The 10th percentile.
    pub p10: u64,
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { samples, p50, p90, p99, p99_9, .. } = self;
        write!(f, "samples={samples} p50={p50} p90={p90} p99={p99} p99.9={p99_9}")
    }
}

/// Named histograms, displayed one per line.
#[derive(Clone, Debug, Default)]
pub struct AsciiChart<T = ()>(Vec<(String, Histogram<T>)>);

impl<T> AsciiChart<T> {
    /// Creates an empty chart.
    pub fn new() -> Self {
        Self(Vec::new())
    }

    /// Adds a histogram.
    #[must_use]
    pub fn add(mut self, name: &str, histogram: Histogram<T>) -> Self {
        self.0.push((name.into(), histogram));
        self
    }

    /// Returns the form for logs.
    pub fn compact(&self) -> impl fmt::Display + '_ {
        self
    }

    /// Returns the detailed form, which is the same as the compact one.
    pub fn detailed(&self) -> impl fmt::Display + '_ {
        self
    }
}

impl<T> fmt::Display for AsciiChart<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, histogram)| writeln!(f, "{name}: {}", histogram.percentile_stats()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_falls_within_its_bucket() {
        let edges = (0..u64::BITS).map(|bit| 1u64 << bit).flat_map(|edge| [edge - 1, edge, edge + edge / 2]);
        for value in edges.chain([5, 42, 1000, u64::MAX]) {
            let (own, start) = (bucket(value), smallest(bucket(value)));
            assert!(own < BUCKETS && start <= value, "{value} in {own} from {start}");
            assert!(own + 1 == BUCKETS || value < smallest(own + 1), "{value} in {own}");
        }
    }

    #[test]
    fn percentiles_are_accurate_to_bucket_width() {
        let mut histogram = Histogram::<()>::new();
        assert_eq!(histogram.percentile_stats(), PercentileStats::default());
        (1..=1000).for_each(|value| histogram.record(value));
        let stats = histogram.percentile_stats();
        assert_eq!(stats.samples, 1000);
        for (estimate, true_value) in [(stats.p1, 10), (stats.p50, 500), (stats.p99, 990), (stats.p99_9, 999)] {
            assert!(estimate <= true_value && estimate * 5 >= true_value * 4, "{estimate} for {true_value}");
        }
        let chart = AsciiChart::new().add("batch", histogram).compact().to_string();
        assert!(chart.starts_with("batch: samples=1000 p50=448"), "{chart}");
    }
}
