//! Wildcards that an Ingress lists only under `tls`. They describe a certificate, which other namespaces may have too,
//! so they do not reserve the hosts below them.

use std::collections::BTreeSet;

use crate::claims::Claim;
use crate::host;
use crate::source::{Listener, Route, Source};

/// Returns whether a source makes a claim only for the sake of a wildcard certificate.
pub(super) fn is_certificate_only(source: &Source, claim: &Claim) -> bool {
    if claim.claimant.gateway.is_some() || !claim.host.starts_with('*') {
        return false;
    }

    let dedicated = source.dedicated.iter().flat_map(|part| &part.routes);
    let hosts = routed_hosts(source.routes.iter().chain(dedicated));

    // An Ingress whose rules have no host does serve every host of its certificate.
    !hosts.contains(claim.host.as_str()) && hosts != BTreeSet::from([""])
}

/// Replaces the listeners of a wildcard that another namespace holds with listeners for the Ingress's own hosts below
/// it. Changes nothing if it has no such host.
pub(super) fn narrow(wildcard: &str, listeners: &mut Vec<Listener>, routes: &mut [Route]) {
    let mut hosts = routed_hosts(routes.iter());
    hosts.retain(|host| host::matches_pattern(wildcard, host));
    if hosts.is_empty() {
        return;
    }

    let wide: Vec<Listener> = listeners.extract_if(.., |listener| listener.host == wildcard).collect();
    for listener in wide {
        listeners.extend(hosts.iter().map(|host| Listener { host: (*host).to_owned(), ..listener.clone() }));
    }

    for route in routes {
        route.hosts.retain(|host| host != wildcard);
    }
}

/// Returns the hosts that have paths. A route that only restricts whole hosts also lists the TLS hosts.
fn routed_hosts<'a>(routes: impl Iterator<Item = &'a Route>) -> BTreeSet<&'a str> {
    let is_restriction =
        |route: &Route| route.rules.iter().flat_map(|rule| &rule.matches).any(|matching| matching.whole_host);

    routes.filter(|route| !is_restriction(route)).flat_map(|route| &route.hosts).map(String::as_str).collect()
}
