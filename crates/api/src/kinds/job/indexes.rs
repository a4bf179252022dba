//! Sets of completion indexes in the text form `1,3-5,7`.
//!
//! See `completedIndexes` in
//! <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/job-v1/#JobStatus>.

use std::fmt;

use crate::gotext::quote;

/// A set of completion indexes, stored as sorted ranges that neither touch nor overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Indexes(Vec<(i64, i64)>);

impl Indexes {
    /// Parses leniently, skipping malformed parts and indexes at or above `completions`.
    #[must_use]
    pub fn read(text: &str, completions: i64) -> Self {
        let range = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            Some((first.parse::<i64>().ok()?, last.parse::<i64>().ok()?))
        };
        let ranges = text.split(',').filter_map(range).take_while(|(first, _)| *first < completions);
        ranges.map(|(first, last)| (first, last.min(completions - 1))).collect()
    }

    /// Returns whether the set contains an index.
    #[must_use]
    pub fn has(&self, index: i64) -> bool {
        let at = self.0.partition_point(|(_, last)| *last < index);
        self.0.get(at).is_some_and(|(first, _)| *first <= index)
    }

    /// Returns the number of indexes.
    #[must_use]
    pub fn total(&self) -> i64 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the set with more indexes added.
    #[must_use]
    pub fn with(&self, others: impl IntoIterator<Item = i64>) -> Self {
        self.ranges().chain(others.into_iter().map(|one| (one, one))).collect()
    }

    /// Returns the union of two sets.
    #[must_use]
    pub fn union(&self, others: &Self) -> Self {
        self.ranges().chain(others.ranges()).collect()
    }

    /// Returns the number of indexes that are in both sets.
    #[must_use]
    pub fn common_count(&self, others: &Self) -> i64 {
        let overlap = |one: (i64, i64)| others.ranges().map(move |other| one.1.min(other.1) - one.0.max(other.0) + 1);
        self.ranges().flat_map(overlap).filter(|count| *count > 0).sum()
    }

    /// Returns the indexes in `0..completions` that are not in the set, in ascending order.
    pub fn missing(&self, completions: i64) -> impl Iterator<Item = i64> {
        let starts = std::iter::once(0).chain(self.ranges().map(|(_, last)| last + 1));
        let ends = self.ranges().map(|(first, _)| first).chain(std::iter::once(completions));
        starts.zip(ends).flat_map(move |(start, end)| start..end.min(completions))
    }

    fn ranges(&self) -> impl Iterator<Item = (i64, i64)> {
        self.0.iter().copied()
    }
}

impl FromIterator<(i64, i64)> for Indexes {
    /// Sorts inclusive ranges, and merges those that overlap or touch. Empty ranges are dropped.
    fn from_iter<I: IntoIterator<Item = (i64, i64)>>(ranges: I) -> Self {
        let mut all: Vec<(i64, i64)> = ranges.into_iter().filter(|(first, last)| first <= last).collect();
        all.sort_unstable();

        let mut merged: Vec<(i64, i64)> = Vec::with_capacity(all.len());
        for (first, last) in all {
            match merged.last_mut().filter(|previous| first <= previous.1 + 1) {
                Some(previous) => previous.1 = previous.1.max(last),
                None => merged.push((first, last)),
            }
        }

        Self(merged)
    }
}

impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (first, last)) in self.0.iter().enumerate() {
            let comma = if at > 0 { "," } else { "" };
            match last - first {
                0 => write!(f, "{comma}{first}")?,
                1 => write!(f, "{comma}{first},{last}")?,
                _ => write!(f, "{comma}{first}-{last}")?,
            }
        }
        Ok(())
    }
}

/// Validates an index list strictly and returns the number of indexes.
///
/// # Errors
/// Fails with upstream's message if the list is invalid.
pub(super) fn check(text: &str, completions: i64) -> Result<i64, String> {
    let mut previous = None;
    let mut total = 0;
    if text.is_empty() {
        return Ok(0);
    }

    for part in text.split(',') {
        let (first, last) = range(part, completions)?;
        if let Some(previous) = previous.filter(|previous| *previous >= first) {
            return Err(format!("non-increasing order, previous: {previous}, current: {first}"));
        }
        total += last - first + 1;
        previous = Some(last);
    }

    Ok(total)
}

