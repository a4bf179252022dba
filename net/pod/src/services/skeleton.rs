//! The static part of the Services table: maps, hooks, reject rules and source NAT rules. Does no I/O. See
//! <https://wiki.nftables.org> and nft(8).
//!
//! The hooks run in this order: reject frontends without endpoints, apply DNAT, reject packets that are still addressed
//! to a Service (it has no such port), and apply SNAT on the way out.

use std::fmt::Write;
use std::net::IpAddr;

use ipnet::IpNet;
use net_cluster::key::sha256;

use super::chain::{MASQUERADE_MARK, Serve, digit, frontend_key, header};
use super::conntrack::{RESET_PENDING, RESET_SENT};
use super::frontend::Family;
use super::loopback;
use super::pools::Pools;

/// The table, in the node's own network namespace.
pub(crate) const TABLE: &str = "inet mesh";

/// Maximum session affinity entries per IP family. Each takes about 200 bytes.
const STICKY_CLIENTS_LIMIT: usize = 1 << 17;

/// Selects the half of a packet mark that gives its meaning.
const MARK_MASK: u32 = 0xffff_0000;

/// The `SO_MARK` of the local ingress proxy's sockets. The proxy is the only process whose ports a load balancer may
/// take over.
pub const PROXY_MARK: u32 = 0x4d48_0000;

/// The mark of a TCP packet for a pool address whose connection this node does not know.
pub(crate) const STRAY_MARK: u32 = 0x4d49_0000;

/// The node's network configuration, from which the static parts of the nftables tables are built.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeNetwork {
    /// This node's pod CIDRs, one per IP family.
    pub own_pods: Vec<IpNet>,
    /// The cluster's pod CIDRs.
    pub all_pods: Vec<IpNet>,
    /// The Service CIDRs.
    pub services: Vec<IpNet>,
    /// This node's overlay addresses, one per IP family.
    pub overlay: Vec<IpAddr>,
    /// Service addresses that this node serves itself: the cluster DNS.
    pub own_services: Vec<IpAddr>,
    /// The load balancer address pools.
    pub pools: Pools,
    /// Whether the kernel can match on listening sockets ([`super::Nft::supports_socket_match`]).
    pub supports_socket_match: bool,
    /// Whether rules may write to a packet's addresses ([`super::Nft::supports_address_rewrite`]).
    pub supports_address_rewrite: bool,
}

impl NodeNetwork {
    pub(super) fn is_own_pod(&self, ip: &IpAddr) -> bool {
        self.own_pods.iter().any(|range| range.contains(ip))
    }
}

/// Returns a chain name that hashes the static part, to detect a table from another version or configuration.
pub(super) fn version_chain(node_network: &NodeNetwork) -> String {
    // These chains are created on demand, so samples of them stand for the code that renders them.
    let chain = |(family, affinity_seconds)| Serve {
        family,
        node_port: true,
        masquerade: true,
        inside: false,
        affinity_seconds,
        endpoints: 1,
    };
    let kinds = Family::ALL.iter().flat_map(|family| [(*family, None), (*family, Some(1))]);
    let chains: Vec<_> = kinds.flat_map(|kind| chain(kind).rules()).collect();
    let chains = chains.join("\n");

    let digest = sha256(&[text(node_network).as_bytes(), chains.as_bytes()]);
    digest.iter().take(8).fold("version_".to_owned(), |name, byte| name + &format!("{byte:02x}"))
}

/// Renders the static part for an empty table.
pub(super) fn text(node_network: &NodeNetwork) -> String {
    let mut out = String::new();
    for family in Family::ALL {
        sets(&mut out, family);
    }

    write_lookup_chains(&mut out, node_network);
    write_entry_chains(&mut out, node_network, "prerouting", "incoming");
    write_entry_chains(&mut out, node_network, "output", "own");

    if !node_network.pools.is_empty() {
        let hook = "type filter hook prerouting priority -130; policy accept;";
        write_chain(&mut out, "strays", hook, both_families(|family| stray_rules(node_network, family)));
    }

    let hook = "type nat hook postrouting priority 100; policy accept;";
    write_chain(&mut out, "leaving", hook, both_families(|family| snat_rules(node_network, family)));

    // The first SNAT rule that matches wins, and chains of equal priority run newest first. This chain runs after
    // iptables' (100), where Istio's ambient mode gives the kubelet's probes the source address that it trusts.
    let hook = "type nat hook postrouting priority 110; policy accept;";
    let to_own_pods = both_families(|family| Vec::from_iter(host_to_pod_rule(node_network, family)));
    write_chain(&mut out, "to_own_pods", hook, to_own_pods);

    out += &super::dns::text(node_network);
    out + &loopback::text(node_network)
}

