//! Renders the rules of a pod's chain. Allowed packets return to the calling chain, and all others are dropped. Does no
//! I/O.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use net_cluster::key::sha256;

use super::objects::{Action, ConnectionMatch, Peer, PodRules, Ports, TierRule};
use crate::services::Family;
use crate::services::chain::{digit, header};
use crate::services::objects::Protocol;

/// The direction of a connection, from the pod's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Ingress,
    Egress,
}

impl Direction {
    /// Returns the nft field that holds the peer's address.
    fn peer_field(self) -> &'static str {
        match self {
            Self::Ingress => "saddr",
            Self::Egress => "daddr",
        }
    }

    /// Returns the name of the map from pod address to chain.
    pub(super) fn map(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        }
    }
}

/// Returns the name of a set of addresses.
pub(super) fn peers(family: Family, id: &str) -> String {
    format!("peers{}_{id}", digit(family))
}

/// Returns the name of a set of addresses and ports.
pub(super) fn ports(family: Family, id: &str) -> String {
    format!("ports{}_{id}", digit(family))
}

/// Returns the name of the chain with these rules. Pods with the same rules share a chain.
pub(super) fn name(direction: Direction, rules: &[String]) -> String {
    let digest = sha256(&[rules.join("\n").as_bytes()]);
    let digits: String = digest.iter().take(10).map(|byte| format!("{byte:02x}")).collect();
    format!("{}_{digits}", direction.map())
}

/// Returns the verdict for a pod's connections and the chains that it needs. Each chain follows those that it refers
/// to.
pub(super) fn chains(direction: Direction, rules: &PodRules) -> (String, Vec<Vec<String>>) {
    let (network_policies, admin, baseline) = match direction {
        Direction::Ingress => (&rules.ingress, &rules.admin.ingress, &rules.baseline.ingress),
        Direction::Egress => (&rules.egress, &rules.admin.egress, &rules.baseline.egress),
    };
    let goto = |chain: &[String]| format!("goto {}", name(direction, chain));

    // The baseline tier applies only if no NetworkPolicy selects the pod in this direction.
    let lower_chain = match network_policies {
        Some(allowed) => Some(self::rules(direction, allowed)),
        None => (!baseline.is_empty()).then(|| tier_rules(direction, baseline, PASS)),
    };
    let next = lower_chain.as_deref().map_or_else(|| PASS.to_owned(), goto);

    let admin_chain = (!admin.is_empty()).then(|| tier_rules(direction, admin, &next));
    let entry = admin_chain.as_deref().map_or(next, goto);
    (entry, lower_chain.into_iter().chain(admin_chain).collect())
}

/// Returning from a chain allows the packet.
const PASS: &str = "return";

/// Renders one tier of cluster-wide rules in order. Unmatched packets continue with `next`.
fn tier_rules(direction: Direction, rules: &[TierRule], next: &str) -> Vec<String> {
    let verdict = |action| match action {
        Action::Accept => PASS,
        Action::Deny => "drop",
        Action::Pass => next,
    };

    let line = |rule: &TierRule| {
        let verdict = verdict(rule.action);
        conditions(direction, &rule.connections).into_iter().map(move |condition| format!("{condition}{verdict}"))
    };

    rules.iter().flat_map(line).chain([next.to_owned()]).collect()
}

/// Renders NetworkPolicy rules for nft.
pub(super) fn rules(direction: Direction, allowed: &[ConnectionMatch]) -> Vec<String> {
    let conditions = conditions(direction, allowed);
    if conditions.contains("") {
        return vec![PASS.to_owned()];
    }

    conditions.into_iter().map(|condition| format!("{condition}{PASS}")).chain(["drop".to_owned()]).collect()
}

