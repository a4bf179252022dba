//! The nodes' external addresses, and the ports that LoadBalancer Services occupy on them.

use std::collections::{BTreeMap, BTreeSet};

use api::condition;
use api_views::{Node, Service};
use ingress_core::{IngressAddress, Name};

use crate::load_balancer::EXCLUDED;
use crate::node::node_labels;
use crate::resource_ext::ResourceExt;
use crate::{Change, Key, View};

/// The maximum number of published addresses, which is enough for any resolver.
const ADDRESSES_MAX: usize = 32;

/// The LoadBalancer Service on each port, by address.
type OccupiedPorts = BTreeMap<String, BTreeMap<u16, Name>>;

/// Enqueues `key` if a node's addresses changed. Most node updates do not change them.
pub(crate) fn of_node(change: &dyn Change, key: Key, keys: &mut Vec<Key>) {
    let addresses_of = |node: Option<Node>| node.map(|node| addresses(&node)).unwrap_or_default();
    if addresses_of(change.before_as()) != addresses_of(change.after_as()) {
        keys.push(key);
    }
}

/// Enqueues `key` if the node ports that a LoadBalancer Service occupies changed.
pub(crate) fn of_service(change: &dyn Change, key: Key, keys: &mut Vec<Key>) {
    let ports_of = |service: Option<Service>| service.map(|service| occupied_ports(&[service])).unwrap_or_default();
    if ports_of(change.before_as()) != ports_of(change.after_as()) {
        keys.push(key);
    }
}

/// Returns the addresses of all nodes that serve traffic.
pub(crate) fn list(view: &dyn View) -> Vec<IngressAddress> {
    let mut occupied_ports = occupied_ports(&view.services().selected("spec.type", "LoadBalancer").collect::<Vec<_>>());
    // The proxy shares ports 80 and 443 with Traefik, so Traefik's Service does not count as occupying them.
    if let Some(shared) = crate::ingress::shared_ports(view) {
        for ports in occupied_ports.values_mut() {
            ports.retain(|port, service| *service != shared.service || !ingress_core::ingress::PORTS.contains(port));
        }
    }

    let excluded = view.gateway_evaluator().findings.excluded_nodes;
    let nodes = view.nodes().list("").filter(|node| !excluded.contains(node.name()));

    let mut published = Vec::new();
    for NodeAddress { ip, maps_to } in nodes.flat_map(|node| addresses(&node)).take(ADDRESSES_MAX) {
        let ports = maps_to.iter().filter_map(|ip| occupied_ports.get(ip)).flatten();
        let taken = ports.map(|(port, service)| (*port, service.clone())).collect();
        published.push(IngressAddress { ip, taken });
    }
    published
}

/// Returns the TCP ports that these Services occupy at each of their load balancer addresses.
fn occupied_ports(services: &[Service]) -> OccupiedPorts {
    let mut occupied_ports = OccupiedPorts::new();
    for service in services {
        let tcp = service.spec().ports().iter().filter(|port| ["", "TCP"].contains(&port.protocol()));
        let ports = tcp.filter_map(|port| u16::try_from(port.port_opt()?).ok());
        let ports: BTreeSet<u16> = ports.collect();

        let points = service.status().load_balancer().ingress().iter();
        for point in points.filter(|point| ["", "VIP"].contains(&point.ip_mode())) {
            let name = || Name::new(service.namespace(), service.name());
            occupied_ports.entry(point.ip().to_owned()).or_default().extend(ports.iter().map(|port| (*port, name())));
        }
    }
    occupied_ports
}

/// An address at which clients reach a node.
#[derive(PartialEq)]
struct NodeAddress {
    ip: String,
    /// The node addresses at which that traffic can arrive.
    maps_to: Vec<String>,
}

/// Returns a node's external addresses, or else its internal ones.
fn addresses(node: &Node) -> Vec<NodeAddress> {
    if !condition::holds(node.as_value(), "Ready") || node.label(EXCLUDED).is_some() || node.is_being_deleted() {
        return Vec::new();
    }

    let of_type = |kind: &'static str| {
        let entries = node.status().addresses().iter().filter(move |entry| entry.type_() == kind);
        entries.map(|entry| entry.address().to_owned())
    };

    // NAT is assumed to preserve the port.
    let behind_nat = |ip: String| NodeAddress { ip: ip.clone(), maps_to: of_type("InternalIP").chain([ip]).collect() };
    let external: Vec<NodeAddress> = of_type("ExternalIP").map(behind_nat).collect();
    if !external.is_empty() || node_labels::is_private(node) {
        return external;
    }

    of_type("InternalIP").map(|ip| NodeAddress { ip: ip.clone(), maps_to: vec![ip] }).collect()
}
