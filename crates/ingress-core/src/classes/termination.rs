//! Decides for which of Traefik's hosts the proxy terminates TLS on shared ports.
//!
//! A browser reuses an HTTP/2 connection for every host that its certificate covers (RFC 9113, section 9.1.1). If the
//! connection ended at Traefik, the requests for Mesh's hosts would get 404. The proxy therefore presents such a
//! certificate itself, and chooses the receiver for each request.

use std::collections::{BTreeMap, BTreeSet};

use api::meta;
use api_json::Value;

use super::shared_ports::{Receiver, SharedPorts, object_hosts};
use crate::host::matches_pattern;
use crate::ingress;
use crate::source::Name;
use crate::views::traefik::{Certificate, Domain, IngressRoute, TlsOption, TlsStore};

/// The resources with Traefik's cluster-wide TLS settings. Only the objects named `default` apply to all routes.
pub const TLS_PLURALS: [&str; 2] = ["tlsstores", "tlsoptions"];

/// The start of the Ingress annotations that correspond to a route's `tls` field.
const TLS_ANNOTATION: &str = "traefik.ingress.kubernetes.io/router.tls.";

/// The outcome for the certificates that cover hosts of both controllers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Termination {
    /// Traefik's hosts whose TLS the proxy terminates, each with its Secret.
    pub hosts: BTreeMap<String, Name>,
    /// Mesh's hosts that browsers may still request from Traefik, each with a host whose connection they would reuse.
    pub misdirected: BTreeMap<String, String>,
}

/// The TLS configuration in Traefik's objects.
#[derive(Debug, Default)]
pub struct TraefikTls {
    /// The Secrets that any object names. Traefik chooses among all of them by SNI.
    secrets: BTreeSet<Name>,
    default_secret: Option<Name>,
    /// The names of the certificates that Traefik orders itself.
    ordered: Vec<BTreeSet<String>>,
    /// The hosts whose handshake must reach Traefik.
    own_handshake: BTreeSet<String>,
    /// Whether that holds for all hosts.
    needs_every_handshake: bool,
}

impl TraefikTls {
    /// Adds an Ingress, a route, a TLSStore or a TLSOption.
    pub fn add(&mut self, object: &Value) {
        match (meta::kind(object), meta::name(object)) {
            ("Ingress", _) => self.add_ingress(object),
            ("TLSStore", "default") => self.add_store(TlsStore(object)),
            ("TLSOption", "default") => {
                let option = TlsOption(object);
                self.needs_every_handshake |= option.client_auth().is_object() || option.sni_strict();
            }
            (kind, _) => self.add_route(kind, IngressRoute(object)),
        }
    }

    fn add_store(&mut self, store: TlsStore<'_>) {
        let namespace = meta::namespace(store.0);
        let secret = |certificate: Certificate<'_>| Some(Name::new(namespace, certificate.secret_name()?));

        self.secrets.extend(store.certificates().into_iter().filter_map(secret));
        self.default_secret = secret(store.default_certificate());
        self.ordered.push(domain_names(store.generated_domain()));
    }

    fn add_route(&mut self, kind: &str, route: IngressRoute<'_>) {
        if let Some(name) = route.secret_name() {
            self.secrets.insert(Name::new(meta::namespace(route.0), name));
        }

        let has_resolver = route.cert_resolver().is_some();
        if has_resolver {
            self.ordered.extend(route.domains().into_iter().map(domain_names));
        }

        let has_options = route.tls_options().is_some_and(|name| name != "default");
        if kind != "IngressRoute" || has_resolver || has_options {
            self.own_handshake.extend(object_hosts(route.0));
        }
    }

    fn add_ingress(&mut self, object: &Value) {
        self.secrets.extend(ingress::secrets(object).map(|name| Name::new(meta::namespace(object), name)));

        for (name, value) in meta::annotations(object) {
            let Some(setting) = name.strip_prefix(TLS_ANNOTATION) else { continue };
            self.own_handshake.extend(object_hosts(object));

            if setting.starts_with("domains.") {
                self.ordered.push(value.split(',').map(|domain| domain.trim().to_owned()).collect());
            }
        }
    }

