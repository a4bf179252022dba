//! Selects the rule for one request, in two steps.
//!
//! First the dialect of the host selects a rule. Then `protection` looks for rules that someone could expect to protect
//! the path, and enforces them too. A host without protected rules skips the second step.

mod protection;

use std::sync::Arc;

use super::matcher::{PathTest, Tier};
use super::object::Entry;
use super::traefik::Router;
use super::virtual_host::VirtualHost;
use super::{RouteMatch, RouteRequest, Table};
use crate::ingress::PORTS;
use crate::regex::{self, OutOfSteps, Steps};
use crate::source::{Dialect, Filter, Rule, ToHttps};

/// Why it is unknown which rule applies to a request.
#[derive(Debug)]
pub(super) enum Undecided {
    OutOfSteps,
    /// The path has a line break, where the engines of nginx, Traefik and Mesh disagree about `.` and `$`.
    LineBreak,
}

impl Undecided {
    pub(super) fn status(&self) -> u16 {
        match self {
            Self::OutOfSteps => 503,
            Self::LineBreak => 400,
        }
    }
}

impl From<OutOfSteps> for Undecided {
    fn from(_: OutOfSteps) -> Self {
        Self::OutOfSteps
    }
}

/// An entry that matches the request.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    host: &'a VirtualHost,
    entry: &'a Entry,
    /// The test that matched, which depends on the dialect.
    test: &'a PathTest,
}

type Outcome<'a> = Result<Option<Candidate<'a>>, Undecided>;

struct Search<'a> {
    table: &'a Table,
    request: &'a RouteRequest<'a>,
    /// The request's host.
    name: &'a str,
    /// The decoded path.
    path: &'a [u8],
    /// The most specific host that matches `name`.
    nearest: Option<&'a VirtualHost>,
    steps: Steps,
    guards: Vec<Arc<Rule>>,
}

/// Returns the rule for a request with the other rules whose checks it must pass, or `None` if no rule matches.
pub(super) fn find(table: &Table, request: &RouteRequest<'_>) -> Result<Option<RouteMatch>, Undecided> {
    let name = request.target.host();
    let mut search = Search {
        table,
        request,
        name,
        path: request.target.decoded_path(),
        nearest: table.hosts.matching(name).next().map(Arc::as_ref),
        steps: Steps::default(),
        guards: Vec::new(),
    };
    if let Some(challenge) = search.challenge()? {
        return Ok(Some(challenge));
    }

    let selected = search.select()?;
    if let Some(block) = search.whole_host_rule(selected, |host| &host.blocks) {
        return Ok(Some(search.finish(block)));
    }

    let Some(selected) = selected else { return Ok(None) };
    let protected = search.protect(selected)?;
    Ok(Some(search.finish(protected)))
}

impl<'a> Candidate<'a> {
    fn by_specification(host: &'a VirtualHost, entry: &'a Entry) -> Self {
        Self { host, entry, test: &entry.matcher.path }
    }
}

impl<'a> Search<'a> {
    /// Iterates over the hosts that match the request, most specific first.
    fn hosts(&self) -> impl Iterator<Item = &'a VirtualHost> + use<'a> {
        // Most searches end at the first host, and so need no further lookup.
        self.nearest.into_iter().chain(self.table.hosts.matching(self.name).skip(1).map(Arc::as_ref))
    }

    fn dialect(&self, host: &VirtualHost) -> Dialect {
        if PORTS.contains(&self.request.port) { host.dialect } else { Dialect::Mesh }
    }

    /// ACME challenges come before all other rules: first those of another client, then Mesh's own.
    fn challenge(&mut self) -> Result<Option<RouteMatch>, Undecided> {
        if !self.path.starts_with(crate::ingress::CHALLENGES.as_bytes()) {
            return Ok(None);
        }

        if let Some(host) = self.nearest
            && let Some(solver) = self.by_specification(host)?
            // A solver's HTTPRoute is in no other order.
            && (solver.entry.matcher.rank.tier == Tier::Solver || self.is_unordered_solver(solver))
        {
            return Ok(Some(self.finish(solver)));
        }

        let Some(entry) = self.table.challenges.get(self.name) else { return Ok(None) };
        let is_match = entry.has_port(self.request.port) && entry.matcher.path.matches(self.path, &mut self.steps)?;
        Ok(is_match.then(|| self.route_match(self.name.into(), entry, &entry.matcher.path)))
    }

