//! The static part of the policy table: the hooks and the maps to pods' chains. Does no I/O.
//!
//! Traffic from a node to its own pods is always allowed, because probes depend on it. The ingress proxy does not count
//! as the node. Traffic from a pod to its own node is subject only to cluster-wide rules. Cluster DNS is the exception. Each node serves it where upstream uses
//! pods, so queries are checked like any other connection.

use std::fmt::Write;

use ipnet::IpNet;
use net_cluster::key::sha256;

use super::chain::Direction;
use crate::pod::ingress_address;
use crate::services::chain::{digit, header};
use crate::services::skeleton::ranges;
use crate::services::{Family, NodeNetwork};

/// The table, in the node's own network namespace.
pub(super) const TABLE: &str = "inet mesh_policies";

/// The map from a pod's address to its chain for traffic to its own node.
pub(super) const TO_NODE: &str = "to_node";

/// Accepts packets of connections that were already allowed.
const ESTABLISHED: &str = "ct state established,related accept";

/// IPv6 does not work in a pod without neighbour discovery.
const NEIGHBOUR_DISCOVERY: &str = "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept";

/// Returns a chain name that hashes the static part, to detect a table from another version or configuration.
pub(super) fn version_chain(node_network: &NodeNetwork) -> String {
    let digest = sha256(&[text(node_network).as_bytes()]);
    digest.iter().take(8).fold("version_".to_owned(), |name, byte| name + &format!("{byte:02x}"))
}

/// Renders the static part for an empty table.
pub(super) fn text(node_network: &NodeNetwork) -> String {
    let mut out = String::new();
    // Writing into a string cannot fail.
    let mut chain = |name: &str, hook: &str, rules: Vec<String>| {
        let _ = writeln!(out, "chain {TABLE} {name} {{ {hook} }}");
        for rule in rules {
            let _ = writeln!(out, "add rule {TABLE} {name} {rule}");
        }
    };
    let (mut forwarded, mut names) = (vec![ESTABLISHED.to_owned()], Vec::new());
    // Accept loopback traffic, because the node's overlay address is inside its pod CIDR.
    let mut received = [ESTABLISHED, "iifname lo accept", NEIGHBOUR_DISCOVERY].map(str::to_owned).to_vec();
    let (mut sets, mut sent) = (String::new(), Vec::new());
    for family in Family::ALL {
        let (ip, digit) = (header(family), digit(family));
        let address = match family {
            Family::V4 => "ipv4_addr",
            Family::V6 => "ipv6_addr",
        };
        let _ = writeln!(sets, "set {TABLE} selves{digit} {{ type {address} . {address}; }}");
        for map in [Direction::Egress.map(), Direction::Ingress.map(), TO_NODE] {
            let _ = writeln!(sets, "map {TABLE} {map}{digit} {{ type {address} : verdict; }}");
        }
        let Some(own) = ranges(&node_network.own_pods, family) else { continue };
        // A pod may reach itself, also through a Service.
        forwarded.push(format!("{ip} saddr . {ip} daddr @selves{digit} accept"));
        for (direction, side) in [(Direction::Egress, "saddr"), (Direction::Ingress, "daddr")] {
            let map = format!("{}{digit}", direction.map());
            chain(&format!("of_{map}"), "", vec![format!("{ip} {side} vmap @{map}"), "drop".into()]);
            forwarded.push(format!("{ip} {side} {own} jump of_{map}"));
        }
        let proxy: Vec<IpNet> = node_network.own_pods.iter().map(|range| ingress_address(*range).into()).collect();
        let proxied = |proxy| {
            format!(
                "{ip} saddr {proxy} ct state new oifname != lo {ip} daddr {own} jump of_{}{digit}",
                Direction::Ingress.map()
            )
        };
        sent.extend(ranges(&proxy, family).map(proxied));
        let dns: Vec<IpNet> = node_network.own_services.iter().copied().map(IpNet::from).collect();
        if let Some(dns) = ranges(&dns, family) {
            names.push(format!("ct state new {ip} saddr {own} {ip} daddr {dns} jump of_egress{digit}"));
            received.push(format!("{ip} daddr {dns} accept"));
        }
        chain(&format!("of_{TO_NODE}{digit}"), "", vec![format!("{ip} saddr vmap @{TO_NODE}{digit}"), "drop".into()]);
        received.push(format!("{ip} saddr {own} jump of_{TO_NODE}{digit}"));
    }
    chain("forwarded", "type filter hook forward priority 0; policy accept;", forwarded);
    chain("received", "type filter hook input priority 0; policy accept;", received);
    chain("sent", "type filter hook output priority 0; policy accept;", sent);
    // Runs before the DNS port may be translated to the server's actual port.
    chain("names", "type filter hook prerouting priority -105; policy accept;", names);
    sets + &out
}
