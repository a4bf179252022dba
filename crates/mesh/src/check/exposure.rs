//! Lists what the cluster serves on each public address, before any firewall.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use actors::Node;
use health_checks::exposure::PublicAddress;
use membership_core::Member;
use membership_core::reachability::is_private;

use super::published::{Binding, PublishedPort};
use crate::admin::ping;

/// Maximum number of listed addresses, which bounds the report of a large cluster. This node's come first.
const ADDRESSES_MAX: usize = 64;

/// Returns the public addresses of the members and of load balancers.
pub(super) fn gather(node: &Node, published: &[PublishedPort]) -> Vec<PublicAddress> {
    let mut members = ping::members(node);
    members.sort_by_key(|member| (member.id != node.local.id(), member.name.clone()));
    let (ingress_ports, _) = actors::proxy::routes::ingress_ports(&node.routes);

    let mut addresses: Vec<(IpAddr, Option<&Member>)> = Vec::new();
    for member in &members {
        if member.id == node.local.id() {
            addresses.extend(interface_addresses().map(|ip| (ip, Some(member))));
        }
        addresses.extend(member.public_addresses().iter().map(|address| (address.ip(), Some(member))));
    }
    for entry in published {
        if let Binding::Addresses(bound) = &entry.binding {
            addresses.extend(bound.iter().map(|ip| (*ip, None)));
        }
    }

    let mut seen = BTreeSet::new();
    // A member's entry comes before a load balancer's, so a shared address is listed under its node.
    addresses.retain(|(ip, _)| !is_private(*ip) && seen.insert(*ip));
    addresses.truncate(ADDRESSES_MAX);

    let describe = |(address, member): (IpAddr, Option<&Member>)| {
        let name = member.map(|member| member.name.clone());
        let mut public = PublicAddress { address, node: name, ports: BTreeMap::new() };
        if let Some(member) = member {
            add_listeners(&mut public, &listeners(node, member));
            if !member.pod_addresses.is_empty() {
                add_proxy(&mut public, &ingress_ports);
            }
        }

        let wildcards: &[Binding] = match member.filter(|member| !member.pod_addresses.is_empty()) {
            Some(member) if member.id == node.local.id() => &[Binding::AllNodes, Binding::ThisNode],
            Some(_) => &[Binding::AllNodes],
            None => &[],
        };
        add_published(&mut public, published, wildcards);
        public
    };
    addresses.into_iter().map(describe).collect()
}

/// NodePorts also respond on the addresses that a node does not advertise.
fn interface_addresses() -> impl Iterator<Item = IpAddr> {
    nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|interface| {
        let address = interface.address?;
        let ipv4 = address.as_sockaddr_in().map(|address| address.ip().into());
        ipv4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
    })
}

/// Adds the ports that are bound to this address, or to one of the `wildcards`.
fn add_published(public: &mut PublicAddress, published: &[PublishedPort], wildcards: &[Binding]) {
    for entry in published {
        let is_here = match &entry.binding {
            Binding::Addresses(addresses) => addresses.contains(&public.address),
            binding => wildcards.contains(binding),
        };
        if is_here && (entry.has_ipv6 || public.address.is_ipv4()) {
            public.add(&entry.owner, entry.port.clone());
        }
    }
}

/// The sockets of a member's own servers.
struct Listeners {
    api: Vec<SocketAddr>,
    node_to_node: Vec<SocketAddr>,
    kubelet: Option<SocketAddr>,
}

/// This node may listen in more IP families than it advertises. The other members' settings are unknown.
fn listeners(node: &Node, member: &Member) -> Listeners {
    let config = &node.local.config;
    let runs_pods = !member.pod_addresses.is_empty();

    let mut listeners = Listeners {
        api: member.api_addresses.clone(),
        node_to_node: [&member.addresses[..], &member.pod_addresses].concat(),
        kubelet: runs_pods.then_some(config.kubelet_listen),
    };
    if member.id == node.local.id() {
        listeners.api.push(config.api_listen);
        listeners.node_to_node.push(config.listen);
        listeners.node_to_node.extend(runs_pods.then_some(config.pods_listen));
    }

    listeners
}

fn add_listeners(public: &mut PublicAddress, listeners: &Listeners) {
    // A socket on `[::]` accepts IPv4 too. A NAT can map any address of the family to the socket's.
    let is_ipv4 = public.address.is_ipv4();
    let accepts = |socket: &&SocketAddr| socket.is_ipv6() || is_ipv4;

    for socket in listeners.api.iter().filter(accepts) {
        public.add("API", format!("{}/tcp", socket.port()));
    }
    for socket in listeners.node_to_node.iter().filter(accepts) {
        public.add("node-to-node traffic", socket.port().to_string());
    }
    for socket in listeners.kubelet.iter().filter(accepts) {
        public.add("kubelet", format!("{}/tcp", socket.port()));
    }
}

/// Adds the data plane's ports, which are open in both IP families.
fn add_proxy(public: &mut PublicAddress, ingress_ports: &BTreeSet<u16>) {
    public.add("health check", "10256/tcp".to_owned());
    for port in ingress_ports {
        public.add("Ingresses and Gateways", format!("{port}/tcp"));
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::check::published::of_service;

    #[test]
    fn lists_only_the_services_on_the_address() {
        let address = "203.0.113.1".parse().unwrap();
        let mut public = PublicAddress { address, node: Some("cloud".into()), ports: BTreeMap::new() };

        for (name, is_public, ip) in [("game", "true", "203.0.113.1"), ("db", "false", "192.168.1.2")] {
            let service = json!({
                "metadata": { "namespace": "a", "name": name, "labels": { "mesh.dev/public": is_public } },
                "spec": { "ports": [{ "port": 2456, "nodePort": 30001, "protocol": "UDP" }] },
                "status": { "loadBalancer": { "ingress": [{ "ip": ip }] } },
            });
            add_published(&mut public, &of_service(&service.into(), false), &[Binding::AllNodes]);
        }

        let message = health_checks::exposure::finding(&public).unwrap().result.message;
        assert_eq!(message, "203.0.113.1 (cloud): Service a/game on 2456/udp, 30001/udp");
    }

    #[test]
    fn ipv6_address_has_only_the_listeners_and_services_of_its_family() {
        let address = "2001:db8::1".parse().unwrap();
        let mut public = PublicAddress { address, node: Some("cloud".into()), ports: BTreeMap::new() };

        let listeners = Listeners {
            api: vec!["0.0.0.0:6443".parse().unwrap()],
            node_to_node: vec!["[::]:7443".parse().unwrap(), "0.0.0.0:7444".parse().unwrap()],
            kubelet: "0.0.0.0:10250".parse().ok(),
        };
        add_listeners(&mut public, &listeners);

        for (name, families) in [("single", json!(["IPv4"])), ("dual", json!(["IPv4", "IPv6"]))] {
            let service = json!({
                "metadata": { "namespace": "a", "name": name },
                "spec": { "ipFamilies": families, "ports": [{ "port": 80, "nodePort": 30001, "protocol": "TCP" }] },
            });
            add_published(&mut public, &of_service(&service.into(), false), &[Binding::AllNodes]);
        }

        let message = health_checks::exposure::finding(&public).unwrap().result.message;
        assert_eq!(message, "2001:db8::1 (cloud): Service a/dual on 30001/tcp; node-to-node traffic on 7443");
    }
}
