//! Evaluates Gateways and their listeners. See <https://gateway-api.sigs.k8s.io/reference/spec/#listener>.

use std::sync::Arc;

use api::meta;
use api::selector::Labels;
use api_json::Value;
use api_views::Secret;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::evaluator::TrackedLookup;
use super::reference::{self, Referrer};
use super::service::{self, Addresses};
use super::{Fault, GROUP, class};
use crate::certificate::SecretHost;
use crate::claims::{Claim, Claimant, Grant};
use crate::source::{self, Dedicated, LEVEL, Name, Protocol, Source};
use crate::views::gateway_api::{self, Reference};

/// A Gateway of one of mesh's classes.
#[derive(Debug)]
pub(super) struct Gateway {
    pub(super) object: Arc<Value>,
    pub(super) listeners: Vec<Listener>,
    /// Set if its parameters or addresses are unsupported.
    pub(super) rejection: Option<Fault>,
    /// Its dedicated addresses, or `None` if it shares those of the nodes.
    pub(super) addresses: Option<Addresses>,
}

/// A Gateway's listener.
#[derive(Debug, PartialEq)]
pub(super) struct Listener {
    spec: Value,
    pub(super) port: u16,
    protocol: Protocol,
    /// The host name, as a pattern of [`crate::host`].
    pub(super) host: String,
    certificates: Vec<Name>,
    /// The route kinds that it accepts.
    pub(super) kinds: Vec<&'static str>,
    /// Why the listener is not accepted.
    pub(super) rejection: Option<Fault>,
    /// The reason for a conflict with another listener.
    pub(super) conflict: Option<&'static str>,
    /// A reference that cannot be resolved.
    pub(super) unresolved: Option<Fault>,
}

/// Returns a listener's protocol and the route kinds that it supports.
pub(super) fn protocol(spec: gateway_api::Listener<'_>) -> Option<(Protocol, &'static [&'static str])> {
    match spec.protocol() {
        "HTTP" => Some((Protocol::Http, &["HTTPRoute", "GRPCRoute"])),
        "HTTPS" => Some((Protocol::Https, &["HTTPRoute", "GRPCRoute"])),
        "TLS" => Some((Protocol::Passthrough, &["TLSRoute"])),
        _ => None,
    }
}

fn terminates_tls(spec: gateway_api::Listener<'_>) -> bool {
    spec.tls_mode() != "Passthrough"
}

/// Converts a Gateway API host name to a pattern. Its wildcards match several labels.
pub(super) fn pattern(host: &str) -> String {
    let host = host.to_ascii_lowercase();
    if host.starts_with('*') { format!("*{host}") } else { host }
}

impl Gateway {
    /// Evaluates a Gateway of one of Mesh's classes. If the Gateway is rejected, so are all its listeners.
    pub(super) fn read(object: Arc<Value>, class: &Value, lookup: &TrackedLookup<'_>) -> Self {
        let gateway = gateway_api::Gateway(&object);
        let mut listeners: Vec<_> =
            gateway.listeners().into_iter().map(|spec| Listener::read(spec, gateway, lookup)).collect();
        reject_conflicts(&mut listeners);

        let mut addresses = None;
        if class::is_dedicated(class) {
            let service = lookup.get("services", &service::name(&object)).unwrap_or_default();
            addresses = Some(Addresses::of(gateway, &service.into()));
        }

        let rejection = match gateway.parameters().name() {
            "" if addresses.is_some() => service::unsupported(gateway),
            "" => None,
            name => Some(Fault::new("InvalidParameters", format!("{name}: Gateway parameters are not supported"))),
        };
        if let Some(fault) = &rejection {
            for listener in &mut listeners {
                listener.rejection = Some(Fault::new("Invalid", &fault.message));
            }
        }

        Self { object, listeners, rejection, addresses }
    }

    pub(super) fn is_dedicated(&self) -> bool {
        self.addresses.is_some()
    }

    /// Returns everything that its routes depend on.
    pub(super) fn for_routes(&self) -> (&[Listener], bool) {
        (&self.listeners, self.is_dedicated())
    }

    pub(super) fn name(&self) -> Name {
        Name::new(meta::namespace(&self.object), meta::name(&self.object))
    }

    /// Returns the claimant for the hosts of this Gateway's listeners.
    pub(super) fn claimant(&self) -> Claimant {
        let name = self.name();
        Claimant { namespace: name.namespace.clone(), gateway: Some(name), listener: true }
    }

    pub(super) fn served_listeners(&self) -> impl Iterator<Item = &Listener> {
        self.listeners.iter().filter(|listener| listener.is_served())
    }

    /// Returns the certificate Secrets of the served listeners.
    pub(super) fn secrets(&self) -> impl Iterator<Item = Name> + '_ {
        self.served_listeners().flat_map(|listener| listener.certificates.iter().cloned())
    }

    /// Returns what the Gateway contributes to the routing table: its served listeners and its claims to hosts.
    pub(super) fn source(&self) -> Source {
        let served = self.served_listeners().map(|listener| source::Listener {
            port: listener.port,
            protocol: listener.protocol,
            host: listener.host.clone(),
            certificates: listener.certificates.clone(),
            claimant: Some(self.claimant()),
        });
        let listeners = served.collect();

        // A listener claims its host while it still waits for a certificate.
        let claim =
            |listener: &Listener| (Claim { host: listener.host.clone(), claimant: self.claimant() }, Grant::default());
        let claims = self.listeners.iter().map(claim).collect();
        let created = gateway_api::Gateway(&self.object).metadata().creation_timestamp().to_owned();
        let source = Source { needs: LEVEL, created, claims, ..Source::default() };

        let Some(dedicated) = &self.addresses else { return Source { listeners, ..source } };
        let addresses = [&dedicated.outside[..], &dedicated.inside[..]].concat();
        Source {
            dedicated: vec![Dedicated { gateway: self.name(), addresses, listeners, ..Dedicated::default() }],
            ..source
        }
    }

    /// Returns the hosts of more specific listeners on the same port, even if those are not served.
    pub(super) fn narrower_hosts(&self, listener: &Listener) -> Vec<String> {
        let same_port = self.listeners.iter().filter(|other| other.port == listener.port);
        let is_narrower =
            |other: &&Listener| other.host != listener.host && super::attach::covers(&listener.host, &other.host);
        same_port.filter(is_narrower).map(|other| other.host.clone()).collect()
    }
}