/// Renders the chains without a hook, which look up a packet's frontend or reject the packet.
fn write_lookup_chains(out: &mut String, node_network: &NodeNetwork) {
    let refuse = ["meta l4proto tcp reject with tcp reset", "reject with icmpx type port-unreachable"];
    write_chain(out, "refuse", "", refuse.map(str::to_owned).to_vec());

    // These two are for clients on this node, which can have endpoints where other clients have none.
    write_chain(out, "spared", "", both_families(|family| lookups(family, "spared")));
    write_chain(out, "inside", "", both_families(|family| lookups(family, "inside")));

    let mut refused = both_families(|family| lookups(family, "fenced"));
    refused.extend(jumps_for_local_clients(node_network, "spared"));
    refused.extend(both_families(|family| lookups(family, "refused")));
    write_chain(out, "refused", "", refused);

    let mut services = jumps_for_local_clients(node_network, "inside");
    services.extend(both_families(|family| lookups(family, "services")));
    write_chain(out, "services", "", services);

    let mut unserved = vec!["fib daddr type local return".to_owned()];
    unserved
        .extend(Family::ALL.map(|family| format!("{} daddr @addresses{} goto refuse", header(family), digit(family))));
    unserved.push("drop".into());
    write_chain(out, "unserved", "", unserved);
}

/// Renders the three base chains of the `prerouting` or `output` hook, which run before, at and after DNAT. Their names
/// start with `prefix`.
fn write_entry_chains(out: &mut String, node_network: &NodeNetwork, hook: &str, prefix: &str) {
    let at = |kind: &str, priority: i32| format!("type {kind} hook {hook} priority {priority}; policy accept;");
    let is_prerouting = hook == "prerouting";

    // Skip the socket match on output, where it would find the sender's socket instead of the listener.
    let listener_rules =
        if is_prerouting { both_families(|family| listeners(node_network, family)) } else { Vec::new() };

    let mut refused = listener_rules.clone();
    if is_prerouting {
        // Other software, such as kube-proxy, may have left `route_localnet` set.
        refused.push(format!("ip daddr 127.0.0.0/8 iifname != lo iifname != {} drop", loopback::WSL_LOOPBACK));
    }
    refused.push(format!(
        "ct mark {RESET_PENDING}-{RESET_SENT} ct direction original ct mark set {RESET_SENT} goto refuse"
    ));
    refused.push("ct state new jump refused".to_owned());
    write_chain(out, &format!("{prefix}_refused"), &at("filter", -110), refused);

    let mut services = listener_rules;
    services.extend(both_families(|family| echoes(node_network, family)));
    services.push("jump services".to_owned());
    write_chain(out, &format!("{prefix}_services"), &at("nat", -100), services);

    let unserved = both_families(|family| unserved_rules(node_network, family));
    write_chain(out, &format!("{prefix}_unserved"), &at("filter", -90), unserved);
}

/// Renders a chain with its rules. `hook` is empty unless it is a base chain.
fn write_chain(out: &mut String, name: &str, hook: &str, rules: Vec<String>) {
    // Writing into a string cannot fail.
    let _ = writeln!(out, "chain {TABLE} {name} {{ {hook} }}");
    for rule in rules {
        let _ = writeln!(out, "add rule {TABLE} {name} {rule}");
    }
}

/// Returns the rules for IPv4, followed by those for IPv6.
fn both_families(rules: impl Fn(Family) -> Vec<String>) -> Vec<String> {
    Family::ALL.into_iter().flat_map(rules).collect()
}

/// Returns the rules that send the packets of this node's pods and processes to the chain `target`.
fn jumps_for_local_clients(node_network: &NodeNetwork, target: &str) -> Vec<String> {
    let mut rules = Vec::new();
    for family in Family::ALL {
        if let Some(own_pods) = ranges(&node_network.own_pods, family) {
            rules.push(format!("{} saddr {own_pods} jump {target}", header(family)));
        }
    }

    rules.push(format!("fib saddr type local jump {target}"));
    rules
}

