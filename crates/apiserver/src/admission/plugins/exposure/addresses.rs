//! Reads which addresses belong to the cluster. Only new claims pay for these scans.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::kinds::Kind;
use api::kinds::node::NODE;
use api::kinds::service::SERVICE;
use api_json::Value;
use api_views::{Node, Service};
use store::View;

use crate::object;

/// Parses an address. An IPv4-mapped IPv6 address becomes the IPv4 address that it reaches.
pub(super) fn parse(text: &str) -> Option<IpAddr> {
    text.parse().ok().as_ref().map(IpAddr::to_canonical)
}

/// Returns the objects of a kind. An empty namespace means all namespaces.
pub(super) fn list<T: From<Value>>(view: &View, kind: &Kind, namespace: &str) -> Vec<T> {
    view.range(&object::prefix(kind, namespace), None).map(|record| object::decode(record).into()).collect()
}

/// Returns the addresses of all nodes.
pub(super) fn of_nodes(view: &View) -> BTreeSet<IpAddr> {
    let mut addresses = BTreeSet::new();
    for node in list::<Node>(view, &NODE, "") {
        addresses.extend(node.status().addresses().iter().filter_map(|entry| parse(entry.address())));
    }

    // A Node behind a NAT does not list the machine's own address.
    for member in membership_core::member::members(view) {
        addresses.extend(member.addresses.iter().chain(&member.reachability.public).map(|address| address.ip()));
    }
    addresses
}

/// Returns the cluster IPs, external IPs and load balancer addresses of the Services in all other namespaces.
pub(super) fn of_services_outside(view: &View, namespace: &str) -> BTreeSet<IpAddr> {
    let services = list::<Service>(view, &SERVICE, "");

    let mut addresses = BTreeSet::new();
    for service in services.iter().filter(|service| service.metadata().namespace() != namespace) {
        let listed = service.spec().cluster_ips().iter().chain(service.spec().external_ips());
        addresses.extend(listed.filter_map(|ip| parse(ip.as_str()?)));
        addresses.extend(of_load_balancer(service));
    }
    addresses
}

/// Returns the addresses in a Service's status.
pub(super) fn of_load_balancer(service: &Service) -> impl Iterator<Item = IpAddr> {
    service.status().load_balancer().ingress().iter().filter_map(|entry| parse(entry.ip()))
}
