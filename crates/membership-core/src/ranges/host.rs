//! Compares pod and Service ranges with the networks that a machine uses, and chooses free ones (ADR 139).

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// A route with a shorter prefix is a catch-all, such as a VPN's `0.0.0.0/1`. It says nothing about addresses in use.
const SPECIFIC_PREFIX_MIN: u8 = 8;

/// Addresses that a machine uses outside the cluster. Sent as JSON by a joining node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostNetwork {
    /// What the addresses are to the machine.
    pub usage: Usage,
    /// A subnet or a single address.
    pub network: IpNet,
    /// The interface, or empty if it is not known.
    pub interface: String,
}

/// What a [`HostNetwork`] is to its machine, in descending order of importance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Usage {
    /// The subnet of an interface.
    Subnet,
    /// The address of an interface.
    Address,
    /// The next hop of a default route.
    Gateway,
    /// A DNS server.
    Resolver,
    /// The destination of a route. A usage of a later release is read as this one.
    #[serde(other)]
    Route,
}

impl HostNetwork {
    /// Returns whether the network shares an address with `range`.
    pub fn overlaps(&self, range: IpNet) -> bool {
        self.network.prefix_len() >= SPECIFIC_PREFIX_MIN && overlap(self.network, range)
    }
}

impl fmt::Display for HostNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.usage {
            Usage::Subnet => write!(f, "subnet {}", self.network)?,
            Usage::Address => write!(f, "address {}", self.network.addr())?,
            Usage::Gateway => write!(f, "gateway {}", self.network.addr())?,
            Usage::Resolver => write!(f, "DNS server {}", self.network.addr())?,
            Usage::Route => write!(f, "route to {}", self.network)?,
        }

        if self.interface.is_empty() { Ok(()) } else { write!(f, " on {}", self.interface.escape_debug()) }
    }
}

/// A range that would hide one of a machine's networks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{range} overlaps the {network}")]
pub struct Conflict {
    /// The pod or Service range.
    pub range: IpNet,
    /// The machine's network.
    pub network: HostNetwork,
}

/// Returns the first network that lies within one of `ranges`.
///
/// A wider network is no conflict by itself: many clouds and VPNs route all of `10.0.0.0/8` and use little of it.
pub fn conflict(ranges: &[IpNet], networks: &[HostNetwork]) -> Option<Conflict> {
    networks.iter().find_map(|network| {
        let range = ranges.iter().find(|range| range.contains(&network.network))?;
        Some(Conflict { range: *range, network: network.clone() })
    })
}

/// Like [`conflict`], for a range that is not in use yet. Such a range must not take a part of a subnet either.
pub fn conflict_of_new(range: IpNet, networks: &[HostNetwork]) -> Option<Conflict> {
    match networks.iter().find(|network| network.usage == Usage::Subnet && network.overlaps(range)) {
        Some(subnet) => Some(Conflict { range, network: subnet.clone() }),
        None => conflict(&[range], networks),
    }
}

/// Returns whether two ranges share an address.
pub fn overlap(left: IpNet, right: IpNet) -> bool {
    left.contains(&right) || right.contains(&left)
}

/// What a range is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The pool of the nodes' pod ranges.
    Pods,
    /// Cluster IPs.
    Services,
}

/// Returns the first candidate range that overlaps neither the machine's networks nor `taken`. If wide routes cover all
/// candidates, returns the first without a conflict.
pub fn choose(purpose: Purpose, is_ipv6: bool, networks: &[HostNetwork], taken: &[IpNet]) -> Option<IpNet> {
    let mut usable = candidates(purpose, is_ipv6);
    usable.retain(|range| !taken.iter().any(|other| overlap(*range, *other)));
    usable.retain(|range| conflict_of_new(*range, networks).is_none());

    let unrouted = usable.iter().find(|range| !networks.iter().any(|network| network.overlaps(**range)));
    unrouted.or(usable.first()).copied()
}