/// Declares the sets and maps of one IP family.
fn sets(out: &mut String, family: Family) {
    let address = match family {
        Family::V4 => "ipv4_addr",
        Family::V6 => "ipv6_addr",
    };

    let front = format!("{address} . inet_proto . inet_service");
    let target = format!("{address} . inet_service");
    let rows: [(&str, &str, String); 12] = [
        ("map", "services", format!("type {front} : verdict;")),
        ("map", "inside", format!("type {front} : verdict;")),
        ("map", "refused", format!("type {front} : verdict;")),
        ("map", "spared", format!("type {front} : verdict;")),
        ("map", "fenced", format!("type {front} : verdict;")),
        ("map", "slots", format!("type {front} . mark : {target};")),
        ("map", "ids", format!("type {front} . mark : mark;")),
        ("map", "sticky", format!("type {front} . mark : {target};")),
        (
            "map",
            "affinity",
            format!("type {front} . {address} : mark; flags dynamic, timeout; size {STICKY_CLIENTS_LIMIT};"),
        ),
        ("set", "addresses", format!("type {address};")),
        ("set", "balanced", format!("type {front};")),
        ("set", "hairpin", format!("type {address} . {address};")),
    ];

    for (kind, name, definition) in rows {
        // Writing into a string cannot fail.
        let _ = writeln!(out, "{kind} {TABLE} {name}{} {{ {definition} }}", digit(family));
    }
}

/// Looks up the packet by its destination, then as a NodePort. [`loopback`] has the NodePorts on loopback addresses.
fn lookups(family: Family, map: &str) -> Vec<String> {
    let loopback = match family {
        Family::V4 => "ip daddr != 127.0.0.0/8",
        Family::V6 => "ip6 daddr != ::1",
    };
    let map = format!("vmap @{map}{}", digit(family));
    vec![
        format!("{} {map}", frontend_key(family, false)),
        format!("fib daddr type local {loopback} {} {map}", frontend_key(family, true)),
    ]
}

/// Catches new connections to a Service CIDR or a pool address that DNAT has left untranslated.
fn unserved_rules(node_network: &NodeNetwork, family: Family) -> Vec<String> {
    let ranges = ranges(&node_network.services, family);
    let services = ranges.map(|range| format!("ct state new {} daddr {range} jump unserved", header(family)));
    let balancers = in_pools(node_network, family).map(|in_pools| format!("ct state new {in_pools} goto refuse"));
    services.into_iter().chain(balancers).collect()
}

/// Matches packets for a load balancer address that is in use.
fn in_pools(node_network: &NodeNetwork, family: Family) -> Option<String> {
    let ip = header(family);
    let digit = digit(family);
    Some(format!("{ip} daddr {} {ip} daddr @addresses{digit}", node_network.pools.set(family)?))
}

/// Marks packets for [`crate::announce::StrayForwarder`]. Conntrack takes an unknown ACK for a new flow, and an unknown
/// FIN or RST for invalid.
fn stray_rules(node_network: &NodeNetwork, family: Family) -> Vec<String> {
    let Some(in_pools) = in_pools(node_network, family) else { return Vec::new() };

    let kinds = ["ct state new tcp flags & syn == 0", "ct state invalid tcp flags & (fin | rst) != 0"];
    kinds.map(|kind| format!("{kind} {in_pools} meta mark set {STRAY_MARK}")).into()
}

/// Makes this machine answer pings to load balancer addresses.
fn echoes(node_network: &NodeNetwork, family: Family) -> Vec<String> {
    let kind = match family {
        Family::V4 => "icmp type echo-request",
        Family::V6 => "icmpv6 type echo-request",
    };
    in_pools(node_network, family).map(|to_balancer| format!("{kind} {to_balancer} redirect")).into_iter().collect()
}

/// If a load balancer uses the node's own address, a port with a local listener stays with that listener, so that
/// administrators cannot lock themselves out. The ingress proxy is the exception. See [`PROXY_MARK`].
fn listeners(node_network: &NodeNetwork, family: Family) -> Vec<String> {
    let front = frontend_key(family, false);
    let rule = format!("{front} @balanced{} fib daddr type local {} accept", digit(family), listener_match());
    if node_network.supports_socket_match { vec![rule] } else { Vec::new() }
}

