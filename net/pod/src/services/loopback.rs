//! Serves NodePorts and host ports on the node's IPv4 loopback addresses (ADR 162).
//!
//! The kernel routes no packet with a loopback address over another link. `route_localnet` lifts that ban, but then
//! only a firewall rule keeps other machines from the host's loopback services. These rules instead hide the client's
//! address from each routing decision. Conntrack has already seen the real address, so NAT works as usual.

use std::net::IpAddr;

use super::chain::frontend_key;
use super::frontend::Family;
use super::skeleton::{NodeNetwork, TABLE, ranges};

/// Matches the packets of a connection between two loopback addresses.
const CONNECTION: &str = "ct original ip saddr 127.0.0.0/8 ct original ip daddr 127.0.0.0/8";

/// The link that carries the traffic for 127.0.0.1 in WSL 2's mirrored networking, both from Windows and within Linux.
/// Rules match its name, because it can appear after they were loaded.
pub(super) const WSL_LOOPBACK: &str = "loopback0";

/// Renders the rules. The rest of the table's static part must come first.
pub(super) fn text(network: &NodeNetwork) -> String {
    if !network.supports_address_rewrite {
        return String::new();
    }

    let Some(stand_in) = network.overlay.iter().copied().find(IpAddr::is_ipv4) else { return String::new() };
    let Some(pods) = ranges(&network.all_pods, Family::V4) else { return String::new() };

    let translated = format!("ct status dnat ct status snat {CONNECTION}");
    let request = format!("ct direction original {translated} ip saddr set ct reply ip daddr");
    let reply = format!("iif != lo ct direction reply {translated}");

    // A DNS server's host port must not take 127.0.0.53 from the host's own resolver.
    let lookup = format!("th dport != 53 {} vmap", frontend_key(Family::V4, true));

    let lines = [
        // A rejected packet leaves no conntrack entry, which would keep a UDP flow from a later endpoint.
        format!("add rule {TABLE} refused ip daddr 127.0.0.0/8 {lookup} @spared4"),
        format!("add rule {TABLE} refused ip daddr 127.0.0.0/8 {lookup} @refused4"),
        // The first packet is routed right after DNAT. If no frontend matches, it gets its address back.
        format!("chain {TABLE} from_loopback {{ }}"),
        format!("add rule {TABLE} from_loopback ip saddr set {stand_in} jump services"),
        format!("add rule {TABLE} from_loopback {lookup} @inside4"),
        format!("add rule {TABLE} from_loopback {lookup} @services4"),
        format!("add rule {TABLE} from_loopback ip saddr set ct original ip saddr accept"),
        format!("insert rule {TABLE} own_services ct state new {CONNECTION} goto from_loopback"),
        // Conntrack must expect the replies at that address. Earlier rules do that for endpoints that are not pods.
        format!("add rule {TABLE} leaving {CONNECTION} ip saddr {stand_in} ip daddr {pods} snat ip to {stand_in}"),
        // Later packets get the result of SNAT early, before DNAT routes them.
        format!("chain {TABLE} loopback_requests {{ type filter hook output priority -101; }}"),
        format!("add rule {TABLE} loopback_requests oif lo {request}"),
        format!("add rule {TABLE} loopback_requests oifname {WSL_LOOPBACK} {request}"),
        // A reply keeps the destination that it arrived with until it has been routed.
        format!("add rule {TABLE} incoming_unserved ip daddr 127.0.0.0/8 {reply} ip daddr set ct reply ip daddr"),
        format!("chain {TABLE} loopback_replies {{ type filter hook input priority 101; }}"),
        format!("add rule {TABLE} loopback_replies ip saddr 127.0.0.0/8 {reply} ip daddr set ct original ip saddr"),
    ];
    lines.join("\n") + "\n"
}
