//! Evaluates one listener of a Gateway or ListenerSet. See <https://gateway-api.sigs.k8s.io/reference/spec/#listener>.

use std::sync::Arc;

use api_json::Value;

use super::evaluator::{GATEWAYS, Key, TrackedLookup};
use super::reference::{self, Referrer};
use super::{Fault, GROUP, tls};
use crate::certificate::SecretHost;
use crate::options::ClientCa;
use crate::source::{Name, Protocol, Transport};
use crate::views::gateway_api::{self, Reference};

/// A listener's protocol and TLS mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Http,
    Https,
    /// TLS that the backend terminates.
    Passthrough,
    /// TLS that the proxy terminates, with any protocol inside.
    Terminate,
    /// TCP or UDP, which the kernel forwards as it does for a Service.
    Forward(Transport),
    Unsupported,
}

impl Mode {
    fn of(spec: gateway_api::Listener<'_>) -> Self {
        let is_passthrough = spec.tls_mode() == "Passthrough";

        match spec.protocol() {
            "HTTP" => Self::Http,
            "HTTPS" if !is_passthrough => Self::Https,
            "TLS" if is_passthrough => Self::Passthrough,
            "TLS" => Self::Terminate,
            "TCP" => Self::Forward(Transport::Tcp),
            "UDP" => Self::Forward(Transport::Udp),
            _ => Self::Unsupported,
        }
    }

    fn route_kinds(self) -> &'static [&'static str] {
        match self {
            Self::Http | Self::Https => &["HTTPRoute", "GRPCRoute"],
            Self::Passthrough | Self::Terminate => &["TLSRoute"],
            Self::Forward(Transport::Tcp) => &["TCPRoute"],
            Self::Forward(Transport::Udp) => &["UDPRoute"],
            Self::Unsupported => &[],
        }
    }

    /// Returns how the proxy listens, or `None` if it is not involved.
    pub(super) fn proxy_protocol(self) -> Option<Protocol> {
        match self {
            Self::Http => Some(Protocol::Http),
            Self::Https => Some(Protocol::Https),
            Self::Passthrough | Self::Terminate => Some(Protocol::Passthrough),
            Self::Forward(_) | Self::Unsupported => None,
        }
    }

    /// Returns `None` for an unsupported listener, which does not occupy its port.
    pub(super) fn transport(self) -> Option<Transport> {
        match self {
            Self::Forward(transport) => Some(transport),
            Self::Unsupported => None,
            _ => Some(Transport::Tcp),
        }
    }

    pub(super) fn is_forwarded(self) -> bool {
        matches!(self, Self::Forward(_))
    }

    fn needs_certificate(self) -> bool {
        matches!(self, Self::Https | Self::Terminate)
    }

    fn is_tls(self) -> bool {
        self.needs_certificate() || self == Self::Passthrough
    }
}

/// An evaluated listener.
#[derive(Debug, PartialEq)]
pub(super) struct Listener {
    spec: Value,
    /// The Gateway or ListenerSet that declares it.
    pub(super) owner: Key,
    pub(super) port: u16,
    pub(super) mode: Mode,
    /// The host name, as a pattern of [`crate::host`].
    pub(super) host: String,
    pub(super) certificates: Vec<Name>,
    /// The requirement for its clients' certificates.
    pub(super) client_ca: Option<Arc<ClientCa>>,
    /// The route kinds that it accepts.
    pub(super) kinds: Vec<&'static str>,
    /// Why the listener is not accepted.
    pub(super) rejection: Option<Fault>,
    /// The reason for a conflict with another listener.
    pub(super) conflict: Option<&'static str>,
    /// A reference that cannot be resolved.
    pub(super) unresolved: Option<Fault>,
}

/// Converts a Gateway API host name to a pattern. Its wildcards match several labels.
pub(super) fn pattern(host: &str) -> String {
    let host = host.to_ascii_lowercase();
    if host.starts_with('*') { format!("*{host}") } else { host }
}

