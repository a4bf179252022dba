//! Counts log lines on the node that has them, so that only the counts are sent between nodes.

use std::collections::BTreeMap;
use std::path::Path;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::files::sources;
use crate::pipeline::{Labels, Pipeline};
use crate::search::{Span, each_line};
use crate::{LogMatcher, LogQuery, LogQueryError, SearchResult, Source, level};

/// Maximum number of values in one result.
pub const NUMBERS_MAX: usize = 2_000_000;

/// The estimated fixed size of a series or a label, counted in values.
const OVERHEAD_NUMBERS: usize = 20;

/// A count query. Times are in Unix nanoseconds. Fields may be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CountQuery {
    /// Selects the lines. Its time range is ignored.
    pub lines: LogQuery,
    /// The time of the first step.
    pub start: i64,
    /// The interval between steps.
    pub step: i64,
    /// The number of steps.
    pub steps: usize,
    /// Each step counts the lines in this duration before it, including its own instant.
    pub range: i64,
    /// Count bytes instead of lines.
    pub bytes: bool,
    /// Also group by log level.
    pub levels: bool,
    /// Also group by these labels, as the pipeline sets them. Grouping by all would give most lines their own series.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub labels: Vec<String>,
}

/// The counts of one source.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SourceCounts {
    /// The source.
    pub source: Source,
    /// Whether the lines were written to stderr.
    pub is_error: bool,
    /// The log level, or empty if not grouped by level.
    pub level: String,
    /// Step indexes with their line or byte counts. Empty steps are omitted.
    pub values: Vec<(usize, u64)>,
    /// The values of [`CountQuery::labels`] that differ from the stream's. An empty value removes the label.
    #[serde(skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// The unwrapped values with their times in Unix milliseconds, in place of `values`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub samples: Vec<(i64, f64)>,
}

/// The result of a count query. A large one is sent in several parts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// The counts by source.
    pub series: Vec<SourceCounts>,
    /// The count timed out before reading everything.
    pub late: bool,
}

impl Counts {
    /// Appends the next part of the same result.
    pub fn extend(&mut self, part: Self) {
        self.series.extend(part.series);
        self.late |= part.late;
    }

    /// Splits the result into parts of at least about `numbers` values.
    #[must_use]
    pub fn parts(self, numbers: usize) -> Vec<Self> {
        let mut parts = Vec::new();
        let mut part = Self { late: self.late, ..Self::default() };
        let mut size = 0;
        for series in self.series {
            if size > numbers {
                parts.push(std::mem::take(&mut part));
                size = 0;
            }
            size += series.values.len() + 2 * series.samples.len() + OVERHEAD_NUMBERS;
            part.series.push(series);
        }

        parts.push(part);
        parts
    }
}

/// Accumulates counts. A line counts for every step whose range contains it, so only the first and last such step are
/// recorded.
#[derive(Debug)]
pub struct Tally<'a> {
    count: &'a CountQuery,
    series: BTreeMap<SeriesKey, Accumulated>,
    /// The number of samples, plus a share for the labels of each series.
    size: usize,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SeriesKey {
    /// The index of the source.
    source: usize,
    is_error: bool,
    level: &'static str,
    labels: Labels,
}

#[derive(Debug, Default)]
struct Accumulated {
    /// By step index, the difference from the count of the step before.
    changes: BTreeMap<usize, i64>,
    samples: Vec<(i64, f64)>,
}

/// Turns the differences between steps into the count of each step. Empty steps are omitted.
fn running_totals(changes: BTreeMap<usize, i64>, steps: usize) -> Vec<(usize, u64)> {
    let mut values = Vec::new();
    let mut total = 0_i64;
    let mut changes = changes.into_iter().peekable();
    while let Some((first, change)) = changes.next() {
        total += change;
        let end = changes.peek().map_or(steps, |(next, _)| *next);
        let count = u64::try_from(total).unwrap_or_default();
        if count > 0 {
            values.extend((first..end).map(|step| (step, count)));
        }
    }

    values
}

impl<'a> Tally<'a> {
    /// Creates an empty tally.
    #[must_use]
    pub fn new(count: &'a CountQuery) -> Self {
        Self { count, series: BTreeMap::new(), size: 0 }
    }

    /// Returns the time range of the lines that count for any step.
    #[must_use]
    pub fn span(count: &CountQuery) -> Option<(Timestamp, Timestamp)> {
        let last = i128::from(count.start) + i128::from(count.step) * count.steps.saturating_sub(1) as i128;
        let from = Timestamp::from_nanosecond(i128::from(count.start) - i128::from(count.range) + 1).ok()?;
        Some((from, Timestamp::from_nanosecond(last + 1).ok()?))
    }

