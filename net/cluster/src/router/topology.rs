//! Which members are closed, which ones relay, and which addresses may be dialed. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use ipnet::IpNet;
use membership_core::addresses::AddressPolicy;
use membership_core::reachability::is_private;
use serde::{Deserialize, Serialize};

use crate::{NodeId, Pace};

/// The replicated facts that a router needs. The default describes a plain network, on which this node never relays. It is
/// sent to the data plane as JSON, which may gain fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Topology {
    /// The members that others cannot dial.
    pub closed: BTreeSet<NodeId>,
    /// The members that relay, each with whether it has a public address.
    pub relays: BTreeMap<NodeId, bool>,
    /// Public addresses that are mapped to members.
    pub mapped: BTreeMap<NodeId, Vec<SocketAddr>>,
    /// The pod and Service ranges, which are never probed.
    pub reserved: Vec<IpNet>,
    /// The most that this node relays from one member, in bytes per second.
    pub relay_rate: u64,
    /// Whether this node relays between open members that have lost each other.
    pub relays_detours: bool,
    /// The members in other sites than this node's.
    pub distant: BTreeSet<NodeId>,
    /// The members on metered lines.
    pub metered: BTreeSet<NodeId>,
}

impl Topology {
    pub(super) fn pace(&self, me: NodeId, peer: NodeId) -> Pace {
        if self.metered.contains(&me) || self.metered.contains(&peer) {
            return Pace::Metered;
        }

        if self.distant.contains(&peer) { Pace::Distant } else { Pace::Local }
    }

    /// Returns whether two members are in one site of a cluster without NATs, and neither is metered.
    pub(super) fn is_plain_lan(&self, me: NodeId, peer: NodeId) -> bool {
        self.closed.is_empty() && self.mapped.is_empty() && self.pace(me, peer) == Pace::Local
    }

    /// Returns whether traffic between two members may need a relay.
    pub(super) fn separates(&self, member: NodeId, other: NodeId) -> bool {
        self.is_translated(member) || self.is_translated(other)
    }

    /// Returns whether a member is behind a NAT or a firewall. One with a mapped address counts too: its address can
    /// change, and its router may admit only some hosts.
    pub(super) fn is_translated(&self, member: NodeId) -> bool {
        self.closed.contains(&member) || self.mapped.contains_key(&member)
    }

    /// Returns whether this node, `me`, forwards datagrams between two other members.
    pub(super) fn may_relay(&self, me: NodeId, from: NodeId, to: NodeId) -> bool {
        if self.separates(from, to) { self.relays.contains_key(&me) } else { self.relays_detours }
    }

    /// Returns the members to query for a detour. Each node has its own order, which spreads the queries after a death.
    pub(super) fn detour_relays(&self, me: NodeId, members: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        let mut relays: Vec<NodeId> = members.filter(|id| *id != me && !self.metered.contains(id)).collect();
        relays.sort_by_key(|relay| weight(me, *relay));
        relays
    }

    /// Returns the relays of a member in order of preference, or none if it needs none. Rendezvous hashing lets
    /// every member compute the same list, so choosing a relay needs no quorum.
    pub(crate) fn relays_of(&self, member: NodeId) -> Vec<NodeId> {
        if !self.is_translated(member) {
            return Vec::new();
        }

        // Relays with a public address come first.
        let mut relays: Vec<NodeId> = self.relays.keys().copied().collect();
        relays.sort_by_cached_key(|relay| {
            let is_public = self.relays[relay];
            (!is_public, weight(member, *relay), *relay)
        });
        relays
    }

    /// Returns the addresses at which to dial a member directly, given those in its record.
    ///
    /// No voter has verified the own addresses of a member behind a NAT, so they must not lead to the internet.
    pub(crate) fn direct_addresses(&self, member: NodeId, recorded: &[SocketAddr], local: &[IpNet]) -> Vec<SocketAddr> {
        let mapped = self.mapped.get(&member).map(Vec::as_slice).unwrap_or_default();
        let is_verified = !self.is_translated(member);

        let (near, far): (Vec<_>, Vec<_>) = recorded.iter().copied().partition(|address| is_on_link(*address, local));
        let far = far.into_iter().filter(|address| is_verified || is_private(address.ip()));
        near.into_iter().chain(mapped.iter().copied()).chain(far).collect()
    }

    /// Returns whether a peer's candidate for hole punching may be probed.
    pub(super) fn may_probe(&self, address: SocketAddr) -> bool {
        AddressPolicy { reserved: &self.reserved, allow_loopback: false }.check(address).is_ok()
    }
}

/// Returns whether an address is in one of this machine's subnets.
pub fn is_on_link(address: SocketAddr, local: &[IpNet]) -> bool {
    local.iter().any(|network| network.contains(&address.ip().to_canonical()))
}

/// Returns a relay's rank for a member, from the SplitMix64 finalizer. **Never change it**: members of different
/// releases must agree.
fn weight(member: NodeId, relay: NodeId) -> u64 {
    let mixed = member.0.rotate_left(32) ^ relay.0;
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_members_spread_over_public_relays_first() {
        let relays = (1..=6).map(|id| (NodeId(id), id <= 4)).collect();
        let topology = Topology { closed: (100..200).map(NodeId).collect(), relays, ..Topology::default() };
        let first: BTreeSet<u64> = topology.closed.iter().map(|member| topology.relays_of(*member)[0].0).collect();
        assert_eq!(first, [1, 2, 3, 4].into());
        assert_eq!((topology.relays_of(NodeId(100)).len(), topology.relays_of(NodeId(1)).len()), (6, 0));
    }

    #[test]
    fn unverified_addresses_never_lead_to_the_internet() {
        let at = |ip: &str| SocketAddr::new(ip.parse().unwrap(), 7443);
        let mapped = BTreeMap::from([(NodeId(2), vec![at("203.0.113.2")])]);
        let topology = Topology { closed: [NodeId(1)].into(), mapped, ..Topology::default() };
        let recorded = ["198.51.100.1", "10.0.0.1", "192.168.1.2"].map(at);
        for (member, expected) in [
            (1, &["192.168.1.2", "10.0.0.1"][..]),
            (2, &["192.168.1.2", "203.0.113.2", "10.0.0.1"]),
            (3, &["192.168.1.2", "198.51.100.1", "10.0.0.1"]),
        ] {
            let addresses = topology.direct_addresses(NodeId(member), &recorded, &["192.168.1.9/24".parse().unwrap()]);
            assert_eq!(addresses, expected.iter().map(|ip| at(ip)).collect::<Vec<_>>(), "{member}");
        }
    }
}
