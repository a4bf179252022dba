//! Matches containers and log lines against a query.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::matcher::{MATCHERS_MAX, Matcher, MatcherError, Matchers, Operator, Regexes, VALUE_BYTES_MAX};
use api::selector::Labels;
use memchr::memmem;
use regex::bytes;

use crate::pipeline::Pipeline;
use crate::{Creation, Filter, LogQuery, LogQueryError, Source, level};

/// The label for stdout or stderr, which applies to lines rather than containers.
const STREAM: &str = "stream";

/// The label for a line's log level.
pub(crate) const LEVEL: &str = "detected_level";

/// Regex budget of a query that follows logs. It is smaller than that of a search, because it is held for much longer.
const FOLLOW_REGEXES_BYTES_MAX: usize = 2 << 20;

/// A compiled query.
#[derive(Debug)]
pub struct LogMatcher {
    namespaces: Option<BTreeSet<String>>,
    created: BTreeMap<String, Creation>,
    selector: Labels,
    matchers: Matchers,
    stream_matchers: Matchers,
    /// `None` if the query does not filter by level.
    level_matchers: Option<Matchers>,
    filters: Vec<LineFilter>,
    pub(crate) pipeline: Option<Pipeline>,
}

#[derive(Debug)]
enum LineFilter {
    Text(bool, Box<memmem::Finder<'static>>),
    Expression(bool, Arc<bytes::Regex>),
}

impl LogMatcher {
    /// Validates and compiles a query.
    ///
    /// # Errors
    /// Fails if the query is invalid.
    pub fn new(query: &LogQuery) -> Result<Self, LogQueryError> {
        if query.filters.len() > MATCHERS_MAX {
            return Err(MatcherError::LimitExceeded(format!("{MATCHERS_MAX} filters")).into());
        }

        let selector = Labels::parse(&query.selector)
            .map_err(|error| LogQueryError::Selector(query.selector.clone(), error.to_string()))?;

        let is_stream_matcher = |matcher: &Matcher| matcher.label == STREAM;
        let (stream_matchers, others): (Vec<_>, Vec<_>) = query.matchers.iter().cloned().partition(is_stream_matcher);
        let (level_matchers, others): (Vec<_>, Vec<_>) = others.into_iter().partition(|matcher| matcher.label == LEVEL);

        let mut regexes = if query.follow { Regexes::with_limit(FOLLOW_REGEXES_BYTES_MAX) } else { Regexes::default() };
        Ok(Self {
            namespaces: query.namespaces.clone(),
            created: query.created.clone(),
            selector,
            matchers: Matchers::within(&others, &mut regexes)?,
            stream_matchers: Matchers::within(&stream_matchers, &mut regexes)?,
            level_matchers: if level_matchers.is_empty() {
                None
            } else {
                Some(Matchers::within(&level_matchers, &mut regexes)?)
            },
            filters: query
                .filters
                .iter()
                .filter(|filter| filter.pipeline().is_none())
                .map(|filter| LineFilter::new(filter, &mut regexes))
                .collect::<Result<_, _>>()?,
            pipeline: Pipeline::of(&query.filters, &mut regexes)?,
        })
    }

    /// When a namespace was created, if its older records must be left out.
    pub(crate) fn created(&self, namespace: &str) -> Option<Creation> {
        self.created.get(namespace).copied()
    }

    /// Returns whether [`LogMatcher::matches_line`] runs a regex or a parser, and so can be slow.
    #[must_use]
    pub fn has_regex_filters(&self) -> bool {
        self.pipeline.is_some() || self.filters.iter().any(|filter| matches!(filter, LineFilter::Expression(..)))
    }

    /// Returns whether the query includes a namespace.
    pub(crate) fn matches_namespace(&self, namespace: &str) -> bool {
        self.namespaces.as_ref().is_none_or(|all| all.contains(namespace))
    }

    /// Returns whether a container matches.
    #[must_use]
    pub fn matches(&self, source: &Source) -> bool {
        let labels: Vec<(&String, &String)> = source.labels.iter().collect();
        let derived = source.promtail_labels();
        let derived = |name: &str| derived.iter().find(|(own, _)| *own == name).map(|(_, value)| value.as_str());

        self.matches_namespace(&source.namespace)
            && self.selector.matches(&labels)
            && self.matchers.matches(|name| source.label(name).or_else(|| derived(name)))
    }

    /// Returns whether stdout (or stderr, if `is_error` is set) matches.
    #[must_use]
    pub fn matches_stream(&self, is_error: bool) -> bool {
        let name = if is_error { "stderr" } else { "stdout" };
        self.stream_matchers.matches(|_| Some(name))
    }

    /// Returns whether a line passes the filters and the pipeline.
    #[must_use]
    pub fn matches_line(&self, source: &Source, is_error: bool, text: &[u8]) -> bool {
        self.matches_text(text) && self.passes_pipeline(source, is_error, text)
    }

    pub(crate) fn passes_pipeline(&self, source: &Source, is_error: bool, text: &[u8]) -> bool {
        self.pipeline.as_ref().is_none_or(|pipeline| pipeline.run(source, is_error, text).is_some())
    }