/// Matches packets for a port on which a process other than the ingress proxy listens.
pub(super) fn listener_match() -> String {
    format!("socket transparent {{ 0, 1 }} socket mark != {PROXY_MARK}")
}

/// Returns the SNAT rules, in order: NodePort traffic to pods and to other destinations, hairpin traffic, non-pod
/// traffic to remote pods, and pod traffic that leaves the cluster.
fn snat_rules(node_network: &NodeNetwork, family: Family) -> Vec<String> {
    let ip = header(family);
    let digit = digit(family);
    let overlay = node_network.overlay.iter().find(|address| Family::of(address) == family);
    let Some(overlay) = overlay else { return Vec::new() };
    let Some(own) = ranges(&node_network.own_pods, family) else { return Vec::new() };
    let Some(all) = ranges(&node_network.all_pods, family) else { return Vec::new() };

    let services =
        ranges(&node_network.services, family).map(|range| format!("{ip} daddr != {range} ")).unwrap_or_default();
    let translate = format!("snat {ip} to {overlay}");
    let family_of = match family {
        Family::V4 => "meta nfproto ipv4",
        Family::V6 => "meta nfproto ipv6",
    };

    let mut rules = vec![
        // Replies to local pods pass through this node anyway, and network policies need their real address.
        format!(
            "{family_of} meta mark & {MARK_MASK} == {MASQUERADE_MARK} {ip} saddr != {own} {ip} daddr {all} {translate}"
        ),
        // An endpoint on this machine must see its own address. A UDP server that listens on all addresses would
        // otherwise reply from one that conntrack does not expect.
        format!("oif lo meta mark & {MARK_MASK} == {MASQUERADE_MARK} {ip} daddr != {all} snat {ip} to {ip} daddr"),
        format!("oif lo ct status dnat {ip} saddr {overlay} snat {ip} to {ip} daddr"),
        format!("{family_of} meta mark & {MARK_MASK} == {MASQUERADE_MARK} {ip} daddr != {all} masquerade"),
        format!("ct status dnat {ip} saddr . {ip} daddr @hairpin{digit} {translate}"),
        format!("{ip} saddr != {all} {ip} daddr {all} {ip} daddr != {own} {translate}"),
        format!("oifname != lo {ip} saddr {own} {ip} daddr != {all} {services}masquerade"),
    ];

    // An endpoint on another machine's network would reply directly to a client that routes cluster IPs to this node.
    if let Some(services) = ranges(&node_network.services, family) {
        rules
            .push(format!("oif != lo ct status dnat ct original {ip} daddr {services} {ip} daddr != {all} masquerade"));
    }
    rules
}

/// Makes this machine's connections to its pods come from its overlay address.
fn host_to_pod_rule(node_network: &NodeNetwork, family: Family) -> Option<String> {
    let ip = header(family);
    let overlay = node_network.overlay.iter().find(|address| Family::of(address) == family)?;
    let own = ranges(&node_network.own_pods, family)?;
    let all = ranges(&node_network.all_pods, family)?;
    Some(format!("fib saddr type local {ip} saddr != {all} {ip} daddr {own} snat {ip} to {overlay}"))
}

/// Formats this family's ranges as an nftables set. Returns `None` if there are none.
pub(crate) fn ranges(all: &[IpNet], family: Family) -> Option<String> {
    let ours = all.iter().filter(|range| Family::of(&range.addr()) == family).map(|range| range.trunc().to_string());
    let ours: Vec<_> = ours.collect();
    (!ours.is_empty()).then(|| format!("{{ {} }}", ours.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_are_translated_after_the_rules_of_iptables() {
        let rules = text(&NodeNetwork {
            own_pods: vec!["10.42.0.0/24".parse().unwrap()],
            all_pods: vec!["10.42.0.0/16".parse().unwrap()],
            overlay: vec!["10.42.0.1".parse().unwrap()],
            ..NodeNetwork::default()
        });

        let from_host: Vec<&str> =
            rules.lines().filter(|rule| rule.contains("saddr type local") && rule.contains("snat")).collect();
        assert!(matches!(from_host[..], [rule] if rule.contains(" to_own_pods ")), "{from_host:?}");
        assert!(rules.contains("to_own_pods { type nat hook postrouting priority 110;"));
    }
}