/// Returns the alternative match expressions for these connections. An empty expression matches everything. IP blocks
/// with the same ports share one set.
fn conditions(direction: Direction, allowed: &[ConnectionMatch]) -> BTreeSet<String> {
    let mut conditions = BTreeSet::new();
    let mut blocks: BTreeMap<_, Vec<IpNet>> = BTreeMap::new();
    for connection in allowed {
        match &connection.peer {
            Peer::Block { cidr, except } if except.is_empty() => {
                blocks.entry(&connection.ports).or_default().push(*cidr)
            }
            peer => conditions.extend(Family::ALL.iter().flat_map(|family| {
                let peer = address(direction, *family, peer);
                peer.into_iter().flat_map(|peer| with_ports(*family, &peer, connection.ports.as_deref()))
            })),
        }
    }

    for (ports, blocks) in blocks {
        for family in Family::ALL {
            let peer = within(direction, family, &blocks, false);
            conditions.extend(peer.into_iter().flat_map(|peer| with_ports(family, &peer, ports.as_deref())));
        }
    }
    conditions
}

/// Returns the match on the peer's address, or `None` if the peer has no address in this IP family.
fn address(direction: Direction, family: Family, peer: &Peer) -> Option<String> {
    match peer {
        Peer::Any => Some(String::new()),
        Peer::Set(id) => Some(format!("{} {} @{} ", header(family), direction.peer_field(), peers(family, id))),
        Peer::Block { cidr, except } => {
            let inside = within(direction, family, &[*cidr], false)?;
            Some(inside + &within(direction, family, except, true).unwrap_or_default())
        }
    }
}

/// Returns the match for an address inside, or outside, the given CIDRs. Returns `None` if none is of this IP family.
fn within(direction: Direction, family: Family, ranges: &[IpNet], outside: bool) -> Option<String> {
    let of_family: Vec<IpNet> = ranges.iter().filter(|range| Family::of(&range.addr()) == family).copied().collect();
    // nft rejects overlapping ranges.
    let of_family = IpNet::aggregate(&of_family);

    let any_address = match family {
        Family::V4 => "meta nfproto ipv4 ",
        Family::V6 => "meta nfproto ipv6 ",
    };
    if !outside && of_family.iter().any(|range| range.prefix_len() == 0) {
        return Some(any_address.to_owned());
    }

    let not = if outside { "!= " } else { "" };
    let texts: Vec<String> = of_family.iter().map(ToString::to_string).collect();
    (!of_family.is_empty())
        .then(|| format!("{} {} {not}{{ {} }} ", header(family), direction.peer_field(), texts.join(", ")))
}

/// Returns the alternative matches for `peer` on any of the ports. A `port_list` of `None` matches all ports.
fn with_ports(family: Family, peer: &str, port_list: Option<&[Ports]>) -> Vec<String> {
    let Some(port_list) = port_list else { return vec![peer.to_owned()] };

    let named = port_list.iter().filter_map(|entry| match entry {
        Ports::Named(id) => Some(format!("{} daddr . meta l4proto . th dport @{}", header(family), ports(family, id))),
        Ports::Range { .. } => None,
    });
    let protocols = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
    let by_number = protocols.into_iter().filter_map(|protocol| numbers(protocol, port_list));

    by_number.chain(named).map(|ports| format!("{peer}{ports} ")).collect()
}