    /// Returns whether a line passes the filters before the pipeline.
    pub(crate) fn matches_text(&self, text: &[u8]) -> bool {
        let passes = self.filters.iter().all(|filter| match filter {
            LineFilter::Text(is_positive, finder) => finder.find(text).is_some() == *is_positive,
            LineFilter::Expression(is_positive, expression) => expression.is_match(text) == *is_positive,
        });
        passes && self.level_matchers.as_ref().is_none_or(|levels| levels.matches(|_| Some(level::of(text))))
    }

    /// Returns the longest substring that every matching line must contain.
    pub(crate) fn needle(&self) -> Option<&memmem::Finder<'static>> {
        let texts = self.filters.iter().filter_map(|filter| match filter {
            LineFilter::Text(true, finder) if !finder.needle().is_empty() => Some(finder.as_ref()),
            _ => None,
        });
        texts.max_by_key(|finder| finder.needle().len())
    }
}

impl LineFilter {
    fn new(filter: &Filter, regexes: &mut Regexes) -> Result<Self, LogQueryError> {
        let Filter { operator, pattern } = filter;
        if pattern.len() > VALUE_BYTES_MAX {
            return Err(MatcherError::LimitExceeded(format!("{VALUE_BYTES_MAX} bytes in a filter")).into());
        }

        let is_positive = matches!(operator, Operator::Is | Operator::Matches);
        Ok(match operator {
            Operator::Is | Operator::IsNot => {
                Self::Text(is_positive, Box::new(memmem::Finder::new(pattern.as_bytes()).into_owned()))
            }
            Operator::Matches | Operator::MatchesNot => Self::Expression(is_positive, regexes.unanchored(pattern)?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source() -> Source {
        let labels = [("app", "web"), ("app.kubernetes.io/part-of", "shop")];
        Source {
            node: "n1".into(),
            namespace: "prod".into(),
            pod: "web-1".into(),
            uid: "u".into(),
            container: "c".into(),
            labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        }
    }

    fn matcher(label: &str, operator: Operator, value: &str) -> Matcher {
        Matcher { label: label.into(), operator, value: value.into() }
    }

    #[test]
    fn selects_containers_by_labels() {
        let check = |selector: &str, matchers: &[Matcher], expect: bool| {
            let query = LogQuery { selector: selector.into(), matchers: matchers.to_vec(), ..LogQuery::default() };
            assert_eq!(LogMatcher::new(&query).expect("a valid query").matches(&source()), expect, "{query:?}");
        };
        check("", &[], true);
        check("app=web,app.kubernetes.io/part-of in (shop, bank)", &[], true);
        check("app!=web", &[], false);
        check("!tier", &[], true);
        check("", &[matcher("app", Operator::Matches, "w.b")], true);
        check("", &[matcher("app", Operator::Matches, "we")], false);
        check("", &[matcher("app_kubernetes_io_part_of", Operator::Is, "shop")], true);
        check("", &[matcher("job", Operator::Is, "prod/web"), matcher("node_name", Operator::Is, "n1")], true);
        check("", &[matcher("namespace", Operator::IsNot, "prod")], false);
        check("", &[matcher("tier", Operator::MatchesNot, ".+")], true);
        check("", &[matcher("stream", Operator::Is, "stderr"), matcher("node", Operator::Is, "n1")], true);
    }

    #[test]
    fn selects_lines_by_text_and_stream() {
        let check = |operator, pattern: &str, expect: bool| {
            let filters = vec![Filter { operator, pattern: pattern.into() }];
            let log_matcher = LogMatcher::new(&LogQuery { filters, ..LogQuery::default() }).expect("a valid query");
            assert_eq!(log_matcher.matches_text(b"GET /cart 500"), expect, "{operator:?} {pattern}");
        };
        check(Operator::Is, "/cart", true);
        check(Operator::IsNot, "/cart", false);
        check(Operator::Matches, "5..$", true);
        check(Operator::MatchesNot, "(?i)get", false);
        let matchers = vec![matcher("stream", Operator::IsNot, "stdout")];
        let log_matcher = LogMatcher::new(&LogQuery { matchers, ..LogQuery::default() }).expect("a valid query");
        assert_eq!([false, true].map(|is_error| log_matcher.matches_stream(is_error)), [false, true]);
    }

    #[test]
    fn reports_invalid_queries() {
        let check = |query: LogQuery, expect: &str| {
            let error_text = LogMatcher::new(&query).expect_err("refused").to_string();
            assert!(error_text.contains(expect), "{error_text}");
        };
        let filter = |pattern: &str| vec![Filter { operator: Operator::Matches, pattern: pattern.into() }];
        check(LogQuery { selector: "a=b=c".into(), ..LogQuery::default() }, "selector \"a=b=c\"");
        check(LogQuery { filters: filter("("), ..LogQuery::default() }, "expression \"(\"");
        check(LogQuery { filters: filter("(x{1000}){1000}"), ..LogQuery::default() }, "size limit");
        check(LogQuery { filters: filter(&"x".repeat(5000)), ..LogQuery::default() }, "4096 bytes");
        check(LogQuery { filters: vec![filter("x")[0].clone(); 65], ..LogQuery::default() }, "64 filters");
        let large = |count: usize| (0..count).flat_map(|number| filter(&format!(r"\w{{10}}{number}"))).collect();
        check(LogQuery { filters: large(64), ..LogQuery::default() }, "16 MiB of compiled");
        check(LogQuery { filters: large(2), follow: true, ..LogQuery::default() }, "2 MiB of compiled");
    }
}
