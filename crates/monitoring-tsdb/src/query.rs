//! Sample queries. [`SampleQuery`] is sent between nodes as JSON, and [`SeriesSelector`] is its compiled form.

use std::collections::{BTreeMap, BTreeSet};

use api::matcher::{Matcher, MatcherError, Matchers, Regexes};
use serde::{Deserialize, Serialize};

use crate::Labels;

/// Maximum number of distinct selectors in one query. Every stored series is tested against each of them.
const SELECTORS_MAX: usize = 1000;

/// A query for samples. Times are in Unix milliseconds. Fields may be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SampleQuery {
    /// A series matches if it satisfies any of these selectors. `__name__` is the metric name.
    pub any_of: Vec<Vec<Matcher>>,
    /// The start of the time range.
    pub from: i64,
    /// The end of the time range, inclusive.
    pub to: i64,
    /// If not 0, return only samples at most `window` before one of the times `from + window + n * step`.
    pub step: i64,
    /// See `step`.
    pub window: i64,
    /// Return only the labels of the series.
    pub only_labels: bool,
    /// Restricts pod metrics to these namespaces. `None` means all.
    pub namespaces: Option<BTreeSet<String>>,
    /// Excludes the series without a namespace, which describe the node.
    pub without_nodes: bool,
    /// When namespaces were created. Earlier samples belong to a deleted namespace of the same name and are left out.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub created: BTreeMap<String, i64>,
}

/// A compiled query.
#[derive(Debug)]
pub struct SeriesSelector {
    any_of: Vec<Matchers>,
    pub(crate) query: SampleQuery,
}

impl SeriesSelector {
    /// Validates and compiles a query.
    ///
    /// # Errors
    /// Fails if a regex is invalid or a limit is exceeded.
    pub fn new(query: &SampleQuery) -> Result<Self, MatcherError> {
        if query.any_of.len() > SELECTORS_MAX {
            return Err(MatcherError::LimitExceeded(format!("{SELECTORS_MAX} selectors")));
        }

        let mut regexes = Regexes::default();
        let any_of = query.any_of.iter().map(|matchers| Matchers::within(matchers, &mut regexes));
        let any_of = any_of.collect::<Result<_, _>>()?;
        Ok(Self { any_of, query: query.clone() })
    }

    /// Returns whether a series matches.
    #[must_use]
    pub fn matches(&self, labels: &Labels) -> bool {
        self.matches_by(|name| labels.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str()))
    }

    /// Like `matches`, with a lookup function for the labels.
    pub(crate) fn matches_by<'a>(&self, value: impl Fn(&str) -> Option<&'a str>) -> bool {
        let is_permitted = match value("namespace").unwrap_or_default() {
            "" => !self.query.without_nodes,
            namespace => self.query.namespaces.as_ref().is_none_or(|all| all.contains(namespace)),
        };
        is_permitted && self.any_of.iter().any(|matchers| matchers.matches(&value))
    }

    /// The earliest time from which samples of this series may be returned.
    pub(crate) fn earliest(&self, labels: &Labels) -> i64 {
        let namespace = labels.iter().find(|(name, _)| name == "namespace");
        namespace.and_then(|(_, namespace)| self.query.created.get(namespace)).copied().unwrap_or(i64::MIN)
    }

    /// Returns whether a timestamp matches.
    pub(crate) fn matches_time(&self, at: i64) -> bool {
        let SampleQuery { from, to, step, window, .. } = self.query;
        let is_near = step <= window || (at - from).rem_euclid(step) <= window;
        (from..=to).contains(&at) && is_near
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excludes_unreadable_series() {
        let check = |namespaces: Option<&str>, without_nodes, expect: [bool; 3]| {
            let namespaces = namespaces.map(|one| [one.to_owned()].into());
            let query = SampleQuery { any_of: vec![Vec::new()], namespaces, without_nodes, ..SampleQuery::default() };
            let selector = SeriesSelector::new(&query).expect("a valid query");
            let of = |namespace: &str| selector.matches(&vec![("namespace".to_owned(), namespace.to_owned())]);
            assert_eq!([of("a"), of("b"), selector.matches(&Labels::new())], expect, "{query:?}");
        };
        check(None, false, [true, true, true]);
        check(None, true, [true, true, false]);
        check(Some("a"), false, [true, false, true]);
        check(Some("a"), true, [true, false, false]);
    }

    #[test]
    fn excludes_times_far_from_any_step() {
        let check = |step, window, expect: &[i64]| {
            let selector =
                SeriesSelector::new(&SampleQuery { from: 100, to: 130, step, window, ..SampleQuery::default() })
                    .expect("a valid query");
            let taken: Vec<i64> = (90..140).step_by(5).filter(|at| selector.matches_time(*at)).collect();
            assert_eq!(taken, expect, "{step} {window}");
        };
        check(0, 0, &[100, 105, 110, 115, 120, 125, 130]);
        check(5, 10, &[100, 105, 110, 115, 120, 125, 130]);
        // The steps are at 105 and 125.
        check(20, 5, &[100, 105, 120, 125]);
    }
}
