//! The nodes' external addresses, and the ports that LoadBalancer Services occupy on them.

use std::collections::{BTreeMap, BTreeSet};

use api::{condition, meta};
use api_views::{Node, Service};
use ingress_routes::{IngressAddress, Name};

use crate::load_balancer::EXCLUDED;
use crate::node::node_labels;
use crate::{Change, Key, View};

/// The maximum number of published addresses, which is enough for any resolver.
const ADDRESSES_MAX: usize = 32;

/// The LoadBalancer Service on each port, by address.
type OccupiedPorts = BTreeMap<String, BTreeMap<u16, Name>>;

/// Enqueues `key` if a node's addresses changed. Most node updates do not change them.
pub(crate) fn of_node(change: &dyn Change, key: Key, keys: &mut Vec<Key>) {
    let reached = |node: Option<Node>| node.map(|node| addresses(&node)).unwrap_or_default();
    if reached(change.before_as()) != reached(change.after_as()) {
        keys.push(key);
    }
}

/// Enqueues `key` if the node ports that a LoadBalancer Service occupies changed.
pub(crate) fn of_service(change: &dyn Change, key: Key, keys: &mut Vec<Key>) {
    let has = |service: Option<Service>| service.map(|service| occupied_ports(&[service])).unwrap_or_default();
    if has(change.before_as()) != has(change.after_as()) {
        keys.push(key);
    }
}

/// Returns the addresses of all nodes that serve traffic.
pub(crate) fn list(view: &dyn View) -> Vec<IngressAddress> {
    let mut occupied_ports = occupied_ports(&view.services().selected("spec.type", "LoadBalancer").collect::<Vec<_>>());
    if let Some(shared) = crate::ingress::shared_ports(view) {
        for ports in occupied_ports.values_mut() {
            ports.retain(|port, service| *service != shared.service || !ingress_routes::ingress::PORTS.contains(port));
        }
    }

    let excluded = view.gateway_evaluator().findings.excluded_nodes;
    let each = view.nodes().list("").filter(|node| !excluded.contains(meta::name(node))).flat_map(|node| {
        let all = addresses(&node).into_iter().map(|(ip, behind)| {
            let taken = behind.iter().filter_map(|ip| occupied_ports.get(ip)).flatten();
            IngressAddress { ip, taken: taken.map(|(port, service)| (*port, service.clone())).collect() }
        });
        all.collect::<Vec<_>>()
    });
    each.take(ADDRESSES_MAX).collect()
}

fn occupied_ports(services: &[Service]) -> OccupiedPorts {
    let mut occupied_ports = OccupiedPorts::new();
    for service in services {
        let tcp = service.spec().ports().iter().filter(|port| ["", "TCP"].contains(&port.protocol()));
        let ports = tcp.filter_map(|port| u16::try_from(port.port_opt()?).ok());
        let ports: BTreeSet<u16> = ports.collect();
        let points = service.status().load_balancer().ingress().iter();
        for point in points.filter(|point| ["", "VIP"].contains(&point.ip_mode())) {
            let name = || Name::new(meta::namespace(service), meta::name(service));
            occupied_ports.entry(point.ip().to_owned()).or_default().extend(ports.iter().map(|port| (*port, name())));
        }
    }
    occupied_ports
}

/// Returns a node's external addresses, or else its internal ones. Each comes with the node addresses that it maps to.
fn addresses(node: &Node) -> Vec<(String, Vec<String>)> {
    if !condition::holds(node, "Ready") || meta::label(node, EXCLUDED).is_some() || meta::is_being_deleted(node) {
        return Vec::new();
    }
    let of = |kind: &str| -> Vec<String> {
        let all = node.status().addresses().iter().filter(|one| one.type_() == kind);
        all.map(|one| one.address().to_owned()).collect()
    };
    let (external, internal) = (of("ExternalIP"), of("InternalIP"));
    match external.is_empty() {
        true if node_labels::is_private(node) => Vec::new(),
        true => internal.into_iter().map(|ip| (ip.clone(), vec![ip])).collect(),
        // NAT is assumed to preserve the port.
        false => external.into_iter().map(|ip| (ip.clone(), internal.iter().cloned().chain([ip]).collect())).collect(),
    }
}