/// Rejects each listener that cannot share its port with another one.
fn reject_conflicts(listeners: &mut [Listener]) {
    // All conflicts are found first, because a rejection would hide that its listener is unsupported.
    let mut conflicts = Vec::new();
    for (index, listener) in listeners.iter().enumerate() {
        let mut others = listeners[..index].iter().chain(&listeners[index + 1..]);
        conflicts.push(others.find_map(|other| listener.conflict_with(other)));
    }

    for (listener, conflict) in listeners.iter_mut().zip(conflicts) {
        let Some(reason) = conflict else { continue };
        listener.conflict = Some(reason);
        listener.rejection = Some(Fault::new(reason, "another listener has this port"));
    }
}

impl Listener {
    /// Evaluates a listener. One that Mesh cannot serve is returned with its `rejection` set.
    fn read(spec: gateway_api::Listener<'_>, gateway: gateway_api::Gateway<'_>, lookup: &TrackedLookup<'_>) -> Self {
        let supported = protocol(spec);
        let (protocol, kinds) = supported.unwrap_or_default();
        let mut listener = Self {
            spec: spec.0.clone(),
            port: spec.port().unwrap_or_default(),
            protocol,
            host: pattern(spec.hostname()),
            certificates: Vec::new(),
            kinds: kinds.to_vec(),
            rejection: None,
            conflict: None,
            unresolved: None,
        };
        if supported.is_none() {
            let detail = format!("protocol {} is not supported", spec.protocol());
            listener.rejection = Some(Fault::new("UnsupportedProtocol", detail));
            return listener;
        }

        listener.restrict_kinds(&spec.allowed_kinds());
        if protocol == Protocol::Https && requires_client_certificates(gateway, listener.port) {
            let detail = "client certificate validation is not supported, and the listener would be open without it";
            listener.rejection = Some(Fault::new("UnsupportedValue", detail));
            return listener;
        }

        match protocol {
            Protocol::Https if terminates_tls(spec) => {
                listener.read_certificates(&spec.certificate_refs(), gateway.metadata().namespace(), lookup)
            }
            Protocol::Passthrough if !terminates_tls(spec) => {}
            Protocol::Http => {}
            _ => {
                listener.kinds.clear();
                listener.rejection =
                    Some(Fault::new("UnsupportedValue", "this TLS mode is not supported for this protocol"));
            }
        }
        listener
    }

