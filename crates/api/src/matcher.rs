//! Label matchers in the syntax of Prometheus and Loki: `{app="web",pod=~"a.*"}`.
//!
//! A [`Matcher`] is sent between members as JSON, and [`Matchers`] is the compiled form. See
//! <https://prometheus.io/docs/prometheus/latest/querying/basics/#instant-vector-selectors>.

use std::collections::BTreeMap;
use std::sync::Arc;

use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

/// Maximum length of a value, in bytes.
pub const VALUE_BYTES_MAX: usize = 4 << 10;

/// Maximum number of matchers in a selector.
pub const MATCHERS_MAX: usize = 64;

/// Size limits with which a regex is compiled, in turn. The regex crate does not report a size, so a regex is charged
/// for the limits that were tried. The last one is the largest size of a single regex.
const REGEX_SIZE_STEPS: [usize; 3] = [64 << 10, 256 << 10, 1 << 20];

/// Total size of the regexes of one query.
const REGEXES_BYTES_MAX: usize = 16 << 20;

/// Charge for each character class of a case-insensitive regex. Case folding visits every code point of the class, which
/// takes milliseconds and happens before any size limit applies.
const CASE_FOLD_BYTES: usize = 64 << 10;

/// How a value is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Operator {
    /// The label equals the value.
    #[serde(rename = "=")]
    Is,
    /// The label does not equal the value.
    #[serde(rename = "!=")]
    IsNot,
    /// The whole label value matches the regular expression.
    #[serde(rename = "=~")]
    Matches,
    /// The label value does not match the regular expression.
    #[serde(rename = "!~")]
    MatchesNot,
}

impl Operator {
    /// Whether the value is a regular expression.
    #[must_use]
    pub fn is_regex(self) -> bool {
        matches!(self, Self::Matches | Self::MatchesNot)
    }
}

/// A label matcher. An absent label is treated as empty.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Matcher {
    /// The label name.
    pub label: String,
    /// The comparison operator.
    pub operator: Operator,
    /// A literal value or a regular expression.
    pub value: String,
}

/// An error from compiling matchers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MatcherError {
    /// A regular expression cannot be compiled.
    #[error("expression {0:?}: {1}")]
    Expression(String, String),
    /// A limit is exceeded.
    #[error("more than {0}")]
    LimitExceeded(String),
}

/// Compiles the regexes of one query, each distinct pattern once, within one size budget.
#[derive(Debug)]
pub struct Regexes {
    compiled: BTreeMap<String, Arc<Regex>>,
    charged: usize,
    limit: usize,
}

impl Default for Regexes {
    fn default() -> Self {
        Self::with_limit(REGEXES_BYTES_MAX)
    }
}

impl Regexes {
    /// A budget of `limit` bytes.
    #[must_use]
    pub fn with_limit(limit: usize) -> Self {
        Self { compiled: BTreeMap::new(), charged: 0, limit }
    }

    /// Compiles a regex that must match a whole value.
    ///
    /// # Errors
    /// If the pattern is invalid or too large, or the budget is used up.
    pub fn anchored(&mut self, pattern: &str) -> Result<Arc<Regex>, MatcherError> {
        self.compile(pattern, format!("^(?s:{pattern})$"))
    }

    /// Compiles a regex that may match anywhere.
    ///
    /// # Errors
    /// As [`Regexes::anchored`].
    pub fn unanchored(&mut self, pattern: &str) -> Result<Arc<Regex>, MatcherError> {
        self.compile(pattern, pattern.to_owned())
    }

    /// Compiles `source`, or returns it from the cache. `pattern` is what the user wrote. Tries growing size limits,
    /// and charges each attempt to the budget.
    fn compile(&mut self, pattern: &str, source: String) -> Result<Arc<Regex>, MatcherError> {
        if pattern.len() > VALUE_BYTES_MAX {
            return Err(MatcherError::LimitExceeded(format!("{VALUE_BYTES_MAX} bytes in a regular expression")));
        }

        if let Some(regex) = self.compiled.get(&source) {
            return Ok(regex.clone());
        }

        let folding = folded_classes(pattern) * CASE_FOLD_BYTES;
        let mut reason = String::new();
        for size in REGEX_SIZE_STEPS {
            self.charge(size + folding)?;
            match RegexBuilder::new(&source).size_limit(size).dfa_size_limit(2 * size).build() {
                Ok(regex) => {
                    // A search keeps the offsets of every capture group for every state of the automaton.
                    self.charge(size.saturating_mul(regex.captures_len() - 1))?;
                    return Ok(self.compiled.entry(source).or_insert(Arc::new(regex)).clone());
                }
                Err(error @ regex::Error::CompiledTooBig(_)) => reason = error.to_string(),
                Err(error) => return Err(MatcherError::Expression(pattern.to_owned(), error.to_string())),
            }
        }

        Err(MatcherError::Expression(pattern.to_owned(), reason))
    }

