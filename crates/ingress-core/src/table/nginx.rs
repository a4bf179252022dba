//! Orders the paths of a host as ingress-nginx does. See
//! <https://kubernetes.github.io/ingress-nginx/user-guide/ingress-path-matching/>.
//!
//! The result is a list in which the first match wins. `ImplementationSpecific` means `Prefix` there.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::matcher::PathTest;
use super::members::{Member, nginx_order, server_name};
use super::object::{Entry, Purpose};
use super::path_index::PathIndex;
use crate::regex::budget::RegexCache;
use crate::source::{Filter, PathChange, Redirect, RuleKind};
use crate::{path, regex};

/// The counterpart of a `server` in nginx's configuration.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) locations: PathIndex<Location>,
    /// Whether any Ingress has a TLS section. Plain HTTP is then redirected, even without a usable certificate.
    pub(super) has_tls: bool,
    /// Whether the host is only an alias of another.
    pub(super) is_alias: bool,
}

#[derive(Debug)]
pub(super) struct Location {
    pub(super) test: PathTest,
    pub(super) entry: Entry,
}

/// A path before it is known whether the host uses regular expressions.
struct Path<'a> {
    text: String,
    is_exact: bool,
    entry: &'a Entry,
}

impl Server {
    /// Returns `None` if the host has no Ingress.
    pub(super) fn compile(members: &[Member<'_>], cache: &mut RegexCache) -> Option<Self> {
        let (primary, members) = server_members(members)?;

        let entries = || members.iter().flat_map(|member| &member.entries);
        let of_kind = |kind| entries().filter(move |entry| entry.kind() == Some(kind));
        let mut paths = distinct_paths(of_kind(RuleKind::CatchAll).chain(entries()));
        let mut is_regex = paths.iter().any(Path::is_regex);

        // Unless an Ingress declares `/`, the host's first Ingress provides it, with its annotations.
        let first = members.first()?;
        let has_implicit_root = !paths.iter().any(Path::is_root);
        let mut fallback = None;
        if has_implicit_root {
            is_regex |= first.is_named && first.route.routing.is_some_and(|routing| routing.regex_root);
            if first.is_named {
                fallback = first.entries.iter().find(|entry| entry.kind() == Some(RuleKind::DefaultBackend));
            }
            fallback = fallback.or_else(|| of_kind(RuleKind::WwwRedirect).next());
        }

        // `app-root` is checked before any location. If there are several, that of the first location applies.
        let app_roots: Vec<&Entry> = of_kind(RuleKind::AppRoot).collect();
        let root_owner = (has_implicit_root && first.is_named).then_some(&first.route.scope.id);
        let declared = paths.iter().filter(|path| path.entry.kind() != Some(RuleKind::CatchAll));
        let mut owners = declared.map(|path| &path.entry.scope.id).chain(root_owner);
        let app_root = owners.find_map(|owner| app_roots.iter().find(|root| root.scope.id == *owner));
        let mut locations = Vec::from_iter(app_root.map(|entry| Location::new(PathTest::Exact("/".into()), entry)));

        if is_regex {
            // Both types of `/` become the same expression, and the prefix always comes first.
            paths.retain(|path| !(path.is_exact && path.text == "/"));
            locations.extend(split_prefixes(paths).iter().filter_map(|path| regex_location(path, cache)));
        } else {
            locations.extend(literal_locations(split_prefixes(paths)));
        }
        locations.extend(fallback.map(|entry| Location::new(PathTest::Any, entry)));

        let has_tls = members.iter().any(|member| member.route.routing.is_some_and(|routing| routing.has_tls));
        Some(Self {
            locations: PathIndex::new(locations, |location| &location.test),
            has_tls,
            is_alias: primary.is_some(),
        })
    }
}

/// Returns the host that the server is an alias of, if any, and its Ingresses in the order in which nginx reads them.
fn server_members<'a>(members: &'a [Member<'a>]) -> Option<(Option<&'a str>, Vec<&'a Member<'a>>)> {
    let ingresses = members.iter().filter(|member| member.route.routing.is_some());
    let is_solver = |member: &Member<'_>| member.route.purpose == Purpose::Solver;

    // Class `mesh` merges all hosts that share a name. nginx uses one of them.
    let primaries = ingresses.clone().filter(|member| !is_solver(member)).map(|member| member.primary);
    let primary = primaries.min_by_key(|primary| primary.map(server_name))?;

    let mut members: Vec<_> = ingresses.filter(|member| member.primary == primary || is_solver(member)).collect();
    members.sort_by_key(|member| nginx_order(&member.route.scope.id));
    Some((primary, members))
}

impl Location {
    fn new(test: PathTest, entry: &Entry) -> Self {
        Self { test, entry: entry.clone() }
    }
}

impl Path<'_> {
    fn is_root(&self) -> bool {
        !self.is_exact && self.text == "/"
    }