    pub(super) fn spec(&self) -> gateway_api::Listener<'_> {
        gateway_api::Listener(&self.spec)
    }

    /// Restricts the supported route kinds to those in `allowedRoutes`.
    fn restrict_kinds(&mut self, requested: &[Reference<'_>]) {
        if requested.is_empty() {
            return;
        }

        let names_kind =
            |entry: &Reference<'_>, kind: &str| ["", GROUP].contains(&entry.group()) && entry.kind() == kind;
        let unsupported = requested.iter().find(|entry| !self.kinds.iter().any(|kind| names_kind(entry, kind)));
        if let Some(entry) = unsupported {
            self.unresolved = Some(Fault::new("InvalidRouteKinds", format!("{} cannot be attached", entry.kind())));
        }

        self.kinds.retain(|kind| requested.iter().any(|entry| names_kind(entry, kind)));
    }

    fn read_certificates(&mut self, references: &[Reference<'_>], namespace: &str, lookup: &TrackedLookup<'_>) {
        if references.is_empty() {
            self.unresolved = Some(Fault::new("InvalidCertificateRef", "no certificate is specified"));
        }

        for reference in references {
            match resolve_certificate(*reference, namespace, lookup) {
                Ok(secret) => self.certificates.push(secret),
                Err(fault) => self.unresolved = Some(fault),
            }
        }
    }

    /// Listeners on one port must use the same protocol and distinct hosts.
    fn conflict_with(&self, other: &Self) -> Option<&'static str> {
        if self.port != other.port {
            return None;
        }

        let both_are_tls = self.protocol == Protocol::Passthrough && other.protocol == Protocol::Passthrough;
        if both_are_tls && terminates_tls(self.spec()) != terminates_tls(other.spec()) {
            return Some("ProtocolConflict");
        }

        // An unsupported listener does not occupy its port.
        if self.is_unsupported() || other.is_unsupported() {
            return None;
        }

        let is_secure = |listener: &Self| listener.protocol != Protocol::Http;
        if is_secure(self) != is_secure(other) {
            return Some("ProtocolConflict");
        }
        (self.host == other.host).then_some("HostnameConflict")
    }

    fn is_unsupported(&self) -> bool {
        self.rejection.as_ref().is_some_and(|fault| fault.reason.starts_with("Unsupported"))
    }

    /// Returns whether routes may attach, even if the listener lacks a certificate.
    pub(super) fn is_accepted(&self) -> bool {
        self.rejection.is_none()
    }

    /// Returns whether the listener receives requests.
    pub(super) fn is_served(&self) -> bool {
        self.rejection.is_none() && (self.protocol != Protocol::Https || !self.certificates.is_empty())
    }

    /// Returns whether routes from this namespace may attach.
    pub(super) fn allows_namespace(
        &self,
        namespace: &str,
        gateway_namespace: &str,
        lookup: &TrackedLookup<'_>,
    ) -> bool {
        match self.spec().allowed_namespaces() {
            "All" => true,
            "Selector" => {
                let selector = self.spec().namespace_selector().map(Labels::from_object);
                let object = lookup.get("namespaces", &Name::new("", namespace)).unwrap_or_default();
                let labels: Vec<(&str, &str)> = meta::labels(&object).collect();
                selector.and_then(Result::ok).is_some_and(|selector| selector.matches(&labels))
            }
            "None" => false,
            _ => namespace == gateway_namespace,
        }
    }
}

/// Returns the Secret that a Gateway in `namespace` refers to.
fn resolve_certificate(target: Reference<'_>, namespace: &str, lookup: &TrackedLookup<'_>) -> Result<Name, Fault> {
    let secret = reference::name(target, namespace);
    let full_name = format!("{}/{}", secret.namespace, secret.name);

    if !reference::is_core_kind(target, "Secret") {
        return Err(Fault::new("InvalidCertificateRef", format!("{full_name} is not a Secret")));
    }
    if !reference::allowed(Referrer { kind: "Gateway", namespace }, "Secret", &secret, lookup) {
        return Err(Fault::new("RefNotPermitted", format!("no ReferenceGrant allows {full_name}")));
    }
    if !lookup.get("secrets", &secret).is_some_and(|secret| is_certificate(Secret::of(&secret))) {
        return Err(Fault::new("InvalidCertificateRef", format!("{full_name} does not contain a certificate and key")));
    }
    Ok(secret)
}

/// Returns the Secrets in the Gateway's namespace that its listeners refer to, each with the listener's host.
pub(crate) fn own_certificates(gateway: gateway_api::Gateway<'_>) -> Vec<SecretHost<'_>> {
    let mut certificates = Vec::new();
    for listener in gateway.listeners() {
        if listener.protocol() != "HTTPS" || !terminates_tls(listener) {
            continue;
        }

        for target in listener.certificate_refs() {
            let is_local = ["", gateway.metadata().namespace()].contains(&target.namespace());
            if is_local && reference::is_core_kind(target, "Secret") {
                certificates.push(SecretHost { secret: target.name(), host: listener.hostname() });
            }
        }
    }
    certificates
}

/// Returns whether client certificates are required on a port.
fn requires_client_certificates(gateway: gateway_api::Gateway<'_>, port: u16) -> bool {
    let for_port = gateway.tls_per_port().into_iter().find(|entry| entry.port() == Some(port));
    let tls = for_port.and_then(|entry| entry.tls()).unwrap_or(gateway.default_tls());
    tls.validation().is_object()
}

/// Returns whether a Secret looks like a TLS certificate. The proxy checks that certificate and key match.
fn is_certificate(secret: &Secret) -> bool {
    let has_pem = |key| secret.data().get(key).and_then(Value::as_str).is_some_and(has_pem_block);
    has_pem("tls.crt") && has_pem("tls.key")
}

/// Text may precede the first block, as it does in the output of `openssl pkcs12`.
fn has_pem_block(encoded: &str) -> bool {
    STANDARD.decode(encoded).is_ok_and(|file| memchr::memmem::find(&file, b"-----BEGIN ").is_some())
}