    fn charge(&mut self, bytes: usize) -> Result<(), MatcherError> {
        if bytes > self.limit - self.charged {
            return Err(MatcherError::LimitExceeded(format!(
                "{} MiB of compiled regular expressions",
                self.limit >> 20
            )));
        }

        self.charged += bytes;
        Ok(())
    }
}

/// An upper bound on the character classes that compiling the pattern case-folds.
fn folded_classes(pattern: &str) -> usize {
    let sets_flag = |group: &str| group.chars().take_while(char::is_ascii_alphabetic).any(|flag| flag == 'i');
    if !pattern.split("(?").skip(1).any(sets_flag) {
        return 0;
    }

    ["[", "\\p", "\\P", "&&", "--", "~~"].iter().map(|start| pattern.matches(start).count()).sum()
}

/// A compiled list of matchers, all of which must match.
#[derive(Debug, Default)]
pub struct Matchers(Vec<(Matcher, Option<Arc<Regex>>)>);

impl Matchers {
    /// Validates and compiles the only matchers of a query.
    ///
    /// # Errors
    /// If a regex is invalid or a limit is exceeded.
    pub fn new(matchers: &[Matcher]) -> Result<Self, MatcherError> {
        Self::within(matchers, &mut Regexes::default())
    }

    /// Validates and compiles matchers that share a regex budget with the rest of their query.
    ///
    /// # Errors
    /// As [`Matchers::new`].
    pub fn within(matchers: &[Matcher], regexes: &mut Regexes) -> Result<Self, MatcherError> {
        if matchers.len() > MATCHERS_MAX {
            return Err(MatcherError::LimitExceeded(format!("{MATCHERS_MAX} conditions")));
        }

        let compile = |matcher: &Matcher| {
            if matcher.value.len() > VALUE_BYTES_MAX {
                return Err(MatcherError::LimitExceeded(format!("{VALUE_BYTES_MAX} bytes in a value")));
            }
            let regex = matcher.operator.is_regex().then(|| regexes.anchored(&matcher.value)).transpose()?;
            Ok((matcher.clone(), regex))
        };

        matchers.iter().map(compile).collect::<Result<_, _>>().map(Self)
    }

    /// Returns whether all matchers match. `value` looks up a label by name.
    pub fn matches<'a>(&self, value: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.0.iter().all(|(matcher, regex)| {
            let value = value(&matcher.label).unwrap_or_default();
            let is_match =
                regex.as_ref().map_or_else(|| matcher.value == value, |regex| regex.is_match(value.as_bytes()));
            is_match == matches!(matcher.operator, Operator::Is | Operator::Matches)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matcher(label: &str, operator: Operator, value: &str) -> Matcher {
        Matcher { label: label.into(), operator, value: value.into() }
    }

    #[test]
    fn matches_whole_values_and_treats_absent_as_empty() {
        let check = |operator, value: &str, expect: [bool; 2]| {
            let of = |label: &str| Matchers::new(&[matcher(label, operator, value)]).expect("matchers");
            let has = |name: &str| (name == "app").then_some("web");
            assert_eq!([of("app").matches(has), of("tier").matches(has)], expect, "{operator:?} {value:?}");
        };

        check(Operator::Is, "web", [true, false]);
        check(Operator::Is, "", [false, true]);
        check(Operator::IsNot, "web", [false, true]);
        check(Operator::Matches, "w.*|x", [true, false]);
        check(Operator::Matches, "we", [false, false]);
        check(Operator::MatchesNot, ".+", [false, true]);
    }

    #[test]
    fn reports_invalid_matchers() {
        let check = |matchers: &[Matcher], expect: &str| {
            let message = Matchers::new(matchers).expect_err("refused").to_string();
            assert!(message.contains(expect), "{message}");
        };

        check(&[matcher("a", Operator::Matches, "(")], "expression \"(\"");
        check(&[matcher("a", Operator::Matches, "(x{1000}){1000}")], "size limit");
        check(&[matcher("a", Operator::Is, &"x".repeat(5000))], "4096 bytes");
        check(&vec![matcher("a", Operator::Is, ""); 65], "64 conditions");
    }

    #[test]
    fn the_regexes_of_a_query_share_one_budget() {
        let accepted = |pattern: &dyn Fn(usize) -> String| {
            let mut regexes = Regexes::with_limit(2 << 20);
            (0..100).take_while(|number| regexes.anchored(&pattern(*number)).is_ok()).count()
        };

        assert_eq!(accepted(&|_| "web-.*".to_owned()), 100, "a repeated pattern is compiled once");
        assert_eq!(accepted(&|number| format!("web-{number}.*")), 32);
        assert_eq!(accepted(&|number| format!(r"\w{{10}}{number}")), 1);
        assert_eq!(accepted(&|_| "(a)".repeat(40)), 0, "capture groups are charged");
        assert_eq!(accepted(&|_| format!("(?si){}", r"[\s\S]{0}".repeat(40))), 0, "case folding is charged");
    }
}
