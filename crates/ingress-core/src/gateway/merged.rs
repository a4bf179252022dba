//! Evaluates a Gateway together with its ListenerSets. See <https://gateway-api.sigs.k8s.io/geps/gep-1713/>.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::meta;
use api_json::Value;

use super::evaluator::{GATEWAYS, Key, LISTENER_SETS, TrackedLookup};
use super::listener::{Listener, Mode};
use super::reference::{self, Referrer};
use super::service::{self, Addresses};
use super::{Fault, class, tls};
use crate::claims::{Claim, Claimant, Grant};
use crate::ingress::PORTS;
use crate::source::{self, Dedicated, LEVEL, Name, Source, Transport};
use crate::views::gateway_api;

/// The maximum number of listeners of a Gateway and its ListenerSets. Each is compared with all others.
const LISTENERS_MAX: usize = 1000;

/// A Gateway of one of Mesh's classes.
#[derive(Debug)]
pub(super) struct Gateway {
    pub(super) object: Arc<Value>,
    /// Its own listeners, and then those of its ListenerSets in order of precedence.
    pub(super) listeners: Vec<Listener>,
    /// The ListenerSets that name it.
    pub(super) sets: BTreeMap<Name, ListenerSet>,
    /// Set if its parameters or addresses are unsupported.
    pub(super) rejection: Option<Fault>,
    /// Whether the proxy serves it at the addresses of its Service, instead of those of the nodes.
    pub(super) is_dedicated: bool,
    /// The addresses of its Service, if it needs one.
    pub(super) service: Option<Addresses>,
    /// The Secret with which it authenticates to backends, if it names one.
    pub(super) client_certificate: Option<Result<Name, Fault>>,
}

/// A ListenerSet that names one of Mesh's Gateways.
#[derive(Debug)]
pub(super) struct ListenerSet {
    pub(super) object: Arc<Value>,
    /// Why none of its listeners is merged.
    pub(super) rejection: Option<Fault>,
}

impl Gateway {
    /// Evaluates a Gateway of one of Mesh's classes. If the Gateway is rejected, so are all its listeners.
    pub(super) fn read(object: Arc<Value>, class: &Value, sets: Vec<Arc<Value>>, lookup: &TrackedLookup<'_>) -> Self {
        let spec = gateway_api::Gateway(&object);
        let from = Referrer { kind: "Gateway", namespace: spec.metadata().namespace() };
        let resolve = |target| tls::resolve_certificate(target, from, "InvalidClientCertificateRef", lookup);

        let is_dedicated = class::is_dedicated(class);
        let rejection = match spec.parameters().name() {
            "" if is_dedicated => service::unsupported(spec),
            "" => None,
            name => Some(Fault::new("InvalidParameters", format!("{name}: Gateway parameters are not supported"))),
        };

        let mut gateway = Self {
            object: object.clone(),
            listeners: Vec::new(),
            sets: BTreeMap::new(),
            rejection,
            is_dedicated,
            service: None,
            client_certificate: spec.client_certificate().map(resolve),
        };
        gateway.merge(&Key::of(GATEWAYS, &object), spec, lookup);
        gateway.merge_sets(sets, lookup);
        gateway.validate_clients(lookup);
        gateway.reject_unavailable();

        if is_dedicated || !gateway.service_ports().is_empty() {
            let service = lookup.get("services", &service::name(&object)).unwrap_or_default();
            gateway.service = Some(Addresses::of(&gateway, &service.into()));
        }
        gateway
    }

    /// Merges the ListenerSets that the Gateway allows, oldest first.
    fn merge_sets(&mut self, mut sets: Vec<Arc<Value>>, lookup: &TrackedLookup<'_>) {
        sets.sort_by_cached_key(|set| {
            let metadata = gateway_api::Gateway(set).metadata();
            (metadata.creation_timestamp().to_owned(), format!("{}/{}", metadata.namespace(), metadata.name()))
        });

        for object in sets {
            let key = Key::of(LISTENER_SETS, &object);
            let spec = gateway_api::Gateway(&object);
            let allowed = gateway_api::Gateway(&self.object).allowed_listeners();

            let mut rejection = None;
            if !reference::selects(allowed, meta::namespace(&self.object), &key.name.namespace, lookup) {
                rejection = Some(Fault::new("NotAllowed", "the Gateway's allowedListeners exclude this namespace"));
            } else if self.rejection.is_some() {
                rejection = Some(Fault::new("ParentNotAccepted", "the Gateway is not accepted"));
            } else if self.listeners.len() + spec.listeners().len() > LISTENERS_MAX {
                let message = format!("a Gateway and its ListenerSets can have at most {LISTENERS_MAX} listeners");
                rejection = Some(Fault::new("TooManyListeners", message));
            } else {
                self.merge(&key, spec, lookup);
            }

            self.sets.insert(key.name, ListenerSet { object, rejection });
        }
    }

    /// Adds the listeners of one object. Those that conflict with each other are all rejected, but a listener never
    /// displaces one that was merged before.
    fn merge(&mut self, owner: &Key, spec: gateway_api::Gateway<'_>, lookup: &TrackedLookup<'_>) {
        let mut added: Vec<Listener> =
            spec.listeners().into_iter().map(|listener| Listener::read(listener, owner, lookup)).collect();

        for listener in &mut added {
            let mut earlier = self.listeners.iter().filter(|other| other.is_in_effect());
            listener.conflict = earlier.find_map(|other| listener.conflict_with(other));
        }

        // A listener that has lost to an earlier one does not take its siblings with it.
        let remaining: Vec<usize> = (0..added.len()).filter(|index| added[*index].conflict.is_none()).collect();
        for &index in &remaining {
            let mut siblings = remaining.iter().filter(|other| **other != index);
            added[index].conflict = siblings.find_map(|other| added[index].conflict_with(&added[*other]));
        }

        self.listeners.extend(added);
    }

