//! One compiled match of a rule: its conditions on a request, and its precedence.

use std::sync::Arc;

use http::{HeaderMap, Method};

use super::RouteRequest;
use crate::ingress::CHALLENGES;
use crate::path::{after_prefix, canonical};
use crate::regex::budget::RegexCache;
use crate::regex::{self, OutOfSteps, Regex, Steps};
use crate::source::{Match, PathMatch, ValueMatch};

#[derive(Debug)]
pub(super) struct Matcher {
    path: PathTest,
    method: Option<Method>,
    headers: Vec<ValueTest>,
    query: Vec<ValueTest>,
    pub(super) rank: Rank,
}

#[derive(Debug)]
enum PathTest {
    Any,
    Exact(String),
    Prefix(String),
    Regex(Arc<Regex>),
}

#[derive(Debug)]
struct ValueTest {
    name: String,
    value: String,
    regex: Option<Arc<Regex>>,
}

/// The precedence of a match. The greater one is tried first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    class: Class,
    length: usize,
    method: bool,
    headers: usize,
    query: usize,
    /// ingress-nginx breaks ties in reverse lexical order.
    location: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    /// Prefixes, and the expressions of Ingresses.
    ByLength,
    GatewayRegex,
    Exact,
    WholeHost,
    /// The built-in ACME responder.
    Challenge,
    /// The exact path of another ACME client's solver.
    Solver,
}

impl Matcher {
    /// Returns `None` if one of its expressions cannot be compiled.
    pub(super) fn new(one: &Match, is_challenge: bool, cache: &mut RegexCache) -> Option<Self> {
        let (path, class, location) = match &one.path {
            PathMatch::Any => (PathTest::Any, Class::ByLength, String::new()),
            PathMatch::Exact(path) => {
                let class = if path.starts_with(CHALLENGES) { Class::Solver } else { Class::Exact };
                (PathTest::Exact(canonical(path).into_owned()), class, String::new())
            }
            PathMatch::Prefix(path) => {
                let path = canonical(path).into_owned();
                let location = format!("{}/", path.trim_end_matches('/'));
                (PathTest::Prefix(path), Class::ByLength, location)
            }
            PathMatch::Regex(text, ignore_case) => {
                let class = if one.location.is_empty() { Class::GatewayRegex } else { Class::ByLength };
                (PathTest::Regex(cache.get(text, *ignore_case)?), class, text.clone())
            }
        };
        let class = match (is_challenge, one.whole_host) {
            (true, _) => Class::Challenge,
            (_, true) => Class::WholeHost,
            _ => class,
        };
        let location = if one.location.is_empty() { location } else { one.location.clone() };
        let method: Option<Method> = one.method.parse().ok().filter(|_| !one.method.is_empty());
        let (length, headers, query) = (location.len(), one.headers.len(), one.query.len());
        // The Gateway API leaves ties between expressions to the older route.
        let location = if class == Class::ByLength { location } else { String::new() };
        let rank = Rank { class, length, method: method.is_some(), headers, query, location };
        let mut tests = |all: &[ValueMatch]| all.iter().map(|one| ValueTest::new(one, cache)).collect::<Option<_>>();
        Some(Self { path, method, headers: tests(&one.headers)?, query: tests(&one.query)?, rank })
    }

    /// Whether a request with this canonical path matches.
    pub(super) fn matches(
        &self,
        request: &RouteRequest<'_>,
        path: &str,
        steps: &mut Steps,
    ) -> Result<bool, OutOfSteps> {
        let is_path = match &self.path {
            PathTest::Any => true,
            PathTest::Exact(exact) => exact == path,
            PathTest::Prefix(prefix) => after_prefix(path, prefix).is_some(),
            PathTest::Regex(regex) => regex.is_match(path, steps)?,
        };
        if !is_path || self.method.as_ref().is_some_and(|method| method != request.method) {
            return Ok(false);
        }
        let headers = self.headers.iter().map(|test| (test, test.header(request.headers)));
        let parameters = self.query.iter().map(|test| (test, test.parameter(request.query)));
        for (test, value) in headers.chain(parameters) {
            let Some(value) = value else { return Ok(false) };
            if !test.regex.as_ref().map_or(Ok(test.value == value), |regex| regex.is_match(&value, steps))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether it matches only ACME challenges.
    pub(super) fn is_challenge(&self) -> bool {
        matches!(self.rank.class, Class::Challenge | Class::Solver)
            || matches!(&self.path, PathTest::Prefix(path) if path.starts_with(CHALLENGES))
    }

    /// Returns the path's regular expression, unless it is the ACME responder's.
    pub(super) fn user_regex(&self) -> Option<&Regex> {
        match &self.path {
            PathTest::Regex(regex) if self.rank.class != Class::Challenge => Some(regex),
            _ => None,
        }
    }

    /// Whether this matches a request and names more of its path than `regex` does. If `regex` ignores case, so does this.
    pub(super) fn is_narrower_match(
        &self,
        regex: &Regex,
        request: &RouteRequest<'_>,
        path: &str,
        steps: &mut Steps,
    ) -> Result<bool, OutOfSteps> {
        let literal = match &self.path {
            PathTest::Any => "",
            PathTest::Exact(path) => path,
            PathTest::Prefix(path) => path.trim_end_matches('/'),
            PathTest::Regex(own) => own.prefix(),
        };
        if literal.len() <= regex.prefix().len() || !regex::starts_with(path, literal, regex.ignores_case()) {
            return Ok(false);
        }
        self.matches(request, &format!("{literal}{}", path.get(literal.len()..).unwrap_or_default()), steps)
    }

    /// Returns the path after the matched prefix, and the regular expression's captures.
    pub(super) fn split(&self, path: &str) -> (String, Vec<String>) {
        match &self.path {
            PathTest::Prefix(prefix) => (after_prefix(path, prefix).unwrap_or(path).to_owned(), Vec::new()),
            PathTest::Regex(regex) => (path.to_owned(), regex.captures(path)),
            _ => (path.to_owned(), Vec::new()),
        }
    }
}

impl ValueTest {
    fn new(one: &ValueMatch, cache: &mut RegexCache) -> Option<Self> {
        let regex = if one.regex { Some(cache.get(&regex::whole(&one.value), false)?) } else { None };
        Some(Self { name: one.name.clone(), value: one.value.clone(), regex })
    }

    /// Repeated headers are joined with commas (RFC 9110, section 5.3).
    fn header(&self, headers: &HeaderMap) -> Option<String> {
        let values = headers.get_all(self.name.as_str()).iter().filter_map(|value| value.to_str().ok());
        let values: Vec<&str> = values.collect();
        (!values.is_empty()).then(|| values.join(","))
    }

    /// The first parameter with the name is used.
    fn parameter(&self, query: &str) -> Option<String> {
        let mut pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let decoded = |text: &str| crate::path::decode(&text.replace('+', " "));
        pairs.find(|(name, _)| *name == self.name || decoded(name) == self.name).map(|(_, value)| decoded(value))
    }
}