impl Listener {
    /// Evaluates a listener. One that Mesh cannot serve is returned with its `rejection` set.
    pub(super) fn read(spec: gateway_api::Listener<'_>, owner: &Key, lookup: &TrackedLookup<'_>) -> Self {
        let mode = Mode::of(spec);
        let mut listener = Self {
            spec: spec.0.clone(),
            owner: owner.clone(),
            port: spec.port().unwrap_or_default(),
            mode,
            host: pattern(spec.hostname()),
            certificates: Vec::new(),
            client_ca: None,
            kinds: mode.route_kinds().to_vec(),
            rejection: None,
            conflict: None,
            unresolved: None,
        };

        if mode == Mode::Unsupported {
            listener.rejection = Some(match spec.protocol() {
                "HTTPS" => Fault::new("UnsupportedValue", "an HTTPS listener must terminate TLS; use the protocol TLS"),
                other => Fault::new("UnsupportedProtocol", format!("protocol {other} is not supported")),
            });
            return listener;
        }

        listener.restrict_kinds(&spec.allowed_kinds());
        if mode.needs_certificate() {
            listener.read_certificates(&spec.certificate_refs(), lookup);
        }
        listener
    }

    pub(super) fn spec(&self) -> gateway_api::Listener<'_> {
        gateway_api::Listener(&self.spec)
    }

    pub(super) fn is_of_gateway(&self) -> bool {
        self.owner.plural == GATEWAYS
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

    fn read_certificates(&mut self, references: &[Reference<'_>], lookup: &TrackedLookup<'_>) {
        if references.is_empty() {
            self.unresolved = Some(Fault::new("InvalidCertificateRef", "no certificate is specified"));
        }

        // A ListenerSet does not inherit the grants of its Gateway.
        let kind = if self.is_of_gateway() { "Gateway" } else { "ListenerSet" };
        let from = Referrer { kind, namespace: &self.owner.name.namespace };

        for reference in references {
            match tls::resolve_certificate(*reference, from, "InvalidCertificateRef", lookup) {
                Ok(secret) => self.certificates.push(secret),
                Err(fault) => self.unresolved = Some(fault),
            }
        }
    }

    /// Requires client certificates. Without a usable CA, the listener is rejected instead of being left open.
    pub(super) fn validate_clients(&mut self, validation: &tls::ClientValidation) {
        self.client_ca.clone_from(&validation.ca);
        if let Some(fault) = &validation.unresolved {
            self.unresolved = Some(fault.clone());
        }

        if validation.ca.is_none() {
            let cause = validation.unresolved.as_ref().map_or("none is named", |fault| &fault.message);
            let message = format!("there is no CA for client certificates: {cause}");
            self.rejection = Some(Fault::new("NoValidCACertificate", message));
        }
    }

    /// Listeners on one port must use the same protocol and distinct hosts.
    pub(super) fn conflict_with(&self, other: &Self) -> Option<&'static str> {
        if self.port != other.port || self.mode.transport()? != other.mode.transport()? {
            return None;
        }

        let can_share = self.mode == other.mode || (self.mode.is_tls() && other.mode.is_tls());
        if !can_share {
            return Some("ProtocolConflict");
        }
        (self.mode.is_forwarded() || self.host == other.host).then_some("HostnameConflict")
    }

    /// Returns whether it keeps its host and port from other listeners, even if it is not served. A ListenerSet's
    /// listener that has lost a conflict has no effect at all.
    pub(super) fn is_in_effect(&self) -> bool {
        self.is_of_gateway() || self.conflict.is_none()
    }

    /// Returns whether routes may attach, even if the listener lacks a certificate.
    pub(super) fn is_accepted(&self) -> bool {
        self.rejection.is_none()
    }

    /// Returns whether the listener receives requests.
    pub(super) fn is_served(&self) -> bool {
        self.rejection.is_none() && (!self.mode.needs_certificate() || !self.certificates.is_empty())
    }

    /// Returns whether routes from this namespace may attach.
    pub(super) fn allows_namespace(&self, namespace: &str, lookup: &TrackedLookup<'_>) -> bool {
        let allowed = self.spec().allowed_namespaces();
        let own = &self.owner.name.namespace;

        if allowed.from().is_empty() { namespace == own } else { reference::selects(allowed, own, namespace, lookup) }
    }
}

/// Returns the Secrets in the namespace of a Gateway or ListenerSet that its listeners refer to, each with the
/// listener's host.
pub(crate) fn own_certificates(gateway: gateway_api::Gateway<'_>) -> Vec<SecretHost<'_>> {
    let mut certificates = Vec::new();
    for listener in gateway.listeners().into_iter().filter(|listener| Mode::of(*listener).needs_certificate()) {
        for target in listener.certificate_refs() {
            let is_local = ["", gateway.metadata().namespace()].contains(&target.namespace());
            if is_local && reference::is_core_kind(target, "Secret") {
                certificates.push(SecretHost { secret: target.name(), host: listener.hostname() });
            }
        }
    }
    certificates
}
