//! Automatic certificates with ACME HTTP-01 (RFC 8555): which certificates are requested, when they are due, and the
//! route that answers challenges. Does no I/O.
//!
//! A challenge response is the token plus the account's thumbprint. A node that knows the thumbprint can therefore
//! answer any challenge without further coordination. DNS-01, which wildcards require, is not supported.

pub mod settings;

use std::collections::{BTreeMap, BTreeSet};

use api::meta;
use api_json::{Value, json};
use api_views::Ingress;
use jiff::Timestamp;

use crate::cert_manager::{self, ManagedSecrets};
use crate::certificate::{Certificate, SecretHost};
use crate::claims::CONFIG_MAP;
use crate::gateway;
use crate::source::{Filter, LEVEL, Listener, Match, Name, PathMatch, Protocol, Route, Rule, Source};
use crate::views::gateway_api::Gateway;

/// Set this annotation to `true` on an Ingress or Gateway to issue the certificates that it refers to.
pub const ANNOTATION: &str = "kubernetes.io/tls-acme";

/// Marks a Secret that mesh manages, with the ACME directory that issued it. Secrets without it are never modified.
pub const DIRECTORY: &str = "mesh.dev/acme-directory";

/// Maximum names that CAs allow in one certificate.
pub const HOSTS_MAX: usize = 100;

/// Matches the challenge path and captures the token (RFC 8555, section 8.3). It is deliberately long, so that it
/// outranks other regular expressions in data planes of the first release. Another ACME solver uses an exact path.
const CHALLENGE_PATH: &str = r"(?:/\.well-known/acme-challenge/([A-Za-z0-9_-]+)$)";

/// A certificate to issue into a Secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredCertificate {
    /// The certificate's host names.
    pub hosts: BTreeSet<String>,
    /// References to the objects that request it.
    pub requesters: Vec<Value>,
    /// The hosts that belong to another namespace.
    pub foreign: BTreeSet<String>,
    /// Whether one of the requesters also names an issuer of cert-manager.
    pub names_issuer: bool,
}

/// The desired certificates by Secret name.
pub type DesiredCertificates = BTreeMap<Name, DesiredCertificate>;

/// Returns the certificates that an Ingress requests.
#[must_use]
pub fn of_ingress(ingress: &Value) -> DesiredCertificates {
    let spec = Ingress::of(ingress).spec();
    let mut requested = Vec::new();
    for tls in spec.tls() {
        let mut hosts: Vec<&str> = tls.hosts().iter().filter_map(Value::as_str).collect();
        if hosts.is_empty() {
            hosts.extend(spec.rules().iter().map(|rule| rule.host()));
        }
        requested.extend(hosts.into_iter().map(|host| SecretHost { secret: tls.secret_name(), host }));
    }

    desired_certificates(ingress, requested)
}

/// Returns the certificates that a Gateway or ListenerSet requests, in its own namespace only.
#[must_use]
pub fn of_gateway(gateway: &Value) -> DesiredCertificates {
    desired_certificates(gateway, gateway::own_certificates(Gateway(gateway)))
}

/// Groups the hosts that an object requests by Secret. The result is empty if the object lacks the ACME annotation or
/// is being deleted.
fn desired_certificates(object: &Value, requested: Vec<SecretHost<'_>>) -> DesiredCertificates {
    let mut desired = DesiredCertificates::new();
    if meta::annotation(object, ANNOTATION) != Some("true") || meta::is_being_deleted(object) {
        return desired;
    }

    for SecretHost { secret, host } in requested {
        if !secret.is_empty() && !host.is_empty() {
            let entry = desired.entry(Name::new(meta::namespace(object), secret)).or_default();
            entry.hosts.insert(host.to_ascii_lowercase());
        }
    }

    let metadata =
        json!({ "name": meta::name(object), "namespace": meta::namespace(object), "uid": meta::uid(object) });
    let requester =
        json!({ "apiVersion": meta::api_version(object), "kind": meta::kind(object), "metadata": metadata });
    for entry in desired.values_mut() {
        entry.requesters = vec![requester.clone()];
        entry.names_issuer = cert_manager::issuer_annotation(object).is_some();
    }
    desired
}