    fn is_regex(&self) -> bool {
        self.entry.rule.declared.is_some_and(|declared| declared.regex)
    }
}

/// Keeps the first entry for each path and type. Returns the longest path first, and then in reverse lexical order.
fn distinct_paths<'a>(entries: impl Iterator<Item = &'a Entry>) -> Vec<Path<'a>> {
    let mut seen = BTreeSet::new();
    let mut paths = Vec::new();
    for entry in entries {
        let Some(kind) = entry.kind().filter(|kind| kind.is_path() || *kind == RuleKind::CatchAll) else { continue };
        let text = if entry.rule.path.is_empty() { "/" } else { &entry.rule.path };
        let is_exact = kind == RuleKind::Exact;
        if seen.insert((text, is_exact)) {
            paths.push(Path { text: text.to_owned(), is_exact, entry });
        }
    }

    paths.sort_by_cached_key(|path| Reverse((path.text.len(), path.text.clone())));
    paths
}

/// Turns the prefix `/a` into the leading text `/a/` and the exact path `/a`, so that it matches whole segments.
fn split_prefixes(paths: Vec<Path<'_>>) -> Vec<Path<'_>> {
    let exact: BTreeSet<String> = paths.iter().filter(|path| path.is_exact).map(|path| path.text.clone()).collect();

    let mut split = Vec::new();
    for path in paths {
        if path.is_exact || path.is_root() || path.is_regex() {
            split.push(path);
            continue;
        }

        let slash = if path.text.ends_with('/') { "" } else { "/" };
        split.push(Path { text: format!("{}{slash}", path.text), ..path });
        if !exact.contains(&path.text) {
            split.push(Path { is_exact: true, ..path });
        }
    }
    split
}

/// Exact paths come first, then redirects from `/a` to a location `/a/`, and then the longest prefix.
fn literal_locations(mut paths: Vec<Path<'_>>) -> Vec<Location> {
    paths.sort_by_key(|path| Reverse(path.text.len()));
    let (exact, prefixes): (Vec<_>, Vec<_>) = paths.iter().partition(|path| path.is_exact);

    let mut locations = Vec::new();
    for path in &exact {
        locations.push(Location::new(PathTest::Exact(path.text.clone().into()), path.entry));
    }

    let mut taken: BTreeSet<&str> = exact.iter().map(|path| path.text.as_str()).collect();
    for path in &paths {
        let Some(bare) = path.text.strip_suffix('/') else { continue };
        if bare.is_empty() || !taken.insert(bare) {
            continue;
        }

        let to =
            Redirect { path: Some(PathChange::Full(path::encode(&path.text))), status: 301, ..Redirect::default() };
        let entry = path.entry.responding(Filter::Redirect(to));
        locations.push(Location { test: PathTest::Exact(bare.into()), entry });
    }

    for path in prefixes {
        locations.push(Location::new(PathTest::Start(path.text.clone().into()), path.entry));
    }
    locations
}

/// Reads a path of any type as a case-insensitive expression that is anchored only at its start.
fn regex_location(path: &Path<'_>, cache: &mut RegexCache) -> Option<Location> {
    if regex::is_plain(&path.text) {
        return Some(Location::new(PathTest::LooseStart(path.text.clone().into()), path.entry));
    }

    let expression = regex::nginx_location(&path.text);
    let may_compile = !path.entry.rule.declared?.uncompiled;
    if may_compile && let Some(compiled) = cache.get(&expression, true) {
        return Some(Location::new(PathTest::Regex(compiled), path.entry));
    }

    // The rule may protect its paths, so it blocks all that it could have matched.
    let test = PathTest::LooseStart(regex::literal_prefix(&expression).text.into());
    Some(Location { test, entry: path.entry.responding(Filter::Respond(503)) })
}