    /// Applies the Gateway's requirements for client certificates to all HTTPS listeners.
    fn validate_clients(&mut self, lookup: &TrackedLookup<'_>) {
        let spec = gateway_api::Gateway(&self.object);
        let mut by_port = BTreeMap::new();

        for listener in self.listeners.iter_mut().filter(|listener| listener.mode == Mode::Https) {
            let port = listener.port;
            if let Some(validation) = by_port.entry(port).or_insert_with(|| tls::client_validation(spec, port, lookup))
            {
                listener.validate_clients(validation);
            }
        }
    }

    /// Rejects the listeners that cannot have their port, and all listeners of a rejected Gateway.
    fn reject_unavailable(&mut self) {
        for listener in &mut self.listeners {
            let takes_ingress_port =
                !self.is_dedicated && listener.mode == Mode::Forward(Transport::Tcp) && PORTS.contains(&listener.port);

            if let Some(fault) = &self.rejection {
                listener.rejection = Some(Fault::new("Invalid", &fault.message));
            } else if let Some(reason) = listener.conflict {
                listener.rejection = Some(Fault::new(reason, "another listener has this port"));
            } else if takes_ingress_port {
                let message = "all routes share this port on the nodes; use a class with dedicated addresses";
                listener.rejection = Some(Fault::new("PortUnavailable", message));
            }
        }
    }

    /// Returns whether its routes and ListenerSets would be evaluated in the same way with the other one.
    pub(super) fn is_equivalent(&self, other: &Self) -> bool {
        let rejections = |gateway: &Self| gateway.sets.values().map(|set| set.rejection.clone()).collect::<Vec<_>>();

        self.listeners == other.listeners
            && self.is_dedicated == other.is_dedicated
            && self.service == other.service
            && self.client_certificate == other.client_certificate
            && rejections(self) == rejections(other)
    }

    pub(super) fn name(&self) -> Name {
        Name::new(meta::namespace(&self.object), meta::name(&self.object))
    }

    /// Returns the Gateway itself or one of its ListenerSets.
    pub(super) fn owner(&self, key: &Key) -> Option<&Value> {
        if key.plural == GATEWAYS { Some(&self.object) } else { Some(&self.sets.get(&key.name)?.object) }
    }

    pub(super) fn listeners_of<'a>(&'a self, owner: &'a Key) -> impl Iterator<Item = &'a Listener> {
        self.listeners.iter().filter(move |listener| listener.owner == *owner)
    }

    /// Returns the claimant for a listener's host. A ListenerSet claims it as a route of its namespace would, so it
    /// cannot take a host from another tenant of the Gateway.
    pub(super) fn claimant(&self, listener: &Listener) -> Claimant {
        let namespace = listener.owner.name.namespace.clone();
        Claimant { namespace, gateway: Some(self.name()), listener: listener.is_of_gateway() }
    }

    /// Returns the certificate Secrets that the proxies need for the Gateway or for one of its ListenerSets.
    pub(super) fn secrets<'a>(&'a self, owner: &'a Key) -> impl Iterator<Item = &'a Name> {
        let served = self.listeners_of(owner).filter(|listener| listener.is_served());
        let client = self.client_certificate.iter().flatten().filter(|_| owner.plural == GATEWAYS);

        served.flat_map(|listener| &listener.certificates).chain(client)
    }

    /// Returns what the Gateway or one of its ListenerSets contributes to the routing table: its served listeners and
    /// its claims to hosts.
    pub(super) fn source(&self, owner: &Key) -> Option<Source> {
        let created = gateway_api::Gateway(self.owner(owner)?).metadata().creation_timestamp().to_owned();
        let mut source = Source { needs: LEVEL, created, ..Source::default() };

        for listener in self.listeners_of(owner).filter(|listener| listener.is_in_effect()) {
            // A listener claims its host while it still waits for a certificate.
            let claimant = self.claimant(listener);
            source.claims.push((Claim { host: listener.host.clone(), claimant: claimant.clone() }, Grant::default()));

            if let Some(protocol) = listener.mode.proxy_protocol().filter(|_| listener.is_served()) {
                source.listeners.push(source::Listener {
                    port: listener.port,
                    protocol,
                    host: listener.host.clone(),
                    certificates: listener.certificates.clone(),
                    claimant: Some(claimant),
                });
            }
        }

        if let Some(service) = self.service.as_ref().filter(|_| self.is_dedicated) {
            let addresses = [&service.outside[..], &service.inside[..]].concat();
            let listeners = std::mem::take(&mut source.listeners);
            source.dedicated.push(Dedicated { gateway: self.name(), addresses, listeners, ..Dedicated::default() });
        }
        Some(source)
    }

    /// Returns the hosts of more specific listeners on the same port, even if those are not served.
    pub(super) fn narrower_hosts(&self, listener: &Listener) -> Vec<String> {
        let same_port = self.listeners.iter().filter(|other| other.port == listener.port && other.is_in_effect());
        let is_narrower =
            |other: &&Listener| other.host != listener.host && super::attach::covers(&listener.host, &other.host);
        same_port.filter(is_narrower).map(|other| other.host.clone()).collect()
    }
}