/// Pods get the even numbers and Services the odd ones, so that moving one range never moves the other.
fn candidates(purpose: Purpose, is_ipv6: bool) -> Vec<IpNet> {
    let (offset, ipv6_prefix) = match purpose {
        Purpose::Pods => (0, 48),
        Purpose::Services => (1, 112),
    };

    if is_ipv6 {
        let address = |number: u8| Ipv6Addr::new(0xfd00, u16::from(number + offset), 0, 0, 0, 0, 0, 0);
        return (0x42..=0xfe).step_by(2).map(|number| IpNet::new_assert(address(number).into(), ipv6_prefix)).collect();
    }

    // Docker allocates upwards from 172.17, and AWS's default VPC is 172.31.
    let in_10 = (42..=254).step_by(2).map(|number| Ipv4Addr::new(10, number + offset, 0, 0));
    let in_172 = (16..=28).rev().step_by(2).map(|number| Ipv4Addr::new(172, number + offset, 0, 0));
    in_10.chain(in_172).map(|address| IpNet::new_assert(address.into(), 16)).collect()
}

#[cfg(test)]
mod tests {
    use super::Usage::{Address, Gateway, Resolver, Route, Subnet};
    use super::*;

    fn networks(entries: &[(Usage, &str)]) -> Vec<HostNetwork> {
        let network = |&(usage, network): &(Usage, &str)| HostNetwork {
            usage,
            network: network.parse().unwrap(),
            interface: "eth0".into(),
        };
        entries.iter().map(network).collect()
    }

    #[test]
    fn chooses_free_ranges() {
        let cases = [
            (vec![(Subnet, "192.168.1.0/24")], false, "10.42.0.0/16 10.43.0.0/16"),
            (vec![(Subnet, "10.42.0.0/24")], false, "10.44.0.0/16 10.43.0.0/16"),
            (vec![(Resolver, "10.43.0.2/32"), (Route, "10.45.7.0/24")], false, "10.42.0.0/16 10.47.0.0/16"),
            (vec![(Route, "0.0.0.0/1"), (Route, "8.0.0.0/5")], false, "10.42.0.0/16 10.43.0.0/16"),
            (vec![(Route, "10.0.0.0/8")], false, "172.28.0.0/16 172.29.0.0/16"),
            (
                vec![(Route, "10.0.0.0/8"), (Route, "172.16.0.0/12"), (Gateway, "10.42.0.1/32")],
                false,
                "10.44.0.0/16 10.43.0.0/16",
            ),
            (vec![(Subnet, "10.0.0.0/8"), (Subnet, "172.16.0.0/12")], false, ""),
            (vec![(Route, "fc00::/7")], true, "fd00:42::/48 fd00:43::/112"),
            (vec![(Subnet, "fd00:43::/64")], true, "fd00:42::/48 fd00:45::/112"),
        ];

        for (entries, is_ipv6, expected) in cases {
            let chosen =
                [Purpose::Pods, Purpose::Services].map(|purpose| choose(purpose, is_ipv6, &networks(&entries), &[]));
            let chosen: Vec<String> = chosen.iter().flatten().map(IpNet::to_string).collect();
            assert_eq!(chosen.join(" "), expected, "{entries:?}");
        }
    }

    #[test]
    fn wider_subnet_conflicts_only_with_a_new_range() {
        let range = "10.42.0.0/16".parse().unwrap();
        // Each case says whether the range conflicts if it is in use, and if it is new.
        let cases = [
            (Subnet, "10.42.9.0/24", true, true),
            (Address, "10.42.9.9/32", true, true),
            (Route, "10.42.0.0/16", true, true),
            (Subnet, "10.0.0.0/8", false, true),
            (Route, "10.0.0.0/8", false, false),
            (Subnet, "10.41.0.0/16", false, false),
        ];

        for (usage, network, if_in_use, if_new) in cases {
            let networks = networks(&[(usage, network)]);
            assert_eq!(conflict(&[range], &networks).is_some(), if_in_use, "{networks:?}");
            assert_eq!(conflict_of_new(range, &networks).is_some(), if_new, "{networks:?}");
        }
    }

    #[test]
    fn wire_form_is_stable() {
        let sent = r#"[{"usage":"subnet","network":"10.42.0.0/24","interface":"eth0"}]"#;
        assert_eq!(serde_json::to_string(&networks(&[(Subnet, "10.42.0.0/24")])).unwrap(), sent);
    }
}
