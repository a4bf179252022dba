//! Builds the status of a Gateway, of its ListenerSets and of their listeners.

use std::net::IpAddr;

use api_json::{Value, json};

use super::evaluator::{GATEWAYS, Key, LISTENER_SETS};
use super::listener::Listener;
use super::merged::Gateway;
use super::{Fault, GROUP, INSECURE_FALLBACK, condition, condition_unless, tls};
use crate::ingress_address::{IngressAddress, describe_conflicts};
use crate::registry::{self, Findings};
use crate::views::gateway_api;

/// Maximum addresses in a Gateway's status.
const ADDRESSES_MAX: usize = 16;

const SERVED: &str = "every node serves it";

/// A Gateway, and the results that depend on other objects.
pub(super) struct Reporter<'a> {
    gateway: &'a Gateway,
    findings: &'a Findings,
    /// One listener index for each attached route.
    attached: Vec<usize>,
    /// The addresses at which clients reach the Gateway.
    addresses: Vec<IngressAddress>,
    /// Whether those are the addresses of its Service.
    is_at_service: bool,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(
        gateway: &'a Gateway,
        findings: &'a Findings,
        attached: Vec<usize>,
        node_addresses: &[IngressAddress],
    ) -> Self {
        let is_only_forwarded = gateway.listeners.iter().all(|listener| listener.mode.proxy_protocol().is_none());
        let service = gateway.service.as_ref().filter(|_| gateway.is_dedicated || is_only_forwarded);

        let to_address = |ip: &IpAddr| IngressAddress { ip: ip.to_string(), ..IngressAddress::default() };
        let addresses = match service {
            Some(service) => service.outside.iter().map(to_address).collect(),
            None => node_addresses.to_vec(),
        };
        Self { gateway, findings, attached, addresses, is_at_service: service.is_some() }
    }

    pub(super) fn gateway_status(&self) -> Value {
        let object = &*self.gateway.object;
        let key = Key::of(GATEWAYS, object);

        let ports = self.open_ports(self.gateway.listeners.iter());
        let open: Vec<Value> = self
            .addresses
            .iter()
            .filter(|address| ports.is_empty() || is_open(address, &ports))
            .take(ADDRESSES_MAX)
            .map(|address| json!({ "type": "IPAddress", "value": address.ip }))
            .collect();

        let mut conditions = vec![
            self.accepted_condition(&key),
            self.programmed_condition(object, &ports),
            self.resolved_condition(&key),
        ];
        if tls::has_insecure_fallback(gateway_api::Gateway(object)) {
            let message = "clients without a valid certificate are admitted";
            conditions.push(condition(INSECURE_FALLBACK, true, "ConfigurationChanged", message, object));
        }

        let listeners = self.listener_statuses(&key, object);
        let mut status = json!({ "addresses": open, "conditions": conditions, "listeners": listeners });

        // CRDs from before ListenerSets would drop the field, so that the status would never look up to date.
        if !self.gateway.sets.is_empty() || object["status"].get("attachedListenerSets").is_some() {
            let sets = self.gateway.sets.keys().map(|name| Key { plural: LISTENER_SETS, name: name.clone() });
            let attached = sets.filter(|set| self.gateway.listeners_of(set).any(|listener| self.is_served(listener)));
            status["attachedListenerSets"] = attached.count().into();
        }
        status
    }

    pub(super) fn set_status(&self, key: &Key) -> Option<Value> {
        let set = self.gateway.sets.get(&key.name)?;
        let object = &*set.object;

        let ports = self.open_ports(self.gateway.listeners_of(key));
        let not_valid = ports.is_empty().then(|| Fault::new("ListenersNotValid", "no listener is valid"));

        let conditions = match set.rejection.as_ref().or(not_valid.as_ref()) {
            Some(fault) => ["Accepted", "Programmed"].map(|kind| condition_unless(kind, Some(fault), object)),
            None if self.gateway.listeners_of(key).all(|listener| self.is_served(listener)) => {
                [condition_unless("Accepted", None, object), self.programmed_condition(object, &ports)]
            }
            None => [
                condition("Accepted", true, "ListenersNotValid", "some listeners are not valid", object),
                self.programmed_condition(object, &ports),
            ],
        };
        Some(json!({ "conditions": conditions, "listeners": self.listener_statuses(key, object) }))
    }

    /// Returns the other namespace that a listener's host belongs to.
    fn host_owner(&self, listener: &Listener) -> Option<&String> {
        self.findings.rejections.get(&listener.owner)?.hosts.get(&listener.host)
    }

    fn is_served(&self, listener: &Listener) -> bool {
        listener.is_served() && self.host_owner(listener).is_none()
    }

    /// Returns the ports of the served listeners. The port of a forwarded one is `None`, because a Service is meant to
    /// have it.
    fn open_ports<'l>(&self, listeners: impl Iterator<Item = &'l Listener>) -> Vec<Option<u16>> {
        let served = listeners.filter(|listener| self.is_served(listener));
        served.map(|listener| (!listener.mode.is_forwarded()).then_some(listener.port)).collect()
    }

    fn service_problem(&self) -> Option<&Fault> {
        self.gateway.service.as_ref()?.problem.as_ref()
    }

    fn accepted_condition(&self, key: &Key) -> Value {
        let is_valid = |listener: &Listener| listener.is_accepted() && self.host_owner(listener).is_none();
        let is_accepted = self.gateway.listeners.iter().any(is_valid);
        let accepted = |reason, message| condition("Accepted", is_accepted, reason, message, &self.gateway.object);

        match &self.gateway.rejection {
            Some(fault) => accepted(fault.reason, &fault.message),
            None if self.gateway.listeners_of(key).all(is_valid) => accepted("Accepted", SERVED),
            None => accepted("ListenersNotValid", "some listeners are not valid"),
        }
    }

    fn programmed_condition(&self, object: &Value, ports: &[Option<u16>]) -> Value {
        let not_programmed = |reason, message: &str| condition("Programmed", false, reason, message, object);
        if ports.is_empty() {
            return not_programmed("Invalid", "no listener is served");
        }

        let needs_service = self.is_at_service || ports.iter().all(Option::is_none);
        if let Some(fault) = self.service_problem().filter(|_| needs_service) {
            return not_programmed(fault.reason, &fault.message);
        }

        let proxy_ports: Vec<u16> = ports.iter().flatten().copied().collect();
        let conflicts = describe_conflicts(&self.addresses, &proxy_ports);
        if !self.addresses.iter().any(|address| is_open(address, ports)) {
            return not_programmed("AddressNotAssigned", conflicts.as_deref().unwrap_or("no node is ready"));
        }
        condition("Programmed", true, "Programmed", conflicts.as_deref().unwrap_or(SERVED), object)
    }

    fn resolved_condition(&self, key: &Key) -> Value {
        let of_client = self.gateway.client_certificate.clone().and_then(Result::err);
        let of_listener = self.gateway.listeners_of(key).find_map(|listener| listener.unresolved.as_ref());

        let fault = of_client.or_else(|| of_listener.map(|fault| Fault::new("ListenersNotResolved", &fault.message)));
        condition_unless("ResolvedRefs", fault.as_ref(), &self.gateway.object)
    }

    fn listener_statuses(&self, owner: &Key, object: &Value) -> Vec<Value> {
        let mut statuses = Vec::new();
        for (index, listener) in self.gateway.listeners.iter().enumerate() {
            if listener.owner == *owner {
                let routes = self.attached.iter().filter(|attached| **attached == index).count();
                statuses.push(self.listener_status(listener, object, routes));
            }
        }
        statuses
    }

    fn listener_status(&self, listener: &Listener, object: &Value, routes: usize) -> Value {
        let owner = self.host_owner(listener);
        let denied = owner.map(|owner| Fault::new("HostnameConflict", registry::conflict(&listener.host, owner)));
        let rejection = listener.rejection.as_ref().or(denied.as_ref());
        let conflict = listener.conflict.or(denied.as_ref().map(|fault| fault.reason));

        let not_programmed = match rejection.or(listener.unresolved.as_ref()) {
            // The specification has reasons for conflicts only for the listeners of a ListenerSet.
            Some(fault) if conflict.is_some() && !listener.is_of_gateway() => Some(fault.clone()),
            Some(fault) => Some(Fault::new("Invalid", &fault.message)),
            None => self.port_fault(listener),
        };

        let conditions = [
            condition_unless("Accepted", rejection, object),
            condition_unless("Programmed", not_programmed.as_ref(), object),
            condition_unless("ResolvedRefs", listener.unresolved.as_ref(), object),
            condition("Conflicted", conflict.is_some(), conflict.unwrap_or("NoConflicts"), "", object),
        ];
        let kinds: Vec<Value> = listener.kinds.iter().map(|kind| json!({ "group": GROUP, "kind": kind })).collect();

        json!({
            "name": listener.spec().name(),
            "attachedRoutes": routes,
            "supportedKinds": kinds,
            "conditions": conditions,
        })
    }

    /// Returns a fault if a listener has its port on no address.
    fn port_fault(&self, listener: &Listener) -> Option<Fault> {
        if listener.mode.is_forwarded() {
            return Some(Fault::new("PortUnavailable", &self.service_problem()?.message));
        }
        if self.addresses.iter().any(|address| address.is_open(listener.port)) {
            return None;
        }
        Some(Fault::new("PortUnavailable", describe_conflicts(&self.addresses, &[listener.port])?))
    }
}

/// Returns whether any of these ports reaches the Gateway.
fn is_open(address: &IngressAddress, ports: &[Option<u16>]) -> bool {
    ports.iter().any(|port| port.is_none_or(|port| address.is_open(port)))
}
