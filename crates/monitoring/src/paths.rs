//! The paths that this node's routers use, for display.

use std::collections::BTreeMap;

use admin_protocol::ping::{PathKind, PathSummary};
pub use dataplane::paths::pods;
use membership_core::reachability::Barrier;
use membership_core::{Member, NodeId};
use net_cluster::Endpoint;
use net_cluster::router::{Path, Via};

/// Returns the control path to each member that is not dialed plainly and has had recent traffic.
pub fn control(endpoint: &Endpoint) -> BTreeMap<NodeId, Path> {
    endpoint.router().paths()
}

/// Describes the path from `local` to `peer`. `find` looks up the relay.
pub fn summarize<'a>(
    local: &Member,
    peer: &Member,
    path: &Path,
    find: impl Fn(NodeId) -> Option<&'a Member>,
) -> PathSummary {
    let Some(round_trip) = path.round_trip else {
        return PathSummary { via: PathKind::Down, ..PathSummary::default() };
    };

    let (via, relay) = match path.via {
        Via::Direct(_) => (PathKind::Direct, None),
        Via::Tcp(_) => (PathKind::Tcp, None),
        Via::Relay(id) => (PathKind::Relay, Some(find(id).map_or_else(|| id.to_string(), |relay| relay.name.clone()))),
    };

    let round_trip_micros = Some(u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX));
    PathSummary { via, relay, round_trip_micros, reason: why_not_direct(local, peer, path) }
}

/// Explains why the path from `local` to `peer` is relayed or uses TCP. Returns `None` for a direct path.
pub fn why_not_direct(local: &Member, peer: &Member, path: &Path) -> Option<String> {
    let behind = |barrier: Barrier| {
        let member = [local, peer].into_iter().find(|member| member.reachability.barrier == Some(barrier));
        member.map(|member| format!("{} is behind {barrier}", member.name))
    };

    let is_plain = |member: &Member| !member.is_closed() && member.reachability.public.is_empty();

    let reason = match path.via {
        Via::Direct(_) => return None,
        Via::Tcp(_) => behind(Barrier::UdpBlocked).unwrap_or_else(|| "UDP gets no response".into()),
        Via::Relay(_) if is_plain(local) && is_plain(peer) => "the direct path gets no response".into(),
        Via::Relay(_) => match behind(Barrier::UdpBlocked).or_else(|| behind(Barrier::StrictNat)) {
            Some(reason) => reason,
            None if path.punch_failed => "hole punching failed; one of the NATs is probably strict".into(),
            None => "hole punching is in progress".into(),
        },
    };
    Some(reason)
}