/// Merges `more` into `all`. A Secret that several objects name covers the hosts of all of them.
pub fn merge(all: &mut DesiredCertificates, more: DesiredCertificates) {
    for (secret, entry) in more {
        let merged = all.entry(secret).or_default();
        merged.hosts.extend(entry.hosts);
        merged.requesters.extend(entry.requesters);
        merged.names_issuer |= entry.names_issuer;
    }
}

impl DesiredCertificate {
    /// Returns whether cert-manager has been asked for the same Secret. `managed` is `None` without its CRDs: many
    /// charts name an issuer regardless.
    #[must_use]
    pub fn is_left_to_cert_manager(&self, secret: &Name, managed: Option<&ManagedSecrets>) -> bool {
        managed.is_some_and(|managed| self.names_issuer || managed.contains(secret))
    }

    /// Returns why the certificate cannot be requested, with a suggested fix.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        if let Some(host) = self.hosts.iter().find(|host| host.starts_with('*')) {
            return Some(format!(
                "wildcard certificates require a DNS-01 challenge, which cert-manager supports ({host})"
            ));
        }

        let is_local = |host: &&String| !host.contains('.') || host.parse::<std::net::IpAddr>().is_ok();
        if let Some(host) = self.hosts.iter().find(is_local) {
            return Some(format!("{host} is not a public DNS name: create the Secret yourself"));
        }

        if let Some(host) = self.foreign.first() {
            return Some(format!(
                "{host} belongs to another namespace: an administrator can share it in ConfigMap \
                 kube-system/{CONFIG_MAP}"
            ));
        }

        let count = self.hosts.len();
        if count > HOSTS_MAX {
            return Some(format!("{count} hosts exceed the limit of {HOSTS_MAX} per certificate: use several Secrets"));
        }
        None
    }
}

/// When a Secret's certificate must be issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    /// Issue it now.
    Now,
    /// Renew it at this time.
    At(Timestamp),
    /// Never, because mesh does not manage the Secret.
    Foreign,
}

/// Returns when an existing Secret's certificate is due. It is renewed after two thirds of its lifetime.
#[must_use]
pub fn due(secret: &Value, hosts: &BTreeSet<String>, directory: &str, now: Timestamp) -> Due {
    if cert_manager::has_written(secret) {
        return Due::Foreign;
    }

    let Some(issuer) = meta::annotation(secret, DIRECTORY) else { return Due::Foreign };
    let Some(certificate) = Certificate::of_secret(secret) else { return Due::Now };
    if issuer != directory || !hosts.is_subset(&certificate.names) {
        return Due::Now;
    }

    let start = certificate.not_before.as_second();
    let lifetime = certificate.not_after.as_second() - start;
    let renewal = Timestamp::from_second(start + lifetime / 3 * 2).ok();
    renewal.filter(|at| *at > now).map_or(Due::Now, Due::At)
}

/// Returns the route that answers challenges for these hosts, or `None` without hosts or a thumbprint.
#[must_use]
pub fn challenge_source(thumbprint: &str, hosts: BTreeSet<String>) -> Option<Source> {
    if hosts.is_empty() || thumbprint.is_empty() {
        return None;
    }

    let matches = vec![Match { path: PathMatch::Regex(CHALLENGE_PATH.into(), false), ..Match::default() }];
    let rule = Rule { matches, filters: vec![Filter::Challenge(thumbprint.to_owned())], ..Rule::default() };
    let route = Route { ports: vec![HTTP], hosts: hosts.into_iter().collect(), rules: vec![rule], ..Route::default() };
    let listener = Listener { port: HTTP, protocol: Protocol::Http, ..Listener::default() };
    Some(Source { needs: LEVEL, listeners: vec![listener], routes: vec![route], ..Source::default() })
}

/// The port on which CAs validate HTTP-01 challenges.
pub const HTTP: u16 = 80;

#[cfg(test)]
mod tests;
