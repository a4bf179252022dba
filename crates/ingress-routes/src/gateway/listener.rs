//! Evaluates Gateways and their listeners. See <https://gateway-api.sigs.k8s.io/reference/spec/#listener>.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use api::kinds::read::{items, text};
use api::meta;
use api::selector::Labels;
use api_json::{Value, json};

use super::evaluator::TrackedLookup;
use super::reference::{self, Referrer};
use super::service::{self, Addresses};
use super::{GROUP, class, condition};
use crate::claims::{Claim, Claimant, Grant};
use crate::ingress_address::{self, IngressAddress};
use crate::registry;
use crate::source::{self, Dedicated, LEVEL, Name, Protocol, Source};

/// A condition's reason and message.
pub(super) type Fault = (&'static str, String);

/// A Gateway of one of mesh's classes.
#[derive(Debug)]
pub(super) struct Gateway {
    pub(super) object: Arc<Value>,
    pub(super) listeners: Vec<Listener>,
    /// Set if its parameters or addresses are unsupported.
    refused: Option<Fault>,
    /// Its dedicated addresses, or `None` if it shares those of the nodes.
    addresses: Option<Addresses>,
}

/// A Gateway's listener.
#[derive(Debug, PartialEq)]
pub(super) struct Listener {
    pub(super) spec: Value,
    pub(super) port: u16,
    protocol: Protocol,
    /// The host name, as a pattern of [`crate::host`].
    pub(super) host: String,
    certificates: Vec<Name>,
    /// The route kinds that it accepts.
    pub(super) kinds: Vec<&'static str>,
    /// Why the listener is not accepted.
    refused: Option<Fault>,
    /// The reason for a conflict with another listener.
    conflict: Option<&'static str>,
    /// A reference that cannot be resolved.
    unresolved: Option<Fault>,
}

/// Returns a listener's protocol and the route kinds that it supports.
pub(super) fn protocol(spec: &Value) -> Option<(Protocol, &'static [&'static str])> {
    match text(spec, "/protocol") {
        "HTTP" => Some((Protocol::Http, &["HTTPRoute", "GRPCRoute"])),
        "HTTPS" => Some((Protocol::Https, &["HTTPRoute", "GRPCRoute"])),
        "TLS" => Some((Protocol::Passthrough, &["TLSRoute"])),
        _ => None,
    }
}

/// Converts a Gateway API host name to a pattern. Its wildcards match several labels.
pub(super) fn pattern(host: &str) -> String {
    let host = host.to_ascii_lowercase();
    if host.starts_with('*') { format!("*{host}") } else { host }
}

impl Gateway {
    pub(super) fn read(object: Arc<Value>, class: &Value, lookup: &TrackedLookup<'_>) -> Self {
        let specs = items(&object, "/spec/listeners");
        let mut listeners: Vec<_> = specs.iter().map(|spec| Listener::read(spec, &object, lookup)).collect();
        for at in 0..listeners.len() {
            let conflict =
                listeners.iter().enumerate().find_map(|(other, one)| listeners[at].conflict_with(one, other == at));
            if let Some(reason) = conflict {
                listeners[at].conflict = Some(reason);
                listeners[at].refused = Some((reason, "another listener has this port".into()));
            }
        }
        let requested = text(&object, "/spec/infrastructure/parametersRef/name");
        let refused = (!requested.is_empty())
            .then(|| ("InvalidParameters", format!("{requested}: Gateway parameters are not supported")));
        let addresses = class::is_dedicated(class).then(|| {
            let service = lookup.get("services", &service::name(&object));
            Addresses::of(&object, &service.unwrap_or_default())
        });
        let refused = refused.or_else(|| addresses.as_ref().and(service::unsupported(&object)));
        if let Some((_, detail)) = &refused {
            listeners.iter_mut().for_each(|one| one.refused = Some(("Invalid", detail.clone())));
        }
        Self { object, listeners, refused, addresses }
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

    /// Returns the certificate Secrets of the served listeners.
    pub(super) fn secrets(&self) -> impl Iterator<Item = Name> + '_ {
        self.listeners.iter().filter(|one| one.is_served()).flat_map(|one| one.certificates.iter().cloned())
    }

