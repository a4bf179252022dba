//! Derives from the membership what routers, proxies and controllers need to know about NATs and sites.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use membership_core::reachability::{Layout, Reachability, is_private};
use membership_core::{Member, NodeId};
use net_cluster::router::Topology;
use net_cluster::wire::Barriers;
use net_cluster::{Peer, Removed};
use net_pod::dataplane::wire::Network;
use net_pod::pod::overlay_address;
use serde::{Deserialize, Serialize};

use super::feed::Feed;
use crate::config::Relay;
use crate::data_dir::{DataDir, DataDirError};

/// File in the data directory with the [`JoinedNetwork`].
const FILE: &str = "joined-network.json";

const BYTES_PER_MEGABIT: u64 = 125_000;

/// What this node learned when it joined a cluster that spans NATs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct JoinedNetwork {
    /// How the members were connected. The membership feed supersedes it.
    pub barriers: Barriers,
    /// The member that this node dialed and the address that it used, if the member's record lacks that address.
    pub entry: Option<(NodeId, SocketAddr)>,
}

impl JoinedNetwork {
    /// An unreadable file counts as missing, because it only speeds up the first contact.
    pub fn load(data_dir: &DataDir) -> Self {
        let Ok(Some(bytes)) = data_dir.read(FILE) else { return Self::default() };
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Writes the value to the data directory, for the next start.
    pub fn save(&self, data_dir: &DataDir) -> Result<(), DataDirError> {
        data_dir.write(FILE, &serde_json::to_vec(self).unwrap_or_default())
    }

    /// Returns the control topology for a node that has no membership feed yet.
    pub fn topology(&self, peers: &net_cluster::Peers, relay: &Relay) -> Topology {
        let plain = Reachability::default();
        let members =
            peers.iter().map(|peer| (peer.id, self.barriers.get(&peer.id).unwrap_or(&plain), &peer.addresses[..]));
        self.build(members, relay)
    }

    /// Returns a topology in which members behind a barrier are closed, and the others relay unless they decline. Each
    /// item of `members` is an ID, its reachability and its own addresses.
    fn build<'a>(
        &self,
        members: impl Iterator<Item = (NodeId, &'a Reachability, &'a [SocketAddr])>,
        relay: &Relay,
    ) -> Topology {
        let mut topology = flat_topology(relay);

        for (id, reachability, addresses) in members {
            let mut mapped = reachability.public.clone();
            if mapped.is_empty()
                && let Some((entry_id, dialed)) = self.entry
                && entry_id == id
            {
                mapped.push(dialed);
            }

            if reachability.barrier.is_some() {
                topology.closed.insert(id);
            } else if !reachability.no_relay {
                let has_public_address = mapped.iter().chain(addresses).any(|address| !is_private(address.ip()));
                topology.relays.insert(id, has_public_address);
            }

            if !mapped.is_empty() {
                topology.mapped.insert(id, mapped);
            }
        }
        topology
    }

    /// Returns the topology of the control endpoints, as the member `local` sees it.
    pub fn control(&self, feed: &Feed, local: NodeId, relay: &Relay) -> Topology {
        let mut topology = flat_topology(relay);
        if feed.layout() != Layout::Flat {
            let members = feed.members.iter().map(|member| (member.id, &member.reachability, &member.addresses[..]));
            topology = Topology { reserved: feed.reserved_ranges(), ..self.build(members, relay) };
        }

        let local_member = feed.member(local);
        for member in &feed.members {
            if member.reachability.metered {
                topology.metered.insert(member.id);
            }
            if local_member.is_some_and(|local_member| is_remote(local_member, member)) {
                topology.distant.insert(member.id);
            }
        }

        topology
    }

    /// Returns what the data plane of `local` needs, or `None` if all of it has the default value.
    pub fn overlay(&self, feed: &Feed, local: &Member, relay: &Relay) -> Option<Network> {
        let mut topology = self.control(feed, local.id, relay);

        // A member without a data plane cannot relay pod traffic. Port forwards are assumed to keep the port.
        topology.relays.retain(|id, _| feed.member(*id).is_some_and(|member| !member.pod_addresses.is_empty()));

        let overlay_port = |id: NodeId| Some(feed.member(id)?.pods_endpoints().first()?.port());
        let with_port = |(id, addresses): (NodeId, Vec<SocketAddr>)| {
            let port = overlay_port(id)?;
            Some((id, addresses.iter().map(|address| SocketAddr::new(address.ip(), port)).collect()))
        };
        topology.mapped = topology.mapped.into_iter().filter_map(with_port).collect::<BTreeMap<_, _>>();

        let remote = topology.distant.clone();
        let quic_overlay = feed.cluster.as_ref().is_some_and(|cluster| cluster.quic_overlay);
        let network = Network { topology, remote, quic_overlay };
        if network == Network::default() { None } else { Some(network) }
    }
}

/// Returns the topology of a plain network, which holds only this node's own settings.
fn flat_topology(relay: &Relay) -> Topology {
    Topology {
        relay_rate: u64::from(relay.max_megabits_per_member) * BYTES_PER_MEGABIT,
        relays_detours: relay.enabled,
        ..Topology::default()
    }
}

/// Returns whether two members are connected by a link that is slow or may drop. They must be at different sites. If
/// either has a zone, which is configured and not measured, one of them must also be closed.
pub fn is_remote(local: &Member, other: &Member) -> bool {
    let is_measured = local.zone.is_empty() && other.zone.is_empty();
    local.site() != other.site() && (is_measured || local.is_closed() || other.is_closed())
}

/// Returns the addresses at which every node reaches a member's API port. Across NATs, that takes the overlay.
pub fn api_addresses(member: &Member, layout: Layout) -> Vec<SocketAddr> {
    if layout == Layout::Flat || member.pod_addresses.is_empty() {
        return if layout.hides(member) { Vec::new() } else { member.api_addresses.clone() };
    }

    let on_overlay = |api: &SocketAddr| {
        let range = member.pod_ranges.iter().find(|range| range.addr().is_ipv4() == api.is_ipv4())?;
        Some(SocketAddr::new(overlay_address(*range)?, api.port()))
    };
    member.api_addresses.iter().filter(|api| !api.ip().is_loopback()).filter_map(on_overlay).collect()
}

/// Converts a member to the `net-cluster` crate's type.
pub fn peer(member: &Member) -> Peer {
    Peer {
        id: member.id,
        key: member.key,
        addresses: member.addresses.clone(),
        role: member.role,
        name: member.name.clone(),
    }
}

/// Converts members to the `net-cluster` crate's type.
pub fn peers(members: &[Arc<Member>]) -> Vec<Peer> {
    members.iter().map(|member| peer(member)).collect()
}

/// Returns the former members as the `net-cluster` crate's type.
pub fn removed(feed: &Feed) -> Vec<Removed> {
    feed.removed.iter().map(|(id, key)| Removed { id: *id, key: *key }).collect()
}