/// Returns the match on one protocol's ports, or `None` if the list has none. Ranges are merged because nft rejects
/// duplicates.
fn numbers(target_protocol: Protocol, port_list: &[Ports]) -> Option<String> {
    let mut ranges: Vec<(u16, u16)> = port_list
        .iter()
        .filter_map(|entry| match entry {
            Ports::Range { protocol, first, last } if *protocol == target_protocol => Some((*first, *last)),
            _ => None,
        })
        .collect();
    ranges.sort_unstable();

    let mut merged: Vec<(u16, u16)> = Vec::new();
    for (first, last) in ranges {
        match merged.last_mut() {
            Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
            _ => merged.push((first, last)),
        }
    }

    let protocol = match target_protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    };

    let text = |(first, last): &(u16, u16)| if first == last { first.to_string() } else { format!("{first}-{last}") };
    match merged.as_slice() {
        [] => None,
        [(0, u16::MAX)] => Some(format!("meta l4proto {protocol}")),
        ranges => Some(format!("{protocol} dport {{ {} }}", ranges.iter().map(text).collect::<Vec<_>>().join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn check(direction: Direction, allowed: &Value, expect: &[&str]) {
        let allowed: Vec<ConnectionMatch> = serde_json::from_value(allowed.clone()).unwrap();
        assert_eq!(rules(direction, &allowed), expect);
    }

    #[test]
    fn allowed_returns_and_rest_is_dropped() {
        let any = json!({ "peer": "any", "ports": null });
        let set = json!({ "peer": { "set": "ab" }, "ports": null });
        check(Direction::Ingress, &json!([]), &["drop"]);
        check(Direction::Ingress, &json!([set, any]), &["return"]);
        check(
            Direction::Ingress,
            &json!([set]),
            &["ip saddr @peers4_ab return", "ip6 saddr @peers6_ab return", "drop"],
        );
    }

    #[test]
    fn ports_are_merged_by_protocol() {
        let range = |protocol: &str, first: u16, last: u16| json!({ "range": { "protocol": protocol, "first": first, "last": last } });
        let ports = json!([range("TCP", 80, 80), range("TCP", 70, 79), range("TCP", 443, 443), range("UDP", 0, 65535)]);
        check(
            Direction::Egress,
            &json!([{ "peer": "any", "ports": ports }]),
            &["meta l4proto udp return", "tcp dport { 70-80, 443 } return", "drop"],
        );
        check(
            Direction::Egress,
            &json!([{ "peer": { "block": { "cidr": "10.0.0.0/8", "except": [] } }, "ports": [{ "named": "cd" }] }]),
            &["ip daddr { 10.0.0.0/8 } ip daddr . meta l4proto . th dport @ports4_cd return", "drop"],
        );
    }

    #[test]
    fn admin_tier_comes_first_and_baseline_last() {
        let set = |id: &str| json!([{ "peer": { "set": id }, "ports": null }]);
        let any = json!([{ "peer": "any", "ports": null }]);
        let tier_rules = |all: &[(&str, &Value)]| -> Value {
            all.iter().map(|(action, connections)| json!({ "action": action, "connections": connections })).collect()
        };
        let admin = tier_rules(&[("accept", &set("a")), ("pass", &set("b")), ("deny", &any)]);
        let both = |own: Value| {
            let baseline = tier_rules(&[("deny", &set("c"))]);
            let rules = json!({
                "addresses": [], "ingress": own, "egress": null,
                "admin": { "ingress": admin, "egress": [] }, "baseline": { "ingress": baseline, "egress": [] },
            });
            let rules = PodRules::read(rules.to_string().as_bytes()).unwrap();
            assert_eq!(chains(Direction::Egress, &rules), (PASS.to_owned(), Vec::new()));
            chains(Direction::Ingress, &rules)
        };
        for (own, second) in [
            (Value::Null, ["ip saddr @peers4_c drop", "ip6 saddr @peers6_c drop", "return"].as_slice()),
            (json!([]), &["drop"]),
        ] {
            let (entry, chains) = both(own);
            assert_eq!(chains[0], second);
            let next = format!("goto {}", name(Direction::Ingress, &chains[0]));
            let expect = ["ip saddr @peers4_a return", "ip6 saddr @peers6_a return"].map(str::to_owned);
            let passed = [format!("ip saddr @peers4_b {next}"), format!("ip6 saddr @peers6_b {next}")];
            assert_eq!(chains[1], [&expect[..], &passed, &["drop".to_owned(), next]].concat());
            assert_eq!(entry, format!("goto {}", name(Direction::Ingress, &chains[1])));
        }
    }

    #[test]
    fn blocks_are_one_set_unless_they_have_exceptions() {
        let block = |cidr: &str, except: &[&str]| json!({ "peer": { "block": { "cidr": cidr, "except": except } }, "ports": null });
        check(
            Direction::Ingress,
            &json!([
                block("10.0.0.0/8", &[]),
                block("10.1.0.0/16", &[]),
                block("fd00::/8", &[]),
                block("192.0.2.0/24", &[])
            ]),
            &["ip saddr { 10.0.0.0/8, 192.0.2.0/24 } return", "ip6 saddr { fd00::/8 } return", "drop"],
        );
        check(
            Direction::Egress,
            &json!([block("0.0.0.0/0", &["10.0.0.0/8", "10.2.0.0/16"])]),
            &["meta nfproto ipv4 ip daddr != { 10.0.0.0/8 } return", "drop"],
        );
    }
}