    /// Counts a line if it passes the pipeline.
    fn add_through(
        &mut self,
        pipeline: Option<&Pipeline>,
        (index, source): (usize, &Source),
        is_error: bool,
        time: &[u8],
        text: &[u8],
    ) {
        let Some(pipeline) = pipeline else { return self.add((index, is_error, Labels::new()), time, text, None) };
        let Some(mut entry) = pipeline.run(source, is_error, text) else { return };
        // Parsed labels can give each line its own series. Stop growing here; `counts` returns the error.
        if self.check_size().is_err() {
            return;
        }

        // Keep only the requested labels that the pipeline changed. An empty value marks one that it removed.
        let stream = source.stream_labels(is_error);
        let changed = self
            .count
            .labels
            .iter()
            .map(|name| (name, entry.labels.remove(name)))
            .filter(|(name, value)| stream.get(*name) != value.as_ref());
        let labels = changed.map(|(name, value)| (name.clone(), value.unwrap_or_default())).collect();

        self.add((index, is_error, labels), time, entry.text.as_bytes(), entry.sample);
    }

    /// Records a line's unwrapped `sample`, or else counts the line for each step whose range contains it. Ignores a
    /// line whose time is invalid or outside all ranges.
    fn add(
        &mut self,
        (source, is_error, labels): (usize, bool, Labels),
        time: &[u8],
        text: &[u8],
        sample: Option<f64>,
    ) {
        let time = std::str::from_utf8(time).ok().and_then(|time| time.parse::<Timestamp>().ok());
        let Some(at) = time.and_then(|time| i64::try_from(time.as_nanosecond()).ok()) else { return };
        let CountQuery { start, step, range, steps, .. } = *self.count;

        // The first step at or after the line, and the first step whose range starts after it.
        let step_index =
            |at: i64| usize::try_from(at.saturating_sub(start).saturating_add(step - 1).div_euclid(step)).unwrap_or(0);
        let first = step_index(at);
        let end = step_index(at.saturating_add(range)).min(steps);
        if first >= end {
            return;
        }

        let level = if self.count.levels { level::of(text) } else { "" };
        let weight = if self.count.bytes { i64::try_from(text.len()).unwrap_or(i64::MAX) } else { 1 };
        let label_size: usize =
            labels.iter().map(|(name, value)| OVERHEAD_NUMBERS + (name.len() + value.len()) / size_of::<u64>()).sum();
        let key = SeriesKey { source, is_error, level, labels };
        let Accumulated { changes, samples } = self.series.entry(key).or_default();
        let is_new_series = changes.is_empty() && samples.is_empty();
        if is_new_series {
            self.size += label_size;
        }

        if let Some(sample) = sample {
            self.size += 1;
            return samples.push((at.div_euclid(1_000_000), sample));
        }

        *changes.entry(first).or_default() += weight;
        *changes.entry(end).or_default() -= weight;
    }

    fn check_size(&self) -> Result<(), LogQueryError> {
        let numbers = self.series.len().saturating_mul(self.count.steps).saturating_add(self.size);
        if numbers > NUMBERS_MAX { Err(LogQueryError::TooMuch) } else { Ok(()) }
    }

    /// Returns the counts. `sources` resolves the indexes passed to `add`.
    ///
    /// # Errors
    /// Fails if there could be more than [`NUMBERS_MAX`] values.
    pub fn counts(self, sources: &[Source], late: bool) -> Result<Counts, LogQueryError> {
        self.check_size()?;

        let steps = self.count.steps;
        let series = self.series.into_iter().map(|(key, accumulated)| SourceCounts {
            source: sources[key.source].clone(),
            is_error: key.is_error,
            level: key.level.to_owned(),
            values: running_totals(accumulated.changes, steps),
            labels: key.labels,
            samples: accumulated.samples,
        });
        Ok(Counts { series: series.collect(), late })
    }
}

/// Counts lines in `root`. Polls `is_late`, and returns a partial result once it is true.
///
/// # Errors
/// Fails if the query is invalid or there would be too many values.
pub fn count(root: &Path, node: &str, count: &CountQuery, is_late: impl Fn() -> bool) -> Result<Counts, LogQueryError> {
    let matcher = LogMatcher::new(&count.lines)?;
    let Some((since, until)) = Tally::span(count) else { return Ok(Counts::default()) };
    if count.step < 1 {
        return Ok(Counts::default());
    }

    let query = LogQuery { since: Some(since), until: Some(until), ..LogQuery::default() };
    let (from, to) = query.span();
    let found = sources(root, node, &matcher);
    let span = Span::of(&query);

    let mut tally = Tally::new(count);
    let mut late = false;
    for (index, (source, logs)) in found.iter().enumerate() {
        let span = span.of_source(source, &matcher);
        for log in logs.iter().filter(|log| log.overlaps(from, to)) {
            let add = |time: &[u8], is_error: bool, text: &[u8]| {
                tally.add_through(matcher.pipeline.as_ref(), (index, source), is_error, time, text)
            };
            late = late || is_late() || !each_line(&log.read().unwrap_or_default(), &span, &matcher, &is_late, add);
            tally.check_size()?;
        }
    }

    tally.counts(&found.into_iter().map(|(source, _)| source).collect::<Vec<_>>(), late)
}