/// Returns the first index that is in both lists. Malformed parts are skipped; [`check`] reports them.
pub(super) fn overlap(completed: &str, failed: &str, completions: i64) -> Option<i64> {
    let read =
        |text: &str| -> Vec<(i64, i64)> { text.split(',').filter_map(|part| range(part, completions).ok()).collect() };
    let failed = read(failed);
    let common = |one: (i64, i64)| {
        failed.iter().filter(move |other| one.0 <= other.1 && other.0 <= one.1).map(move |other| one.0.max(other.0))
    };
    read(completed).into_iter().flat_map(common).next()
}

/// Parses `3` or `3-5` into its first and last index, which must be below `completions`.
fn range(part: &str, completions: i64) -> Result<(i64, i64), String> {
    let ends: Vec<&str> = part.split('-').collect();
    let index = |text: &str| {
        let index: i64 =
            text.parse().map_err(|_| format!("cannot convert string to integer for index: {}", quote(text)))?;
        if index >= completions { Err(format!("too large index: {}", quote(text))) } else { Ok(index) }
    };

    match ends[..] {
        [one] => index(one).map(|one| (one, one)),
        [one, other] => {
            let first = index(one)?;
            let last = index(other)?;
            if first >= last {
                return Err(format!("non-increasing order, previous: {first}, current: {last}"));
            }
            Ok((first, last))
        }
        _ => Err(format!(
            "the fragment {} violates the requirement that an index interval can have at most two parts separated by '-'",
            quote(part)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_formats_ranges() {
        let check = |text: &str, completions, expect: &str, total| {
            let read = Indexes::read(text, completions);
            assert_eq!((read.to_string().as_str(), read.total()), (expect, total), "{text}");
        };

        check("", 5, "", 0);
        check("0", 5, "0", 1);
        check("0,1", 5, "0,1", 2);
        check("0,1,2,4", 5, "0-2,4", 4);
        check("0-9", 5, "0-4", 5);
        check("0,7", 5, "0", 1);
        check("x,2-y,3", 5, "3", 1);
    }

    #[test]
    fn compares_sets() {
        let some = Indexes::read("1,3-5", 9);
        assert_eq!([0, 1, 2, 3, 5, 6].map(|one| some.has(one)), [false, true, false, true, true, false]);
        assert_eq!(some.with([0, 2]).to_string(), "0-5");
        assert_eq!(some.union(&Indexes::read("6,8", 9)).to_string(), "1,3-6,8");
        assert_eq!(some.common_count(&Indexes::read("0-3,5", 9)), 3);
        assert_eq!(some.missing(9).collect::<Vec<_>>(), [0, 2, 6, 7, 8]);
        assert_eq!(some.missing(3).collect::<Vec<_>>(), [0, 2]);
        assert_eq!(Indexes::default().missing(2).collect::<Vec<_>>(), [0, 1]);
    }

    #[test]
    fn validates_untrusted_indexes() {
        let assert_parsed = |text: &str, expect: Result<i64, &str>| {
            assert_eq!(check(text, 10), expect.map_err(str::to_owned), "{text}");
        };

        assert_parsed("", Ok(0));
        assert_parsed("1,3-5,9", Ok(5));
        assert_parsed("3,1", Err("non-increasing order, previous: 3, current: 1"));
        assert_parsed("5-3", Err("non-increasing order, previous: 5, current: 3"));
        assert_parsed("1,10", Err("too large index: \"10\""));
        assert_parsed("a", Err("cannot convert string to integer for index: \"a\""));
        let why = "the fragment \"1-2-3\" violates the requirement that an index interval can have at most two parts separated by '-'";
        assert_parsed("1-2-3", Err(why));
        assert_eq!(overlap("0-3,7", "4,6-8", 10), Some(7));
        assert_eq!(overlap("0-3", "4", 10), None);
    }
}
