//! Builds the status of a Gateway and of its listeners.

use std::collections::BTreeMap;
use std::net::IpAddr;

use api_json::{Value, json};

use super::listener::{Gateway, Listener};
use super::{Fault, GROUP, condition, condition_unless};
use crate::ingress_address::{IngressAddress, describe_conflicts};
use crate::registry;

/// Maximum addresses in a Gateway's status.
const ADDRESSES_MAX: usize = 16;

const SERVED: &str = "every node serves it";

impl Gateway {
    /// Returns the Gateway's status. `attached` has one listener index per attached route. `denied` maps hosts to the
    /// namespaces that own them.
    pub(super) fn status(
        &self,
        node_addresses: &[IngressAddress],
        attached: &[usize],
        denied: &BTreeMap<String, String>,
    ) -> Value {
        let dedicated = self.dedicated_addresses();
        let addresses = dedicated.as_deref().unwrap_or(node_addresses);

        let served = self.served_listeners().filter(|listener| !denied.contains_key(&listener.host));
        let ports: Vec<u16> = served.map(|listener| listener.port).collect();
        let open: Vec<Value> = addresses
            .iter()
            .filter(|address| ports.is_empty() || is_open(address, &ports))
            .take(ADDRESSES_MAX)
            .map(|address| json!({ "type": "IPAddress", "value": address.ip }))
            .collect();

        let mut listeners = Vec::new();
        for (index, listener) in self.listeners.iter().enumerate() {
            let routes = attached.iter().filter(|attached| **attached == index).count();
            listeners.push(listener.status(&self.object, addresses, routes, denied.get(&listener.host)));
        }

        let conditions = [self.accepted_condition(denied), self.programmed_condition(addresses, &ports)];
        json!({ "addresses": open, "conditions": conditions, "listeners": listeners })
    }

    fn dedicated_addresses(&self) -> Option<Vec<IngressAddress>> {
        let to_address = |ip: &IpAddr| IngressAddress { ip: ip.to_string(), ..IngressAddress::default() };
        Some(self.addresses.as_ref()?.outside.iter().map(to_address).collect())
    }

    fn accepted_condition(&self, denied: &BTreeMap<String, String>) -> Value {
        let is_valid = |listener: &Listener| listener.is_accepted() && !denied.contains_key(&listener.host);
        let is_accepted = self.listeners.iter().any(is_valid);
        let accepted = |reason, message| condition("Accepted", is_accepted, reason, message, &self.object);

        match &self.rejection {
            Some(fault) => accepted(fault.reason, &fault.message),
            None if self.listeners.iter().all(is_valid) => accepted("Accepted", SERVED),
            None => accepted("ListenersNotValid", "some listeners are not valid"),
        }
    }

    /// `ports` are those of the served listeners.
    fn programmed_condition(&self, addresses: &[IngressAddress], ports: &[u16]) -> Value {
        let not_programmed = |reason, message: &str| condition("Programmed", false, reason, message, &self.object);
        if ports.is_empty() {
            return not_programmed("Invalid", "no listener is served");
        }
        if let Some(dedicated) = &self.addresses
            && let Some(fault) = &dedicated.problem
        {
            return not_programmed(fault.reason, &fault.message);
        }

        let conflicts = describe_conflicts(addresses, ports);
        if !addresses.iter().any(|address| is_open(address, ports)) {
            return not_programmed("AddressNotAssigned", conflicts.as_deref().unwrap_or("no node is ready"));
        }
        condition("Programmed", true, "Programmed", conflicts.as_deref().unwrap_or(SERVED), &self.object)
    }
}

/// Returns whether any of these ports reaches the proxy.
fn is_open(address: &IngressAddress, ports: &[u16]) -> bool {
    ports.iter().any(|port| address.is_open(*port))
}

impl Listener {
    /// `owner` is set if the listener's host belongs to that other namespace.
    fn status(&self, gateway: &Value, addresses: &[IngressAddress], routes: usize, owner: Option<&String>) -> Value {
        let denied = owner.map(|owner| Fault::new("HostnameConflict", registry::conflict(&self.host, owner)));
        let rejection = self.rejection.as_ref().or(denied.as_ref());
        let conflict = self.conflict.or(denied.as_ref().map(|fault| fault.reason));
        let not_programmed = match rejection.or(self.unresolved.as_ref()) {
            Some(fault) => Some(Fault::new("Invalid", &fault.message)),
            None => self.port_fault(addresses),
        };

        let conditions = [
            condition_unless("Accepted", rejection, gateway),
            condition_unless("Programmed", not_programmed.as_ref(), gateway),
            condition_unless("ResolvedRefs", self.unresolved.as_ref(), gateway),
            condition("Conflicted", conflict.is_some(), conflict.unwrap_or("NoConflicts"), "", gateway),
        ];
        let kinds: Vec<Value> = self.kinds.iter().map(|kind| json!({ "group": GROUP, "kind": kind })).collect();

        json!({
            "name": self.spec().name(),
            "attachedRoutes": routes,
            "supportedKinds": kinds,
            "conditions": conditions,
        })
    }

    /// Returns a fault if Services have taken the listener's port on every address.
    fn port_fault(&self, addresses: &[IngressAddress]) -> Option<Fault> {
        if addresses.iter().any(|address| address.is_open(self.port)) {
            return None;
        }
        Some(Fault::new("PortUnavailable", describe_conflicts(addresses, &[self.port])?))
    }
}
