//! The static part of the policy table: the hooks and the maps to pods' chains. Does no I/O.
//!
//! Traffic from a node to its own pods is always allowed, because probes depend on it. The ingress proxy does not count
//! as the node. Traffic from a pod to its own node is egress like any other, because every node serves the API.

use ipnet::IpNet;
use net_cluster::key::sha256;

use super::chain::Direction;
use crate::forwarding::PROBE_LINK;
use crate::pod::{HOST_LINK_PREFIX, ingress_address};
use crate::services::chain::{digit, header};
use crate::services::skeleton::ranges;
use crate::services::{Family, NodeNetwork};

/// The table, in the node's own network namespace.
pub(crate) const TABLE: &str = "inet mesh_policies";

/// Accepts packets of connections that were already allowed.
const ESTABLISHED: &str = "ct state established,related accept";

/// IPv6 does not work in a pod without neighbour discovery.
const NEIGHBOUR_DISCOVERY: &str = "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept";

/// Returns a chain name that hashes the static part, to detect a table from another version or configuration.
pub(super) fn version_chain(node_network: &NodeNetwork) -> String {
    let digest = sha256(&[text(node_network).as_bytes()]);
    digest.iter().take(8).fold("version_".to_owned(), |name, byte| name + &format!("{byte:02x}"))
}

/// The rules of the base chains.
#[derive(Default)]
struct Hooks {
    forwarded: Vec<String>,
    received: Vec<String>,
    sent: Vec<String>,
    dns: Vec<String>,
}

/// Renders the static part for an empty table.
pub(super) fn text(node_network: &NodeNetwork) -> String {
    let mut hooks = Hooks::default();
    hooks.forwarded.push(ESTABLISHED.to_owned());

    // The forwarding probe would be dropped as an unknown pod.
    hooks.forwarded.push(format!(r#"iifname "{PROBE_LINK}" oifname "{PROBE_LINK}" accept"#));
    hooks.dns.push(format!(r#"iifname "{PROBE_LINK}" accept"#));

    // Accept loopback traffic, because the node's overlay address is inside its pod CIDR.
    hooks.received.extend([ESTABLISHED, "iifname lo accept", NEIGHBOUR_DISCOVERY].map(str::to_owned));

    // A link-local source identifies no pod, so it would skip the pod's rules. Podman's bridges share the prefix.
    hooks.received.push(format!(r#"iifname "{HOST_LINK_PREFIX}*" iifname != "podman*" ip6 saddr fe80::/10 drop"#));

    let mut out = String::new();
    for family in Family::ALL {
        out += &lookups(family);
        hooks.add(node_network, family);
    }

    out += &chain("forwarded", "type filter hook forward priority 0; policy accept;", &hooks.forwarded);
    out += &chain("received", "type filter hook input priority 0; policy accept;", &hooks.received);
    out += &chain("sent", "type filter hook output priority 0; policy accept;", &hooks.sent);
    // Runs before the DNS port may be translated to the server's actual port.
    out + &chain("names", "type filter hook prerouting priority -105; policy accept;", &hooks.dns)
}

/// Renders the maps from pod addresses to verdicts, and the chains that drop the packets of unknown pods.
fn lookups(family: Family) -> String {
    let ip = header(family);
    let digit = digit(family);
    let address = match family {
        Family::V4 => "ipv4_addr",
        Family::V6 => "ipv6_addr",
    };

    let mut out = format!("set {TABLE} selves{digit} {{ type {address} . {address}; }}\n");
    for (direction, side) in [(Direction::Egress, "saddr"), (Direction::Ingress, "daddr")] {
        let map = format!("{}{digit}", direction.map());
        out += &format!("map {TABLE} {map} {{ type {address} : verdict; }}\n");
        out += &chain(&format!("of_{map}"), "", &[format!("{ip} {side} vmap @{map}"), "drop".into()]);
    }
    out
}

/// Renders a chain with its rules. `hook` is empty unless it is a base chain.
fn chain(name: &str, hook: &str, rules: &[String]) -> String {
    let mut out = format!("chain {TABLE} {name} {{ {hook} }}\n");
    for rule in rules {
        out += &format!("add rule {TABLE} {name} {rule}\n");
    }
    out
}

impl Hooks {
    /// Adds the rules for one IP family, if this node has pods in it.
    fn add(&mut self, node_network: &NodeNetwork, family: Family) {
        let Some(own_pods) = ranges(&node_network.own_pods, family) else { return };
        let ip = header(family);
        let digit = digit(family);
        let check_egress = format!("{ip} saddr {own_pods} jump of_egress{digit}");
        let check_ingress = format!("{ip} daddr {own_pods} jump of_ingress{digit}");

        // A pod may reach itself, also through a Service.
        self.forwarded.push(format!("{ip} saddr . {ip} daddr @selves{digit} accept"));
        self.forwarded.extend([check_egress.clone(), check_ingress.clone()]);

        // Policies treat the addresses of the proxy and of DNS as pods in kube-system, but both belong to the node. A
        // rule that allows those pods must not open every port that listens on all of the node's addresses.
        let proxy: Vec<IpNet> = node_network.own_pods.iter().map(|range| ingress_address(*range).into()).collect();
        if let Some(proxy) = ranges(&proxy, family) {
            self.sent.push(format!("{ip} saddr {proxy} ct state new oifname != lo {check_ingress}"));
            self.received.push(format!("{ip} daddr {proxy} drop"));
        }

        let dns: Vec<IpNet> = node_network.own_services.iter().copied().map(IpNet::from).collect();
        if let Some(dns) = ranges(&dns, family) {
            let to_dns = format!("ct state new {ip} daddr {dns}");
            self.dns
                .push(format!("{to_dns} {ip} saddr {own_pods} meta l4proto {{ tcp, udp, sctp }} th dport != 53 drop"));
            self.dns.push(format!("{to_dns} {check_egress}"));
            self.received.push(format!("{ip} daddr {dns} accept"));
        }

        // The machine may be moved to a LAN that uses the same addresses as its pods.
        self.received.push(format!(r#"iifname "{HOST_LINK_PREFIX}*" {check_egress}"#));
    }
}
