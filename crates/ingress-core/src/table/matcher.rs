//! One compiled match of a rule: its conditions on a request, and its precedence by the specifications.
//!
//! The most specific match wins, in the Gateway API's order: exact path, longer prefix, method, headers, parameters. See
//! <https://gateway-api.sigs.k8s.io/reference/spec/#httprouterule>. The regular expressions of Ingresses rank among the
//! prefixes by their length.

use std::sync::Arc;

use http::{HeaderMap, Method};

use super::RouteRequest;
use crate::ingress::CHALLENGES;
use crate::path;
use crate::regex::budget::RegexCache;
use crate::regex::{self, OutOfSteps, Regex, Steps};
use crate::source::{Match, PathMatch, ValueMatch};

#[derive(Debug)]
pub(super) struct Matcher {
    pub(super) path: PathTest,
    method: Option<Method>,
    headers: Vec<ValueTest>,
    query: Vec<ValueTest>,
    pub(super) rank: Rank,
}

/// A condition on a decoded path.
#[derive(Clone, Debug)]
pub(super) enum PathTest {
    Any,
    Exact(Vec<u8>),
    /// Whole leading segments, without a trailing slash.
    Segments(Vec<u8>),
    /// Leading bytes.
    Start(Vec<u8>),
    /// Leading bytes in any case, where a dot stands for any byte. This is an ordinary path that ingress-nginx reads as
    /// a regular expression.
    LooseStart(Vec<u8>),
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
    pub(super) tier: Tier,
    length: usize,
    method: bool,
    headers: usize,
    query: usize,
    /// ingress-nginx breaks ties in reverse lexical order.
    location: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tier {
    /// Prefixes, and the expressions of Ingresses.
    ByLength,
    GatewayRegex,
    Exact,
    /// The exact path of an ACME client's solver.
    Solver,
}

impl PathTest {
    pub(super) fn matches(&self, path: &[u8], steps: &mut Steps) -> Result<bool, OutOfSteps> {
        Ok(match self {
            Self::Any => true,
            Self::Exact(exact) => exact == path,
            Self::Segments(prefix) => matches!(path.strip_prefix(&prefix[..]), Some([] | [b'/', ..])),
            Self::Start(start) => path.starts_with(start),
            Self::LooseStart(start) => {
                let is_like = |(expected, sent): (&u8, &u8)| {
                    expected.eq_ignore_ascii_case(sent) || (*expected == b'.' && *sent != b'\n')
                };
                path.len() >= start.len() && start.iter().zip(path).all(is_like)
            }
            Self::Regex(regex) => regex.is_match(path, steps)?,
        })
    }

    /// Returns the part of a path that it spells out.
    pub(super) fn literal(&self) -> &[u8] {
        match self {
            Self::Any => &[],
            Self::Exact(text) | Self::Segments(text) | Self::Start(text) | Self::LooseStart(text) => text,
            Self::Regex(regex) => regex.prefix().as_bytes(),
        }
    }

    /// Of two tests that match one path, the one with the greater result names more of it.
    pub(super) fn specificity(&self) -> usize {
        match self {
            Self::Exact(_) => usize::MAX,
            // Every path starts with a slash, whether the test spells it out or not.
            _ => self.literal().len().max(1),
        }
    }

    pub(super) fn ignores_case(&self) -> bool {
        match self {
            Self::Regex(regex) => regex.ignores_case(),
            other => matches!(other, Self::LooseStart(_)),
        }
    }

    /// Returns a matching path after the prefix, or all of it if this is not a prefix.
    pub(super) fn rest<'a>(&self, path: &'a [u8]) -> &'a [u8] {
        match self {
            Self::Segments(prefix) => path.get(prefix.len()..).unwrap_or_default(),
            _ => path,
        }
    }
}

impl Matcher {
    /// Returns `None` if one of its expressions cannot be compiled.
    pub(super) fn new(conditions: &Match, cache: &mut RegexCache) -> Option<Self> {
        let (path, tier, location) = match &conditions.path {
            PathMatch::Any => (PathTest::Any, Tier::ByLength, String::new()),
            PathMatch::Exact(exact) => {
                let tier = if exact.starts_with(CHALLENGES) { Tier::Solver } else { Tier::Exact };
                (PathTest::Exact(path::decoded(exact)), tier, String::new())
            }
            PathMatch::Prefix(prefix) => {
                let mut prefix = path::decoded(prefix);
                prefix.pop_if(|last| *last == b'/');
                let location = format!("{}/", String::from_utf8_lossy(&prefix));
                (PathTest::Segments(prefix), Tier::ByLength, location)
            }
            PathMatch::Regex(text, ignore_case) => {
                let tier = if conditions.location.is_empty() { Tier::GatewayRegex } else { Tier::ByLength };
                (PathTest::Regex(cache.get(text, *ignore_case)?), tier, text.clone())
            }
        };

        let location = if conditions.location.is_empty() { location } else { conditions.location.clone() };
        let method: Option<Method> = conditions.method.parse().ok();
        let rank = Rank {
            tier,
            length: location.len(),
            method: method.is_some(),
            headers: conditions.headers.len(),
            query: conditions.query.len(),
            // The Gateway API leaves ties between expressions to the older route.
            location: if tier == Tier::ByLength { location } else { String::new() },
        };

        let mut tests =
            |values: &[ValueMatch]| values.iter().map(|value| ValueTest::new(value, cache)).collect::<Option<_>>();
        Some(Self { path, method, headers: tests(&conditions.headers)?, query: tests(&conditions.query)?, rank })
    }

    /// Whether a request with this decoded path matches.
    pub(super) fn matches(
        &self,
        request: &RouteRequest<'_>,
        path: &[u8],
        steps: &mut Steps,
    ) -> Result<bool, OutOfSteps> {
        if self.method.as_ref().is_some_and(|method| method != request.method) || !self.path.matches(path, steps)? {
            return Ok(false);
        }

        let headers = self.headers.iter().map(|test| (test, test.header(request.headers)));
        let parameters = self.query.iter().map(|test| (test, test.parameter(request.target.query())));
        for (test, value) in headers.chain(parameters) {
            let is_match = match (value, &test.regex) {
                (None, _) => false,
                (Some(value), None) => value == test.value,
                (Some(value), Some(regex)) => regex.is_match(value.as_bytes(), steps)?,
            };
            if !is_match {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether it matches only ACME challenges.
    pub(super) fn is_challenge(&self) -> bool {
        self.path.literal().starts_with(CHALLENGES.as_bytes())
    }
}

impl ValueTest {
    fn new(expected: &ValueMatch, cache: &mut RegexCache) -> Option<Self> {
        let regex = if expected.regex { Some(cache.get(&regex::whole(&expected.value), false)?) } else { None };
        Some(Self { name: expected.name.clone(), value: expected.value.clone(), regex })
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
        let decoded = |text: &str| path::decode(&text.replace('+', " "));
        pairs.find(|(name, _)| *name == self.name || decoded(name) == self.name).map(|(_, value)| decoded(value))
    }
}
