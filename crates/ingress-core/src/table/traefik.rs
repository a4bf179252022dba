//! Orders the paths of a host as Traefik 3.7 does. See
//! <https://doc.traefik.io/traefik/reference/routing-configuration/http/routing/rules-and-priority/>.
//!
//! Each path is a router, whose priority is the length of its rule, such as `Host("a.test") && PathPrefix("/a")`. A
//! prefix compares characters, not segments.

use std::cmp::Reverse;

use super::matcher::PathTest;
use super::object::Entry;
use crate::source::{PathMatcher, RuleKind};

/// The priority of an Ingress that has only a default backend.
const CATCH_ALL_PRIORITY: i64 = i32::MIN as i64;

#[derive(Debug)]
pub(super) struct Router {
    pub(super) test: PathTest,
    pub(super) entry: Entry,
    priority: i64,
}

impl Router {
    /// The greater one is tried first. Traefik leaves a tie to chance, so a protected router wins it here.
    pub(super) fn precedence(&self) -> (i64, bool) {
        (self.priority, self.entry.is_restricted)
    }

    /// Returns the router that Traefik would create for an entry. Returns `None` if the entry has no kind, as in a
    /// Gateway's route, or is the default backend of an Ingress that has rules.
    fn new(host: &str, entry: &Entry) -> Option<Self> {
        let router = |test, priority| Some(Self { test, entry: entry.clone(), priority });
        let routing = entry.routing();
        let matcher = match entry.kind()? {
            RuleKind::Exact => PathMatcher::Exact,
            RuleKind::Prefix | RuleKind::WwwRedirect => PathMatcher::Prefix,
            RuleKind::ImplementationSpecific => routing.path_matcher.unwrap_or(PathMatcher::Prefix),
            RuleKind::AppRoot => return router(entry.matcher.path.clone(), i64::MAX),
            RuleKind::CatchAll => return router(PathTest::Any, CATCH_ALL_PRIORITY),
            RuleKind::DefaultBackend => return None,
        };

        let path = entry.rule.path.as_str();
        let test = match matcher {
            // Traefik rejects an empty rule. Mesh serves it if nothing else matches.
            _ if path.is_empty() && host.is_empty() => return router(PathTest::Any, i64::MIN),
            _ if path.is_empty() => PathTest::Any,
            PathMatcher::Exact => PathTest::Exact(path.into()),
            PathMatcher::Prefix => PathTest::Start(path.into()),
            PathMatcher::Regex => entry.matcher.path.clone(),
        };
        router(test, routing.priority.unwrap_or_else(|| rule_length(host, matcher, path)))
    }
}

/// Returns the routers for a host's entries, in order of precedence.
pub(super) fn routers(host: &str, entries: &[Entry]) -> Vec<Router> {
    let mut routers: Vec<Router> = entries.iter().filter_map(|entry| Router::new(host, entry)).collect();
    routers.sort_by_key(|router| Reverse(router.precedence()));
    routers
}

fn rule_length(host: &str, matcher: PathMatcher, path: &str) -> i64 {
    let conditions = [("Host", host), (matcher.name(), path)].into_iter().filter(|(_, value)| !value.is_empty());
    let conditions: Vec<String> = conditions.map(|(name, value)| format!("{name}({value:?})")).collect();
    conditions.join(" && ").len().try_into().unwrap_or(i64::MAX)
}
