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

    let both = |rules: &dyn Fn(Family) -> Vec<String>| Family::ALL.iter().flat_map(|family| rules(*family)).collect();
    let chain = |out: &mut String, name: &str, hook: &str, rules: Vec<String>| {
        // Writing into a string cannot fail.
        let _ = writeln!(out, "chain {TABLE} {name} {{ {hook} }}");
        for rule in rules {
            let _ = writeln!(out, "add rule {TABLE} {name} {rule}");
        }
    };
    let lines = |lines: &[&str]| lines.iter().map(|&line| line.to_owned()).collect();

    chain(
        &mut out,
        "refuse",
        "",
        lines(&["meta l4proto tcp reject with tcp reset", "reject with icmpx type port-unreachable"]),
    );
    chain(&mut out, "spared", "", both(&|family| lookups(family, "spared")));
    chain(&mut out, "inside", "", both(&|family| lookups(family, "inside")));

    let from_here = |to: &str| {
        let pods =
            Family::ALL.iter().filter_map(|family| Some((header(*family), ranges(&node_network.own_pods, *family)?)));
        let pods = pods.map(|(ip, own)| format!("{ip} saddr {own} jump {to}"));
        pods.chain([format!("fib saddr type local jump {to}")]).collect::<Vec<_>>()
    };

    let mut refused: Vec<String> = both(&|family| lookups(family, "fenced"));
    refused.extend(from_here("spared"));
    refused.extend::<Vec<String>>(both(&|family| lookups(family, "refused")));
    chain(&mut out, "refused", "", refused);

    let mut services = from_here("inside");
    services.extend::<Vec<String>>(both(&|family| lookups(family, "services")));
    chain(&mut out, "services", "", services);

    let mut unserved = lines(&["fib daddr type local return"]);
    unserved
        .extend(Family::ALL.map(|family| format!("{} daddr @addresses{} goto refuse", header(family), digit(family))));
    unserved.push("drop".into());
    chain(&mut out, "unserved", "", unserved);

    for (hook, prefix) in [("prerouting", "incoming"), ("output", "own")] {
        let at = |kind: &str, priority: i32| format!("type {kind} hook {hook} priority {priority}; policy accept;");

        // Other software, such as kube-proxy, may have left `route_localnet` set.
        let martians = (hook == "prerouting")
            .then(|| format!("ip daddr 127.0.0.0/8 iifname != lo iifname != {} drop", loopback::WSL_LOOPBACK));

        // Skip the socket match on output, where it would find the sender's socket instead of the listener.
        let owned: Vec<String> =
            if hook == "prerouting" { both(&|family| listeners(node_network, family)) } else { Vec::new() };
        let rules = |own: Vec<String>, last: &str| [owned.clone(), own, vec![last.to_owned()]].concat();

        let mut refused = Vec::from_iter(martians);
        refused.push(format!(
            "ct mark {RESET_PENDING}-{RESET_SENT} ct direction original ct mark set {RESET_SENT} goto refuse"
        ));
        chain(&mut out, &format!("{prefix}_refused"), &at("filter", -110), rules(refused, "ct state new jump refused"));

        let echoes = both(&|family| echoes(node_network, family));
        chain(&mut out, &format!("{prefix}_services"), &at("nat", -100), rules(echoes, "jump services"));

        chain(
            &mut out,
            &format!("{prefix}_unserved"),
            &at("filter", -90),
            both(&|family| unserved_rules(node_network, family)),
        );
    }

    if !node_network.pools.is_empty() {
        let hook = "type filter hook prerouting priority -130; policy accept;";
        chain(&mut out, "strays", hook, both(&|family| stray_rules(node_network, family)));
    }

    let hook = "type nat hook postrouting priority 100; policy accept;";
    chain(&mut out, "leaving", hook, both(&|family| snat_rules(node_network, family)));

    // The first SNAT rule that matches wins, and chains of equal priority run newest first. This chain runs after
    // iptables' (100), where Istio's ambient mode gives the kubelet's probes the source address that it trusts.
    let hook = "type nat hook postrouting priority 110; policy accept;";
    chain(&mut out, "to_own_pods", hook, both(&|family| Vec::from_iter(host_to_pod_rule(node_network, family))));

    out += &super::dns::text(node_network);
    out + &loopback::text(node_network)
}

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
    in_pools(node_network, family).map(|those| format!("{kind} {those} redirect")).into_iter().collect()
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
    let own = ranges(&node_network.own_pods, family);
    let (Some(overlay), Some(own), Some(all)) = (overlay, own, ranges(&node_network.all_pods, family)) else {
        return Vec::new();
    };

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