    pub(super) fn source(&self) -> Source {
        let served = self.listeners.iter().filter(|one| one.is_served());
        let listeners = served.map(|one| source::Listener {
            port: one.port,
            protocol: one.protocol,
            host: one.host.clone(),
            certificates: one.certificates.clone(),
            claimant: Some(self.claimant()),
        });
        // A listener claims its host while it still waits for a certificate.
        let claim = |one: &Listener| (Claim { host: one.host.clone(), claimant: self.claimant() }, Grant::default());
        let claims = self.listeners.iter().map(claim).collect();
        let created = text(&self.object, "/metadata/creationTimestamp").to_owned();
        let (source, listeners) =
            (Source { needs: LEVEL, created, claims, ..Source::default() }, listeners.collect::<Vec<_>>());
        let Some(own) = &self.addresses else { return Source { listeners, ..source } };
        let addresses = [&own.outside[..], &own.inside[..]].concat();
        Source {
            dedicated: vec![Dedicated { gateway: self.name(), addresses, listeners, ..Dedicated::default() }],
            ..source
        }
    }

    /// Returns the hosts of more specific listeners on the same port, even if those are not served.
    pub(super) fn others(&self, listener: &Listener) -> Vec<String> {
        let same = self.listeners.iter().filter(|one| one.port == listener.port);
        let narrower = |one: &&Listener| one.host != listener.host && super::attach::covers(&listener.host, &one.host);
        same.filter(narrower).map(|one| one.host.clone()).collect()
    }

    /// Returns the Gateway's status. `attached` has one listener index per attached route. `denied` maps hosts to the
    /// namespaces that own them.
    pub(super) fn status(
        &self,
        node_addresses: &[IngressAddress],
        attached: &[usize],
        denied: &BTreeMap<String, String>,
    ) -> Value {
        let object = &self.object;
        let to_address = |ip: &IpAddr| IngressAddress { ip: ip.to_string(), ..IngressAddress::default() };
        let own: Option<Vec<IngressAddress>> =
            self.addresses.as_ref().map(|own| own.outside.iter().map(to_address).collect());
        let node_addresses = own.as_deref().unwrap_or(node_addresses);
        let accepted =
            self.listeners.iter().filter(|one| one.refused.is_none() && !denied.contains_key(&one.host)).count();
        let valid = accepted == self.listeners.len();
        let (reason, detail) = match (&self.refused, valid) {
            (Some((reason, detail)), _) => (*reason, detail.as_str()),
            (None, true) => ("Accepted", "every node serves it"),
            (None, false) => ("ListenersNotValid", "some listeners are not valid"),
        };
        let served = self.listeners.iter().filter(|one| one.is_served() && !denied.contains_key(&one.host));
        let ports: Vec<u16> = served.map(|one| one.port).collect();
        let open = node_addresses.iter().filter(|one| ports.is_empty() || ports.iter().any(|port| one.is_open(*port)));
        let open: Vec<&IngressAddress> = open.collect();
        let taken = ingress_address::describe_conflicts(node_addresses, &ports);
        let lacking = self.addresses.as_ref().and_then(|own| own.problem.clone());
        let (programmed, why, outcome) = match (ports.is_empty(), lacking, open.is_empty()) {
            (false, Some((reason, detail)), _) => (false, reason, detail),
            (false, None, false) => (true, "Programmed", taken.unwrap_or_else(|| "every node serves it".to_owned())),
            (false, None, true) => {
                (false, "AddressNotAssigned", taken.unwrap_or_else(|| "no node is ready".to_owned()))
            }
            (true, ..) => (false, "Invalid", "no listener is served".to_owned()),
        };
        let listeners = self.listeners.iter().enumerate().map(|(at, one)| {
            let attached = attached.iter().filter(|index| **index == at).count();
            one.status(object, node_addresses, attached, denied.get(&one.host))
        });
        let addresses = open.iter().map(|one| json!({ "type": "IPAddress", "value": one.ip }));
        json!({
            "addresses": addresses.take(ADDRESSES_MAX).collect::<Vec<_>>(),
            "conditions": [
                condition("Accepted", accepted > 0, reason, detail, object),
                condition("Programmed", programmed, why, &outcome, object),
            ],
            "listeners": listeners.collect::<Vec<_>>(),
        })
    }
}

/// Maximum addresses in a Gateway's status.
const ADDRESSES_MAX: usize = 16;