    fn is_unordered_solver(&self, Candidate { host, entry, .. }: Candidate<'_>) -> bool {
        self.dialect(host) != Dialect::Mesh && entry.kind().is_none()
    }

    /// Tries each matching host under its own dialect.
    fn select(&mut self) -> Outcome<'a> {
        let mut has_tried_nginx = false;
        for host in self.hosts() {
            let selected = match self.dialect(host) {
                Dialect::Mesh => self.by_mesh(host)?,
                // nginx selects one server, and never tries another.
                Dialect::Nginx if has_tried_nginx => continue,
                Dialect::Nginx => {
                    has_tried_nginx = true;
                    self.by_nginx(self.nginx_server(host))?
                }
                Dialect::Traefik => self.by_traefik(self.traefik_path(), |host| host.dialect == Dialect::Traefik)?,
            };
            if selected.is_some() {
                return Ok(selected);
            }
            if let Some(fallback) = self.instead_of_not_found(host)? {
                return Ok(Some(fallback));
            }
        }
        Ok(None)
    }

    /// Where the class's controller responds with 404, Mesh still redirects to a rule for HTTPS, and reads `/a/*` as a
    /// prefix.
    fn instead_of_not_found(&mut self, host: &'a VirtualHost) -> Outcome<'a> {
        if self.dialect(host) == Dialect::Mesh {
            return Ok(None);
        }
        let candidate = self.by_specification(host)?;
        Ok(candidate.filter(|candidate| {
            !candidate.entry.serves(self.request.port) || candidate.entry.rule.path.ends_with("/*")
        }))
    }

    /// Selects a rule in Mesh's dialect. The order is that of the specifications, unless the choice involves an Ingress
    /// that sets its order with Traefik's annotations.
    fn by_mesh(&mut self, host: &'a VirtualHost) -> Outcome<'a> {
        let by_specification = self.by_specification(host)?;
        if !host.has_custom_order || by_specification.is_some_and(|candidate| candidate.entry.kind().is_none()) {
            return Ok(by_specification);
        }

        let by_traefik = self.by_traefik(self.traefik_path(), |other| std::ptr::eq(other, host))?;
        let is_custom = by_traefik.iter().chain(&by_specification).any(|candidate| candidate.entry.has_custom_order());
        Ok(if is_custom { by_traefik.or(by_specification) } else { by_specification })
    }

    /// Selects the most specific rule that matches, as the Ingress and Gateway API specifications require.
    fn by_specification(&mut self, host: &'a VirtualHost) -> Outcome<'a> {
        let port = self.request.port;
        let applies = self.table.applies(host, self.name);

        // A rule that only redirects on this port yields to an equal one that is served on it.
        let mut redirecting: Option<&Entry> = None;
        for entry in host.entries.candidates(self.path).filter(|entry| entry.has_port(port) && applies(entry)) {
            if redirecting.is_some_and(|first| first.matcher.rank != entry.matcher.rank) {
                break;
            }
            if !entry.matcher.matches(self.request, self.path, &mut self.steps)? {
                continue;
            }
            if entry.serves(port) {
                return Ok(Some(Candidate::by_specification(host, entry)));
            }
            redirecting.get_or_insert(entry);
        }
        Ok(redirecting.map(|entry| Candidate::by_specification(host, entry)))
    }

    /// nginx prefers a wildcard in `server-alias` to the wildcard of a rule, even to a longer one.
    fn nginx_server(&self, nearest: &'a VirtualHost) -> &'a VirtualHost {
        if !nearest.pattern.starts_with('*') {
            return nearest;
        }

        let is_alias = |host: &&VirtualHost| {
            host.dialect == Dialect::Nginx
                && host.server.as_ref().is_some_and(|server| server.is_alias)
                && self.table.first(host, &host.entries, self.request.port, self.name).is_some()
        };
        self.hosts().find(is_alias).unwrap_or(nearest)
    }

    /// Selects the first of the host's locations that matches, as nginx does.
    fn by_nginx(&mut self, host: &'a VirtualHost) -> Outcome<'a> {
        let Some(server) = &host.server else { return Ok(None) };

        let applies = self.table.applies(host, self.name);
        for location in server.locations.candidates(self.path) {
            let entry = &location.entry;
            if entry.has_port(self.request.port) && applies(entry) && self.matches(&location.test, self.path)? {
                return Ok(Some(Candidate { host, entry, test: &location.test }));
            }
        }
        Ok(None)
    }

    fn traefik_path(&self) -> &'a [u8] {
        self.request.target.partly_decoded_path().unwrap_or(self.path)
    }

    /// Traefik has one list for all hosts, so a long path of a wildcard can outrank the host's own rules.
    fn by_traefik(&mut self, path: &[u8], includes: impl Fn(&VirtualHost) -> bool) -> Outcome<'a> {
        let mut best: Option<(&VirtualHost, &Router)> = None;
        for host in self.hosts().filter(|host| !host.routers.is_empty() && includes(host)) {
            let applies = self.table.applies(host, self.name);
            for router in host.routers.candidates(path) {
                if best.is_some_and(|(_, best)| best.precedence() >= router.precedence()) {
                    break;
                }

                // A priority must not let one namespace take requests from another's more specific host.
                let entry = &router.entry;
                let may_outrank = best.is_none_or(|(_, best)| best.entry.scope.claimant == entry.scope.claimant);
                if may_outrank
                    && entry.serves(self.request.port)
                    && applies(entry)
                    && self.matches(&router.test, path)?
                {
                    best = Some((host, router));
                }
            }
        }
        Ok(best.map(|(host, router)| Candidate { host, entry: &router.entry, test: &router.test }))
    }

    /// Applies a test on behalf of another controller.
    fn matches(&mut self, test: &PathTest, path: &[u8]) -> Result<bool, Undecided> {
        if matches!(test, PathTest::Regex(_))
            && regex::starts_with(path, test.literal(), test.ignores_case())
            && path.contains(&b'\n')
        {
            return Err(Undecided::LineBreak);
        }
        Ok(test.matches(path, &mut self.steps)?)
    }

    /// Returns a rule for the whole of the selected host, or of a more specific one that the request fell through.
    fn whole_host_rule(
        &self,
        selected: Option<Candidate<'a>>,
        rules: fn(&VirtualHost) -> &[Entry],
    ) -> Option<Candidate<'a>> {
        for host in self.hosts() {
            if let Some(entry) = self.table.first(host, rules(host), self.request.port, self.name) {
                return Some(Candidate::by_specification(host, entry));
            }
            if selected.is_some_and(|selected| std::ptr::eq(selected.host, host)) {
                break;
            }
        }
        None
    }

    /// Builds the result for the selected rule, with the redirect to HTTPS and the client CA that its host adds.
    fn finish(&mut self, selected: Candidate<'a>) -> RouteMatch {
        let Candidate { host, entry, test } = selected;
        let mut route = self.route_match(host.pattern.clone(), entry, test);

        let has_tls = host.server.as_ref().is_some_and(|server| server.has_tls);
        if has_tls && route.to_https == ToHttps::WithCertificate && entry.routing().dialect == Dialect::Nginx {
            route.to_https = ToHttps::Always;
        }

        // An ACME server that fetches a challenge has no client certificate.
        let of_host = if entry.matcher.is_challenge() {
            None
        } else {
            self.whole_host_rule(Some(selected), |host| &host.client_cas).map(|requirement| requirement.entry)
        };

        // An Ingress can name its own CA, but cannot make the certificate optional where its host requires one.
        let requirements = [entry].into_iter().chain(of_host).filter(|entry| entry.certificate_leniency().is_some());
        let strictest = requirements.min_by_key(|entry| entry.certificate_leniency());
        route.client_ca = strictest.map(|entry| entry.rule.object.clone());
        route
    }

    /// Builds the result for an entry. The rest of the path and the captures are computed only if a filter reads them.
    fn route_match(&mut self, host: Arc<str>, entry: &Entry, test: &PathTest) -> RouteMatch {
        let rule = &entry.rule;
        let mut filters = rule.filters.iter().chain(rule.backends.iter().flat_map(|backend| &backend.filters));
        let reads_path =
            filters.any(|filter| matches!(filter, Filter::Rewrite(_) | Filter::Redirect(_) | Filter::Challenge(_)));

        RouteMatch {
            rule: rule.clone(),
            guards: std::mem::take(&mut self.guards),
            to_https: rule.to_https,
            rest: if reads_path { test.rest(self.path).to_vec() } else { Vec::new() },
            captures: match test {
                PathTest::Regex(regex) if reads_path => regex.captures(self.path),
                _ => Vec::new(),
            },
            host,
            client_ca: None,
        }
    }
}
