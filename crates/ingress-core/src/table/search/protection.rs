//! Keeps a request from passing a protected rule because the controllers order or compare paths differently.

use std::borrow::Cow;
use std::sync::Arc;

use super::{Candidate, Outcome, Search, Undecided};
use crate::ingress::{HTTP, PORTS};
use crate::regex;
use crate::source::{Dialect, Filter, Rule, RuleKind, ToHttps};
use crate::table::matcher::PathTest;
use crate::table::object::Entry;

impl<'a> Search<'a> {
    /// Returns the rule that handles the request, and records the guards that it must pass as well.
    pub(super) fn protect(&mut self, selected: Candidate<'a>) -> Result<Candidate<'a>, Undecided> {
        if self.hosts().all(|host| host.restricted.is_empty()) {
            return Ok(selected);
        }

        // An Ingress's redirect exposes nothing, and the next request is checked again.
        if selected.entry.kind().is_some() && matches!(selected.entry.rule.filters[..], [Filter::Redirect(_)]) {
            return Ok(selected);
        }

        let dialect = self.dialect(selected.host);
        let mut handler = selected;

        if let Some(narrower) = self.narrower_protection(selected)? {
            // In Mesh's own order, an expression always yields to a narrower protected path.
            let yields = dialect == Dialect::Mesh && matches!(selected.test, PathTest::Regex(_));
            handler = if yields { narrower } else { self.enforce(handler, narrower) };
        }

        let in_nginx = self.nginx_protections(selected)?;
        let in_traefik = self.traefik_protections(selected)?;
        for rival in in_nginx.into_iter().chain(in_traefik).flatten() {
            // Neither controller would see a Gateway's route, which may be an exception to a wider protected path.
            let is_exception =
                selected.entry.kind().is_none() && rival.test.specificity() <= selected.test.specificity();
            if !is_exception {
                handler = self.enforce(handler, rival);
            }
        }
        Ok(handler)
    }

    /// A protected rule takes the request from a public one. If both are protected, the checks of both apply.
    fn enforce(&mut self, handler: Candidate<'a>, rival: Candidate<'a>) -> Candidate<'a> {
        // A redirect to HTTPS stays, so that the rival does not ask for a password in clear text.
        let redirects = self.request.port == HTTP && handler.entry.rule.to_https == ToHttps::Always;
        let is_public = !handler.entry.is_restricted && !redirects;
        if is_public || rival.entry.rule.is_blocked() {
            return rival;
        }

        let rule = &rival.entry.rule;
        let is_checked = self.guards.iter().chain([&handler.entry.rule]).any(|other| has_same_checks(other, rule));
        if !is_checked {
            self.guards.push(rule.clone());
        }
        handler
    }

    /// Returns a protected rule that names more of the path than the selected one. By length alone, `/(.*)` outranks
    /// `/v1` in ingress-nginx, and the prefix `/` outranks the exact path `/admin` in Traefik.
    fn narrower_protection(&mut self, selected: Candidate<'a>) -> Outcome<'a> {
        if selected.entry.has_custom_order() {
            return Ok(None);
        }

        for host in self.hosts() {
            if !host.restricted.is_empty() {
                let applies = self.table.applies(host, self.name);
                for entry in host.restricted.candidates(self.path).filter(|entry| applies(entry)) {
                    if self.competes(entry, selected) && self.covers(entry, selected.test.ignores_case())? {
                        return Ok(Some(Candidate::by_specification(host, entry)));
                    }
                }
            }
            if std::ptr::eq(host, selected.host) {
                break;
            }
        }
        Ok(None)
    }

    /// Whether a protected rule that covers the path must be enforced, although another rule was selected.
    fn competes(&self, protected: &Entry, selected: Candidate<'_>) -> bool {
        let port = self.request.port;
        let is_public = !selected.entry.is_restricted;
        if protected.has_custom_order() {
            return false;
        }

        let is_narrower = protected.matcher.path.specificity() > selected.test.specificity();
        if !protected.serves(port) {
            // A public `/` on both entry points must not expose a path that is protected on one of them.
            return is_narrower && is_public && protected.kind().is_some() && PORTS.contains(&port);
        }

        // Between duplicates that were created in the same second, only their names would decide.
        let is_twin = || {
            protected.kind().is_some()
                && protected.scope.id.created == selected.entry.scope.id.created
                && protected.matcher.rank == selected.entry.matcher.rank
        };
        is_narrower || (is_public && is_twin())
    }

    /// Whether a protected rule matches the request. If the selected rule ignores case, so does this one.
    fn covers(&mut self, protected: &Entry, ignore_case: bool) -> Result<bool, Undecided> {
        let test = &protected.matcher.path;
        let literal = test.literal();
        if !regex::starts_with(self.path, literal, ignore_case || test.ignores_case()) {
            return Ok(false);
        }

        // Many controllers read this type as leading characters, so `/wp-login` is meant to cover `/wp-login.php`.
        let is_open_ended = protected.kind() == Some(RuleKind::ImplementationSpecific)
            && matches!(test, PathTest::Segments(_))
            && !protected.rule.path.ends_with(['/', '*']);
        if is_open_ended {
            return Ok(true);
        }

        // The matcher may be case-sensitive, so it gets the path in the rule's spelling.
        let mut path = Cow::Borrowed(self.path);
        if !path.starts_with(literal) {
            path.to_mut()[..literal.len()].copy_from_slice(literal);
        }
        Ok(protected.matcher.matches(self.request, &path, &mut self.steps)?)
    }

    /// Returns the protected rules that ingress-nginx would select: on the request's own host, and on the host that
    /// it fell through to.
    fn nginx_protections(&mut self, selected: Candidate<'a>) -> Result<[Option<Candidate<'a>>; 2], Undecided> {
        let nearest = self.hosts().find(|host| host.server.is_some() || std::ptr::eq(*host, selected.host));
        let hosts = [nearest.filter(|host| !std::ptr::eq(*host, selected.host)), Some(selected.host)];

        let mut rivals = [None; 2];
        for (rival, host) in rivals.iter_mut().zip(hosts) {
            if let Some(host) = host.filter(|host| host.dialect == Dialect::Mesh && host.has_nginx_protection) {
                *rival = self
                    .by_nginx(host)?
                    .filter(|candidate| candidate.entry.is_restricted && candidate.entry.routing().for_nginx);
            }
        }
        Ok(rivals)
    }

    /// Returns the protected rules that Traefik would select: for the path as it reads it, and as a backend that
    /// decodes `%2F` does.
    fn traefik_protections(&mut self, selected: Candidate<'a>) -> Result<[Option<Candidate<'a>>; 2], Undecided> {
        let mut rivals = [None; 2];
        if selected.host.dialect == Dialect::Nginx || !self.hosts().any(|host| host.has_traefik_protection) {
            return Ok(rivals);
        }

        let paths = self.request.target.partly_decoded_path().into_iter().chain([self.path]);
        for (rival, path) in rivals.iter_mut().zip(paths) {
            let candidate = self.by_traefik(path, |host| host.dialect != Dialect::Nginx)?;
            *rival =
                candidate.filter(|candidate| candidate.entry.is_restricted && candidate.entry.routing().for_traefik);
        }
        Ok(rivals)
    }
}

fn has_same_checks(left: &Rule, right: &Rule) -> bool {
    Arc::ptr_eq(&left.object, &right.object)
        || (left.clients == right.clients
            && left.refused_clients == right.refused_clients
            && left.object.options == right.object.options)
}