impl Listener {
    fn read(spec: &Value, gateway: &Value, lookup: &TrackedLookup<'_>) -> Self {
        let known = protocol(spec);
        let (protocol, kinds) = known.unwrap_or_default();
        let mut listener = Self {
            spec: spec.clone(),
            port: spec.get("port").and_then(Value::as_u64).and_then(|port| port.try_into().ok()).unwrap_or_default(),
            protocol,
            host: pattern(text(spec, "/hostname")),
            certificates: Vec::new(),
            kinds: kinds.to_vec(),
            refused: None,
            conflict: None,
            unresolved: None,
        };
        if known.is_none() {
            listener.refused =
                Some(("UnsupportedProtocol", format!("protocol {} is not supported", text(spec, "/protocol"))));
            return listener;
        }
        listener.read_kinds();
        if protocol == Protocol::Https && requires_client_certificates(gateway, listener.port) {
            let detail = "client certificate validation is not supported, and the listener would be open without it";
            listener.refused = Some(("UnsupportedValue", detail.into()));
            return listener;
        }
        let terminates_tls = text(spec, "/tls/mode") != "Passthrough";
        match protocol {
            Protocol::Https if terminates_tls => listener.read_certificates(gateway, lookup),
            Protocol::Passthrough if !terminates_tls => {}
            Protocol::Http => {}
            _ => {
                listener.kinds.clear();
                listener.refused = Some(("UnsupportedValue", "this TLS mode is not supported for this protocol".into()))
            }
        }
        listener
    }

    /// Restricts the supported route kinds to those in `allowedRoutes`.
    fn read_kinds(&mut self) {
        let requested = items(&self.spec, "/allowedRoutes/kinds");
        if requested.is_empty() {
            return;
        }
        let is = |one: &Value, kind: &str| ["", GROUP].contains(&text(one, "/group")) && text(one, "/kind") == kind;
        let unknown = requested.iter().find(|one| !self.kinds.iter().any(|kind| is(one, kind)));
        self.unresolved =
            unknown.map(|one| ("InvalidRouteKinds", format!("{} cannot be attached", text(one, "/kind"))));
        self.kinds.retain(|kind| requested.iter().any(|one| is(one, kind)));
    }

    fn read_certificates(&mut self, gateway: &Value, lookup: &TrackedLookup<'_>) {
        let from = Referrer { kind: "Gateway", namespace: meta::namespace(gateway) };
        let references = items(&self.spec, "/tls/certificateRefs").to_vec();
        let invalid = |detail: String| Some(("InvalidCertificateRef", detail));
        if references.is_empty() {
            self.unresolved = invalid("no certificate is specified".into());
        }
        for reference in references {
            let secret = reference::name(&reference, from.namespace);
            let is_secret =
                text(&reference, "/group").is_empty() && ["", "Secret"].contains(&text(&reference, "/kind"));
            let detail = format!("{}/{}", secret.namespace, secret.name);
            if !is_secret {
                self.unresolved = invalid(format!("{detail} is not a Secret"));
            } else if !reference::allowed(from, "Secret", &secret, lookup) {
                self.unresolved = Some(("RefNotPermitted", format!("no ReferenceGrant allows {detail}")));
            } else if !lookup.get("secrets", &secret).is_some_and(|secret| is_certificate(&secret)) {
                self.unresolved = invalid(format!("{detail} does not contain a certificate and key"));
            } else {
                self.certificates.push(secret);
            }
        }
    }

