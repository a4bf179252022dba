//! Recognizes the routes with which another ACME client, such as cert-manager, answers HTTP-01 challenges. See
//! <https://cert-manager.io/docs/configuration/acme/http01/>.

use crate::ingress::CHALLENGES;
use crate::options::{Access, Options};
use crate::source::{Match, PathMatch, Route, Rule};

/// The start of the name of each Service that cert-manager creates for a challenge.
const SERVICE_PREFIX: &str = "cm-acme-http-solver-";

/// Returns whether this is the path of a single challenge (RFC 8555, section 8.3).
pub(crate) fn is_token_path(path: &str) -> bool {
    let token = path.strip_prefix(CHALLENGES).and_then(|rest| rest.strip_prefix('/')).unwrap_or_default();
    !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Returns whether a route does nothing but answer challenges.
pub(crate) fn is_solver(route: &Route) -> bool {
    let has_plain_hosts = route.alias_of.is_none() && route.hosts.iter().all(|host| !host.starts_with('*'));
    has_plain_hosts && !route.rules.is_empty() && route.rules.iter().all(matches_only_tokens)
}

fn matches_only_tokens(rule: &Rule) -> bool {
    let is_token = |conditions: &Match| matches!(&conditions.path, PathMatch::Exact(path) if is_token_path(path));
    !rule.matches.is_empty() && rule.matches.iter().all(is_token)
}

/// Returns the options for a path that cert-manager has added to an Ingress, or `None` for any other rule.
///
/// A CA has no credentials, and ingress-nginx asks for none at such a path. An allowlist still applies, as it does
/// there. The backend must be a solver, so that no request reaches the application without authentication.
pub(crate) fn options(rule: &Rule, of_ingress: &Options) -> Option<Options> {
    let [backend] = &rule.backends[..] else { return None };
    if !backend.service.name.starts_with(SERVICE_PREFIX) || !matches_only_tokens(rule) {
        return None;
    }

    let access = Access { basic: None, external: None, client_ca: None, ..of_ingress.access.clone() };
    Some(Options { access, ..of_ingress.clone() })
}

#[cfg(test)]
mod tests;
