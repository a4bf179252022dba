//! Describes this node's paths to the other members, for `mesh status` and `mesh ping`.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::Node;
use futures::future::join_all;
use membership_core::{Member, NodeId, Role};
use monitoring::network_map::PathSummary;
use monitoring::paths;
use net_cluster::router::Path;

use super::addresses::AddressView;
use super::ping::{self, micros};

/// How long `mesh status` waits for each of its two pings to a member.
const PING_TIMEOUT: Duration = Duration::from_millis(1500);

/// Maximum number of members that `mesh status` pings. A ping to an idle member opens a path.
const PINGS_MAX: usize = 128;

/// Describes the path to each other member, given the router's `entries`. `members` is sorted by ID. A member is left out
/// if it has no entry and cannot be dialed at its recorded address, which means that no traffic has needed a path lately.
pub(super) fn summarize(
    own: NodeId,
    members: &[Member],
    entries: &BTreeMap<NodeId, Path>,
) -> BTreeMap<NodeId, PathSummary> {
    let find = |id| members.binary_search_by_key(&id, |member| member.id).ok().map(|index| &members[index]);
    let (Some(own), Some(view)) = (find(own), AddressView::of(own, members)) else { return BTreeMap::new() };

    let summary = |peer: &Member| match entries.get(&peer.id) {
        Some(path) => Some(paths::summarize(own, peer, path, find)),
        None => view.dials_plainly(peer).then(PathSummary::default),
    };
    members.iter().filter(|peer| peer.id != own.id).filter_map(|peer| Some((peer.id, summary(peer)?))).collect()
}

/// Pings reachable members, and returns the control path of each member that replied, by name.
pub(super) async fn probe(node: &Node) -> BTreeMap<String, PathSummary> {
    let members = ping::members(node);
    let live = node.members.liveness.live().borrow().clone();

    let mut peers: Vec<_> =
        members.iter().filter(|peer| peer.id != node.local.id() && live.contains(&peer.id)).collect();
    // Voters come first, so that the limit does not leave them out.
    peers.sort_by_key(|peer| peer.role != Role::Voter);
    peers.truncate(PINGS_MAX);

    let mut pings = Vec::new();
    for peer in &peers {
        pings.push(round_trip(node, peer.id));
    }
    let round_trips = join_all(pings).await;

    let mut summaries = summarize(node.local.id(), &members, &paths::control(&node.endpoint));
    let measured = peers.iter().zip(round_trips).filter_map(|(peer, round_trip)| {
        let summary = summaries.remove(&peer.id).unwrap_or_default();
        Some((peer.name.clone(), PathSummary { round_trip_micros: Some(micros(round_trip?)), ..summary }))
    });
    measured.collect()
}

/// Pings twice, because the first ping may include a handshake.
async fn round_trip(node: &Node, peer: NodeId) -> Option<Duration> {
    let ping = || membership::ping::ping(&node.endpoint, peer, PING_TIMEOUT);
    let first = ping().await.ok()?.round_trip;
    Some(ping().await.map_or(first, |second| second.round_trip.min(first)))
}