/// Counts the lines of a search result.
///
/// # Errors
/// Fails if there would be too many values.
pub fn of(result: &SearchResult, count: &CountQuery) -> Result<Counts, LogQueryError> {
    let mut tally = Tally::new(count);
    let pipeline = Pipeline::of(&count.lines.filters, &mut api::matcher::Regexes::default())?;

    for crate::Line { time, source, is_error, text } in &result.lines {
        tally.add_through(
            pipeline.as_ref(),
            (*source, &result.sources[*source]),
            *is_error,
            time.as_bytes(),
            text.as_bytes(),
        );
    }

    tally.counts(&result.sources, result.late)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    /// Checks the counts at steps 10, 20 and 30 for lines at these seconds.
    fn check(range: i64, bytes: bool, seconds: &[i64], expect: &[(usize, u64)]) {
        let count = CountQuery {
            start: 10 * SECOND,
            step: 10 * SECOND,
            steps: 3,
            range: range * SECOND,
            bytes,
            ..CountQuery::default()
        };
        let mut tally = Tally::new(&count);
        for second in seconds {
            let time = Timestamp::from_second(*second).expect("a time").to_string();
            tally.add((0, false, Labels::new()), time.as_bytes(), b"abc", None);
        }
        let counts = tally.counts(&[Source::default()], false).expect("within the limit");
        assert_eq!(counts.series.first().map_or(&[][..], |one| &one.values), expect, "{range} {seconds:?}");
    }

    #[test]
    fn line_counts_for_each_step_in_range() {
        check(10, false, &[1, 10, 11, 35], &[(0, 2), (1, 1)]);
        check(10, false, &[0, 31], &[]);
        check(20, false, &[5, 25], &[(0, 1), (1, 1), (2, 1)]);
        check(5, true, &[16, 20, 21], &[(1, 6)]);
        check(100, false, &[1, 1], &[(0, 2), (1, 2), (2, 2)]);
    }

    #[test]
    fn groups_by_parsed_labels_and_returns_unwrapped_samples() {
        let line = |text: &str| crate::Line {
            time: "1970-01-01T00:00:01Z".into(),
            text: text.into(),
            ..crate::Line::default()
        };
        let lines = ["code=200 id=1 ms=5", "code=200 id=2 ms=7", "code=500 id=3"].map(line).into();
        let result = SearchResult { sources: vec![Source::default()], lines, ..SearchResult::default() };
        let counts = |query: &str| {
            let lines = LogQuery { filters: crate::logql::parse(query).unwrap().1, ..LogQuery::default() };
            let count = CountQuery {
                lines,
                start: SECOND,
                step: 1,
                steps: 1,
                range: SECOND,
                labels: vec!["code".into()],
                ..CountQuery::default()
            };
            let all = of(&result, &count).unwrap().series.into_iter();
            all.map(|one| format!("{} {:?} {:?}", one.labels["code"], one.values, one.samples)).collect::<Vec<_>>()
        };
        assert_eq!(counts("{} | logfmt"), ["200 [(0, 2)] []", "500 [(0, 1)] []"]);
        assert_eq!(counts("{} | logfmt | unwrap ms"), ["200 [] [(1000, 5.0), (1000, 7.0)]"]);
    }

    #[test]
    fn stored_sample_round_trips() {
        const SAMPLE: &str = r#"{"series":[{"source":{"node":"n","namespace":"d","pod":"p","uid":"u","container":"c","labels":{}},"isError":true,"level":"error","values":[[0,5]]}],"late":false}"#;
        let counts: Counts = serde_json::from_str(SAMPLE).expect("counts");
        assert_eq!(serde_json::to_string(&counts).expect("JSON"), SAMPLE);
        assert_eq!(counts.clone().parts(9), [counts]);
    }

    #[test]
    fn size_is_limited_before_allocating() {
        let line = |source| crate::Line { time: "1970-01-01T00:00:00Z".into(), source, ..crate::Line::default() };
        let result = SearchResult {
            sources: vec![Source::default(); 200],
            lines: (0..200).map(line).collect(),
            ..SearchResult::default()
        };
        let count = CountQuery { step: 1, steps: 11_000, range: SECOND, ..CountQuery::default() };
        assert_eq!(of(&result, &count), Err(LogQueryError::TooMuch));
    }
}
