//! Lists what the cluster serves on each public address, before any firewall.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use actors::Node;
use membership_core::Member;
use membership_core::reachability::is_private;
use serde::{Deserialize, Serialize};

use super::published::{Binding, PublishedPort};
use super::{Finding, ok};
use crate::admin::ping;

/// Maximum number of listed addresses, which bounds the report of a large cluster. This node's come first.
const ADDRESSES_MAX: usize = 64;

/// A public address and what responds there.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PublicAddress {
    address: IpAddr,
    /// The node that has the address, or `None` for a load balancer's own address.
    node: Option<String>,
    /// The ports, by what serves them.
    ports: BTreeMap<String, BTreeSet<String>>,
}

impl PublicAddress {
    fn add(&mut self, owner: &str, port: String) {
        self.ports.entry(owner.to_owned()).or_default().insert(port);
    }

    /// Adds the ports that are bound to this address, or to one of the `wildcards`.
    fn add_published(&mut self, published: &[PublishedPort], wildcards: &[Binding]) {
        for entry in published {
            let is_here = match &entry.binding {
                Binding::Addresses(addresses) => addresses.contains(&self.address),
                binding => wildcards.contains(binding),
            };
            if is_here {
                self.add(&entry.owner, entry.port.clone());
            }
        }
    }

    /// Adds the ports of Mesh itself.
    fn add_member(&mut self, member: &Member, kubelet_port: u16, ingress_ports: &BTreeSet<u16>) {
        for address in &member.api_addresses {
            self.add("API", format!("{}/tcp", address.port()));
        }
        for address in member.addresses.iter().chain(&member.pod_addresses) {
            self.add("node-to-node traffic", address.port().to_string());
        }
        if member.pod_addresses.is_empty() {
            return;
        }

        self.add("kubelet", format!("{kubelet_port}/tcp"));
        self.add("health check", "10256/tcp".to_owned());
        for port in ingress_ports {
            self.add("Ingresses and Gateways", format!("{port}/tcp"));
        }
    }
}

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
            public.add_member(member, node.local.config.kubelet_listen.port(), &ingress_ports);
        }

        let wildcards: &[Binding] = match member.filter(|member| !member.pod_addresses.is_empty()) {
            Some(member) if member.id == node.local.id() => &[Binding::AllNodes, Binding::ThisNode],
            Some(_) => &[Binding::AllNodes],
            None => &[],
        };
        public.add_published(published, wildcards);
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

/// Returns the `exposure` line of one address.
pub(super) fn finding(public: &PublicAddress) -> Option<Finding> {
    let describe = |(owner, ports): (&String, &BTreeSet<String>)| {
        format!("{owner} on {}", ports.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
    };
    let served: Vec<String> = public.ports.iter().map(describe).collect();

    let holder = public.node.as_deref().unwrap_or("load balancer");
    let result = ok(format!("{} ({holder}): {}", public.address, served.join("; ")))?;
    Some(Finding { name: "exposure", result })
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
            public.add_published(&of_service(&service.into(), false), &[Binding::AllNodes]);
        }

        let message = finding(&public).unwrap().result.message;
        assert_eq!(message, "203.0.113.1 (cloud): Service a/game on 2456/udp, 30001/udp");
    }
}
