//! Log queries. They are sent between members as JSON, and fields may be added.

use std::collections::{BTreeMap, BTreeSet};

use api::matcher::{Matcher, MatcherError, Operator};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A line filter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// How a line is compared with the pattern: by substring or by unanchored regex, possibly negated.
    pub operator: Operator,
    /// The substring or regex.
    pub pattern: String,
}

/// When a namespace was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Creation {
    /// Its `creationTimestamp`. Log lines are compared with this.
    pub time: Timestamp,
    /// The revision that created it. Events are compared with this, because users choose their timestamps.
    pub revision: u64,
}

/// A log query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LogQuery {
    /// Restricts the query to these namespaces. `None` means all.
    pub namespaces: Option<BTreeSet<String>>,
    /// A Kubernetes label selector.
    pub selector: String,
    /// Label matchers.
    pub matchers: Vec<Matcher>,
    /// Line filters.
    pub filters: Vec<Filter>,
    /// The start of the time range, inclusive.
    pub since: Option<Timestamp>,
    /// The end of the time range, exclusive.
    pub until: Option<Timestamp>,
    /// Maximum number of lines. When returning the oldest, lines with the same timestamp as the last are also included.
    pub limit: usize,
    /// Return the newest lines instead of the oldest.
    pub newest: bool,
    /// Stream new lines from `since` on. `until`, `limit` and `newest` are ignored.
    pub follow: bool,
    /// Return only the sources.
    pub only_sources: bool,
    /// When namespaces were created. Older records belong to a deleted namespace of the same name and are left out.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub created: BTreeMap<String, Creation>,
}

impl LogQuery {
    /// Returns the half-open time range in Unix nanoseconds.
    pub(crate) fn span(&self) -> (i64, i64) {
        let nanos = |time: Option<Timestamp>, or: i64| {
            time.map_or(or, |time| i64::try_from(time.as_nanosecond()).unwrap_or(or))
        };
        (nanos(self.since, i64::MIN), nanos(self.until, i64::MAX))
    }
}

/// The reason that a query cannot be run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogQueryError {
    /// The label selector is invalid.
    #[error("selector {0:?}: {1}")]
    Selector(String, String),
    /// The result would be too large.
    #[error("the result would have too many values; use a shorter time range, a larger step or fewer containers")]
    TooMuch,
    /// A pipeline stage is invalid.
    #[error("pipeline: {0}")]
    Pipeline(String),
    /// A matcher or filter is invalid.
    #[error(transparent)]
    Matcher(#[from] MatcherError),
}
