//! Finds the TLS hosts whose clients get a certificate error, now or because nothing renews the certificate.

use std::collections::BTreeSet;

use api::kinds::ingress::INGRESS;
use api::kinds::secret::SECRET;
use api::meta;
use api_json::Value;
use api_views::Ingress;
use ingress_core::certificate::Certificate;
use ingress_core::{Listener, Name, Protocol, Source, host};
use jiff::Timestamp;

use super::issuers::{Issuance, Issuers};
use super::{Problem, ProxyState, Reporting};
use crate::View;

/// Checks the certificates of Ingresses and Gateways.
pub(super) struct Checker<'a> {
    view: &'a dyn View,
    proxy: &'a ProxyState,
    now: Timestamp,
    issuers: Issuers<'a>,
    /// The host patterns for which any object names a Secret.
    secured_hosts: BTreeSet<&'a str>,
}

impl<'a> Checker<'a> {
    pub(super) fn new(view: &'a dyn View, proxy: &'a ProxyState, now: Timestamp) -> Self {
        let secured = proxy.sources.values().flat_map(listeners).filter(|listener| !listener.certificates.is_empty());

        Self {
            view,
            proxy,
            now,
            issuers: Issuers::read(view),
            secured_hosts: secured.map(|listener| listener.host.as_str()).collect(),
        }
    }

    pub(super) fn check(&self, object: &Value, source: &Source) -> Vec<Problem> {
        let mut problems = Vec::new();
        let is_ingress = meta::kind(object) == INGRESS.kind();

        // The backend of a passthrough Ingress has the certificate, and a canary uses that of its primary.
        let passes_through = listeners(source).any(|listener| listener.protocol == Protocol::Passthrough);
        if is_ingress && (passes_through || listeners(source).next().is_none()) {
            return problems;
        }

        let secrets: Vec<&Name> = listeners(source).flat_map(|listener| &listener.certificates).collect();
        let issuance = self.issuers.check(object, &secrets);

        let reporting =
            if matches!(issuance, Issuance::Available) { Reporting::IfLasting } else { Reporting::Immediate };
        for listener in listeners(source) {
            // The proxy serves the first certificate.
            let secret = listener.certificates.first();
            problems.extend(secret.and_then(|secret| self.check_secret(secret, &listener.host, reporting)));
        }

        if let Issuance::Missing(problem) = issuance {
            problems.push(problem);
        }
        if is_ingress {
            problems.extend(self.check_rule_hosts(Ingress::of(object)));
        }
        problems
    }

    /// Reports a TLS Secret that is missing, unusable or expired, or that does not cover the host `pattern`.
    fn check_secret(&self, name: &Name, pattern: &str, reporting: Reporting) -> Option<Problem> {
        let subject = format!("TLS Secret {}/{}", name.namespace, name.name);
        let invalid =
            |why: String| Some(Problem::new("CertificateInvalid", format!("{subject} {why}")).reported(reporting));

        let Some(secret) = self.view.get(&SECRET, &name.namespace, &name.name) else {
            let message = format!(
                "{subject} does not exist, so clients may get a self-signed certificate; create it, or check its issuer"
            );
            return Some(Problem::new("CertificateMissing", message).reported(reporting));
        };

        if let Some(error) = self.proxy.unusable_secrets.get(name) {
            return invalid(format!("cannot be used: {error}; replace it"));
        }

        let certificate = Certificate::of_secret(&secret)?;
        if certificate.not_after < self.now {
            // An issuer has had weeks to renew it, so there is no grace period.
            let message = format!("{subject} expired at {}; renew it", certificate.not_after);
            return Some(Problem::new("CertificateInvalid", message));
        }
        if !certificate.covers(pattern) {
            let host = pattern.replace("**", "*");
            return invalid(format!(
                "does not cover host {host}; use a certificate with that subject alternative name"
            ));
        }

        None
    }

    /// Reports an Ingress that relies on its controller's default certificate, or whose `tls` misses all of its hosts.
    fn check_rule_hosts(&self, ingress: &Ingress) -> Option<Problem> {
        let tls = ingress.spec().tls();
        let hosts = ingress.spec().rules().iter().map(|rule| rule.host()).filter(|host| !host.is_empty());
        let (secured, unsecured): (Vec<&str>, Vec<&str>) =
            hosts.partition(|host| host::patterns(host).any(|pattern| self.secured_hosts.contains(pattern.as_str())));

        // A host can also lack its certificate because another namespace owns it, which is reported as such.
        let has_secret = |host: &str| {
            let mut named = tls.iter().filter(|entry| !entry.secret_name().is_empty());
            named.any(|entry| entry.hosts().is_empty() || entry.hosts().iter().any(|listed| listed == host))
        };
        let host = unsecured.into_iter().find(|host| !has_secret(host))?;

        // Serving only some of the hosts with TLS is a choice.
        let expects_default = tls.iter().any(|entry| entry.secret_name().is_empty());
        if tls.is_empty() || (!secured.is_empty() && !expects_default) {
            return None;
        }

        let message = format!("host {host} gets a self-signed certificate; list it in spec.tls with a secretName");
        Some(Problem::new("CertificateMissing", message))
    }
}

fn listeners(source: &Source) -> impl Iterator<Item = &Listener> {
    source.listeners.iter().chain(source.dedicated.iter().flat_map(|part| &part.listeners))
}