    /// Listeners on one port must use the same protocol and distinct hosts.
    fn conflict_with(&self, other: &Self, itself: bool) -> Option<&'static str> {
        let secure = |one: &Self| one.protocol != Protocol::Http;
        let mode =
            |one: &Self| (one.protocol == Protocol::Passthrough).then(|| text(&one.spec, "/tls/mode") == "Passthrough");
        if self.port == other.port && mode(self).zip(mode(other)).is_some_and(|(own, theirs)| own != theirs) {
            return Some("ProtocolConflict");
        }
        match itself
            || self.port != other.port
            || other.refused.as_ref().is_some_and(|(why, _)| why.starts_with("Unsupported"))
        {
            true => None,
            false if secure(self) != secure(other) => Some("ProtocolConflict"),
            false if self.host == other.host => Some("HostnameConflict"),
            false => None,
        }
    }

    /// Returns whether routes may attach, even if the listener lacks a certificate.
    pub(super) fn is_accepted(&self) -> bool {
        self.refused.is_none()
    }

    /// Returns whether the listener receives requests.
    pub(super) fn is_served(&self) -> bool {
        self.refused.is_none() && (self.protocol != Protocol::Https || !self.certificates.is_empty())
    }

    /// Returns whether routes from this namespace may attach.
    pub(super) fn allows_namespace(&self, namespace: &str, own: &str, lookup: &TrackedLookup<'_>) -> bool {
        match text(&self.spec, "/allowedRoutes/namespaces/from") {
            "All" => true,
            "Selector" => {
                let selector = self.spec.pointer("/allowedRoutes/namespaces/selector").map(Labels::from_object);
                let labels = lookup.get("namespaces", &Name::new("", namespace));
                let labels: Vec<(&str, &str)> = labels.iter().flat_map(|one| meta::labels(one)).collect();
                selector.and_then(Result::ok).is_some_and(|selector| selector.matches(&labels))
            }
            "None" => false,
            _ => namespace == own,
        }
    }

    /// Returns a fault if Services have taken the listener's port on every address.
    fn port_fault(&self, node_addresses: &[IngressAddress]) -> Option<Fault> {
        let is_open = node_addresses.iter().any(|one| one.is_open(self.port));
        ingress_address::describe_conflicts(node_addresses, &[self.port])
            .filter(|_| !is_open)
            .map(|detail| ("PortUnavailable", detail))
    }

    fn status(
        &self,
        gateway: &Value,
        node_addresses: &[IngressAddress],
        attached: usize,
        owner: Option<&String>,
    ) -> Value {
        let outcome = |kind: &str, fault: Option<&Fault>| match fault {
            None => condition(kind, true, kind, "", gateway),
            Some((reason, message)) => condition(kind, false, reason, message, gateway),
        };
        let denied = owner.map(|owner| ("HostnameConflict", registry::conflict(&self.host, owner)));
        let (refused, unresolved) = (self.refused.as_ref().or(denied.as_ref()), self.unresolved.as_ref());
        let invalid = refused.or(unresolved).map(|(_, detail)| ("Invalid", detail.clone()));
        let invalid = invalid.or_else(|| self.port_fault(node_addresses));
        let conflict = self.conflict.or(denied.as_ref().map(|(reason, _)| *reason));
        let (clash, reason) = conflict.map_or((false, "NoConflicts"), |reason| (true, reason));
        let conditions = [
            outcome("Accepted", refused),
            outcome("Programmed", invalid.as_ref()),
            outcome("ResolvedRefs", unresolved),
            condition("Conflicted", clash, reason, "", gateway),
        ];
        let kinds = self.kinds.iter().map(|kind| json!({ "group": GROUP, "kind": kind }));
        json!({
            "name": text(&self.spec, "/name"), "attachedRoutes": attached,
            "supportedKinds": kinds.collect::<Vec<_>>(), "conditions": conditions,
        })
    }
}

/// Returns the Secrets in the Gateway's namespace that its listeners refer to, each with the listener's host.
pub(crate) fn own_certificates(gateway: &Value) -> impl Iterator<Item = (&str, Vec<String>)> {
    let terminates_tls = |one: &&Value| text(one, "/protocol") == "HTTPS" && text(one, "/tls/mode") != "Passthrough";
    items(gateway, "/spec/listeners").iter().filter(terminates_tls).flat_map(|listener| {
        let references = items(listener, "/tls/certificateRefs").iter();
        let own = references.filter(|one| reference::is_own_secret(one, gateway));
        own.map(|one| (text(one, "/name"), vec![text(listener, "/hostname").to_owned()]))
    })
}

/// Returns whether client certificates are required on a port.
fn requires_client_certificates(gateway: &Value, port: u16) -> bool {
    let of_port = |one: &&Value| one.get("port").and_then(Value::as_u64) == Some(port.into());
    let own = items(gateway, "/spec/tls/frontend/perPort").iter().find(of_port).and_then(|one| one.get("tls"));
    let requested = own.or_else(|| gateway.pointer("/spec/tls/frontend/default"));
    requested.is_some_and(|tls| tls.get("validation").is_some_and(Value::is_object))
}

/// Returns whether a Secret looks like a TLS certificate. The proxy checks that certificate and key match.
fn is_certificate(secret: &Value) -> bool {
    // The base64 encoding of "-----BEGIN ", which starts every PEM file.
    let pem = |name: &str| secret.get("data").and_then(|data| data.get(name)).and_then(Value::as_str);
    ["tls.crt", "tls.key"].iter().all(|name| pem(name).is_some_and(|text| text.starts_with("LS0tLS1CRUdJTi")))
}