    /// Iterates over the Secrets that Traefik may present.
    pub fn secrets(&self) -> impl Iterator<Item = &Name> {
        self.secrets.iter().chain(&self.default_secret)
    }

    /// Decides for each of Traefik's hosts. `names_in` returns the DNS names of a Secret's certificate.
    pub fn decide(&self, shared: &SharedPorts, names_in: impl Fn(&Name) -> BTreeSet<String>) -> Termination {
        let stored = self.secrets.iter().map(|secret| (Some(secret), names_in(secret)));
        let ordered = self.ordered.iter().map(|names| (None, names.clone()));
        let default = self.default_secret.iter().map(|secret| (Some(secret), names_in(secret)));
        let certificates: Vec<_> = stored.chain(ordered).chain(default).collect();

        let mut termination = Termination::default();
        for host in shared.hosts_of(Receiver::Traefik) {
            // Traefik prefers an exact name to a wildcard.
            let covering = certificates.iter().filter(|(_, names)| covers(names, host));
            let Some((secret, names)) = covering.min_by_key(|(_, names)| !names.contains(host)) else { continue };

            let mut also_covered =
                shared.hosts_of(Receiver::Mesh).filter(|mesh_host| covers(names, mesh_host)).peekable();
            if also_covered.peek().is_none() {
                continue;
            }

            let may_terminate = !self.needs_every_handshake && !self.own_handshake.contains(host);
            if may_terminate && let Some(secret) = *secret {
                termination.hosts.insert(host.to_owned(), secret.clone());
            } else {
                termination.misdirected.extend(also_covered.map(|mesh_host| (mesh_host.to_owned(), host.to_owned())));
            }
        }

        termination
    }
}

fn covers(names: &BTreeSet<String>, host: &str) -> bool {
    names.iter().any(|name| !name.is_empty() && matches_pattern(name, host))
}

fn domain_names(domain: Domain<'_>) -> BTreeSet<String> {
    domain.sans().into_iter().chain(domain.main().map(str::to_owned)).collect()
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn a_certificate_for_both_controllers_is_terminated_or_reported() {
        let object = |kind: &str, spec: Value| json!({ "kind": kind, "metadata": { "name": "default" }, "spec": spec });
        let route =
            |tls: Value| object("IngressRoute", json!({ "routes": [{ "match": "Host(`t.home`)" }], "tls": tls }));
        let store = object("TLSStore", json!({ "defaultCertificate": { "secretName": "*.home" } }));
        let client_auth = object("TLSOption", json!({ "clientAuth": {} }));

        let hosts = [("t.home".to_owned(), Receiver::Traefik), ("m.home".to_owned(), Receiver::Mesh)].into();
        let shared = SharedPorts { hosts, ..SharedPorts::default() };

        // Each Secret has the name of the host that its certificate is for.
        for (objects, is_terminated, is_reported) in [
            (vec![route(json!({}))], false, false),
            (vec![route(json!({ "secretName": "*.home" }))], true, false),
            (vec![route(json!({})), store.clone()], true, false),
            (vec![route(json!({ "secretName": "t.home" })), store.clone()], false, false),
            (vec![route(json!({ "options": { "name": "mtls" } })), store.clone()], false, true),
            (vec![route(json!({})), store, client_auth], false, true),
            (vec![route(json!({ "certResolver": "acme", "domains": [{ "main": "*.home" }] }))], false, true),
        ] {
            let mut tls = TraefikTls::default();
            objects.iter().for_each(|object| tls.add(object));
            let termination = tls.decide(&shared, |secret| [secret.name.clone()].into());

            assert_eq!(termination.hosts.contains_key("t.home"), is_terminated, "{objects:?}");
            assert_eq!(termination.misdirected.contains_key("m.home"), is_reported, "{objects:?}");
        }
    }
}
