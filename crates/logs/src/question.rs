//! What is asked of logs. Main type: [`Question`]. It goes between members as JSON: fields may be added.

use std::collections::{BTreeMap, BTreeSet};

use api::matcher::{Matcher, MatcherError, Operator};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A condition on a line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// How it relates to the pattern: it has the text, or matches the expression somewhere.
    pub operator: Operator,
    /// Text or an expression.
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

/// What is wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Question {
    /// Only of pods in these namespaces; `None`: in all.
    pub namespaces: Option<BTreeSet<String>>,
    /// A label selector, as kubectl takes it.
    pub selector: String,
    /// Conditions on labels.
    pub matchers: Vec<Matcher>,
    /// Conditions on lines.
    pub filters: Vec<Filter>,
    /// Written then or later.
    pub since: Option<Timestamp>,
    /// Written before.
    pub until: Option<Timestamp>,
    /// So many lines; of the oldest, also those that were written in the same instant as the last.
    pub limit: usize,
    /// The newest lines, not the oldest.
    pub newest: bool,
    /// Lines as they are written, from `since` on, without end. `until`, `limit` and `newest` do not count.
    pub follow: bool,
    /// Only which containers there are.
    pub only_sources: bool,
    /// When namespaces were created. Older records belong to a deleted namespace of the same name and are left out.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub created: BTreeMap<String, Creation>,
}

impl Question {
    /// Its time, in nanoseconds of Unix time: from the first up to the second.
    pub(crate) fn span(&self) -> (i64, i64) {
        let nanos = |time: Option<Timestamp>, or: i64| {
            time.map_or(or, |time| i64::try_from(time.as_nanosecond()).unwrap_or(or))
        };
        (nanos(self.since, i64::MIN), nanos(self.until, i64::MAX))
    }
}

/// Why a question cannot be answered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuestionError {
    /// The selector is none.
    #[error("selector {0:?}: {1}")]
    Selector(String, String),
    /// It would take too much.
    #[error("there would be too many numbers: ask for less time, a larger step or fewer containers")]
    TooMuch,
    /// A condition is none.
    #[error(transparent)]
    Matcher(#[from] MatcherError),
}
