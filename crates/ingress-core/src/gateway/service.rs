//! The Service that gives a Gateway its dedicated addresses, or its TCP and UDP ports on the nodes' addresses. See
//! <https://gateway-api.sigs.k8s.io/geps/gep-1762/>.
//!
//! It has type LoadBalancer, so its addresses are allocated and announced like any others. It has no endpoints. Each
//! data plane recognizes its label, and sends its traffic to the local proxy or to the backends of a route.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use api::meta;
use api_json::{Value, json};
use api_views::Service;

use super::evaluator::TrackedLookup;
use super::merged::Gateway;
use super::{Fault, GROUP, GatewayObjects, class};
use crate::source::{Name, Transport};
use crate::views::gateway_api;

/// The label that marks a Gateway's Service.
pub const LABEL: &str = "mesh.dev/gateway";

/// The annotation that requests specific load balancer addresses.
pub const REQUESTED_IPS: &str = "metallb.io/loadBalancerIPs";

/// Maximum length of a Service name and of a label value.
const NAME_MAX: usize = 63;

/// Length of the UID suffix that prevents collisions with users' Services.
const UID_PART: usize = 8;

/// Returns the name of a Gateway's Service.
#[must_use]
pub fn name(gateway: &Value) -> Name {
    Name::new(meta::namespace(gateway), &owned_name("gateway", gateway))
}

/// Returns the name of the Service that holds the addresses of `owner`.
#[must_use]
pub fn owned_name(prefix: &str, owner: &Value) -> String {
    let start = format!("{prefix}-{}", meta::name(owner).replace('.', "-"));
    let uid = meta::uid(owner);

    format!("{start:.*}-{uid:.UID_PART$}", NAME_MAX - UID_PART - 1)
}

/// A port of a Gateway's Service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ServicePort {
    number: u16,
    protocol: Transport,
}

impl Gateway {
    pub(super) fn service_ports(&self) -> BTreeSet<ServicePort> {
        let mut ports = BTreeSet::new();
        for listener in &self.listeners {
            // A dedicated address stays while listeners are invalid. A port of the nodes is taken only if it is used.
            let is_needed = if self.is_dedicated {
                listener.is_in_effect()
            } else {
                listener.mode.is_forwarded() && listener.is_served()
            };

            if let Some(protocol) = listener.mode.transport().filter(|_| is_needed) {
                ports.insert(ServicePort { number: listener.port, protocol });
            }
        }
        ports
    }

    fn requested_ips(&self) -> Vec<IpAddr> {
        let addresses = if self.is_dedicated { gateway_api::Gateway(&self.object).addresses() } else { Vec::new() };
        addresses.into_iter().filter_map(|address| address.value().parse().ok()).collect()
    }
}

/// Returns the desired Service for a Gateway of this class, without its `loadBalancerClass`. `sets` are the ListenerSets
/// that name the Gateway. Returns `None` if it needs no Service.
#[must_use]
pub fn desired(objects: &dyn GatewayObjects, gateway: &Value, class: &Value, sets: Vec<Arc<Value>>) -> Option<Value> {
    if !class::is_ours(class) {
        return None;
    }

    let gateway = Gateway::read(Arc::new(gateway.clone()), class, sets, &TrackedLookup::new(objects));
    let port = |ServicePort { number, protocol }| {
        let protocol = protocol.as_str();
        json!({ "name": format!("{}-{number}", protocol.to_ascii_lowercase()), "port": number, "protocol": protocol })
    };
    let ports: Vec<Value> = gateway.service_ports().into_iter().map(port).collect();
    if ports.is_empty() {
        return None;
    }

    let spec = json!({
        "type": "LoadBalancer",
        "allocateLoadBalancerNodePorts": false,
        "ipFamilyPolicy": "PreferDualStack",
        "ports": ports,
    });
    Some(json!({ "metadata": metadata(gateway_api::Gateway(&gateway.object), &gateway.requested_ips()), "spec": spec }))
}

fn metadata(gateway: gateway_api::Gateway<'_>, requested_ips: &[IpAddr]) -> Value {
    let copy = |map: &Value| if map.is_object() { map.clone() } else { json!({}) };
    let gateway_name = gateway.metadata().name();

    let mut labels = copy(gateway.infrastructure_labels());
    labels[LABEL] = "".into();
    if gateway_name.len() <= NAME_MAX {
        labels[format!("{GROUP}/gateway-name")] = gateway_name.into();
    }

    let mut annotations = copy(gateway.infrastructure_annotations());
    let ips: Vec<String> = requested_ips.iter().map(IpAddr::to_string).collect();
    if !ips.is_empty() {
        annotations[REQUESTED_IPS] = ips.join(",").into();
    }

    let owner = json!({
        "apiVersion": format!("{GROUP}/v1"),
        "kind": "Gateway",
        "name": gateway_name,
        "uid": gateway.metadata().uid(),
        "controller": true,
    });
    json!({ "name": name(gateway.0).name, "labels": labels, "annotations": annotations, "ownerReferences": [owner] })
}

/// Returns a fault if the Gateway requests an unsupported address type.
pub(super) fn unsupported(gateway: gateway_api::Gateway<'_>) -> Option<Fault> {
    let mut kinds = gateway.addresses().into_iter().map(|address| address.type_());
    let other = kinds.find(|kind| !["", "IPAddress"].contains(kind))?;
    Some(Fault::new("UnsupportedAddress", format!("addresses of type {other} are not supported: use IPAddress")))
}

/// The addresses that a Gateway has through its Service.
#[derive(Debug, PartialEq)]
pub(super) struct Addresses {
    /// The load balancer addresses.
    pub(super) outside: Vec<IpAddr>,
    /// The cluster IPs.
    pub(super) inside: Vec<IpAddr>,
    /// Set if they are not the requested addresses.
    pub(super) problem: Option<Fault>,
}

impl Addresses {
    pub(super) fn of(gateway: &Gateway, service: &Service) -> Self {
        let assigned = service.status().load_balancer().ingress();
        let outside: Vec<IpAddr> = assigned.iter().filter_map(|entry| entry.ip().parse().ok()).collect();
        let inside = service.spec().cluster_ips().iter().filter_map(|ip| ip.as_str()?.parse().ok()).collect();

        let problem = address_problem(gateway, service, &outside);
        Self { outside, inside, problem }
    }
}

/// Explains why a Gateway has no address, or lacks one that it requested. Returns `None` if it has them all.
fn address_problem(gateway: &Gateway, service: &Service, assigned: &[IpAddr]) -> Option<Fault> {
    let missing = gateway.requested_ips().into_iter().find(|ip| !assigned.contains(ip));
    if missing.is_none() && !assigned.is_empty() {
        return None;
    }

    // The load balancer reports allocation failures in a condition.
    if let Some(failure) = service.status().conditions().iter().find(|condition| condition.status() == "False") {
        let reason = if missing.is_some() { "AddressNotUsable" } else { "AddressNotAssigned" };
        return Some(Fault::new(reason, failure.message()));
    }

    if let Some(ip) = missing
        && !assigned.is_empty()
    {
        let message = format!("{ip} was not assigned: request at most one address per IP family, from a pool");
        return Some(Fault::new("AddressNotUsable", message));
    }
    Some(Fault::new("AddressNotAssigned", format!("Service {} has no address yet", name(&gateway.object).name)))
}
