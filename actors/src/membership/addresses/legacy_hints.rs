//! Exchanges addresses with members of release 0.2.0, which have no gossip records.

use std::net::SocketAddr;

use futures::future::join_all;
use membership::{NodeId, Role, features};
use net_cluster::Endpoint;
use net_cluster::hints::legacy_exchange::{self, ExchangeError, HintRequest};
use rand::seq::IndexedRandom;
use tracing::debug;

use crate::handles::Members;

/// Number of non-voters that are queried at a time, because one of them may have kept its address.
const SAMPLE: usize = 3;

/// Returns whether a member may lack signed gossip.
pub(super) fn is_needed_by(members: &Members, member: NodeId) -> bool {
    members.feed.borrow().as_ref().is_none_or(|feed| !feed.supports(member, features::SIGNED_GOSSIP))
}

/// Makes a member drop its connections to this node's former addresses.
pub(super) async fn report_move(
    endpoint: &Endpoint,
    to: NodeId,
    addresses: &[SocketAddr],
) -> Result<(), ExchangeError> {
    let request = HintRequest { addresses: addresses.to_vec(), moved: true, wanted: Vec::new() };
    legacy_exchange::call(endpoint, to, &request).await
}

/// Sends this node's addresses to a few members, and requests those of the unreachable voters.
pub(super) async fn query(members: &Members, endpoint: &Endpoint, addresses: &[SocketAddr]) {
    let peers = members.peers.load();
    let is_unreachable = |id: &NodeId| *id != members.local_id && members.liveness.unreachable_for(*id).is_some();
    let wanted: Vec<NodeId> = peers.voters().map(|voter| voter.id).filter(is_unreachable).collect();

    // An old voter may have reported its address to a member of any release, and gossip does not pass that on.
    let wants_old_voter = wanted.iter().any(|voter| is_needed_by(members, *voter));
    let others = peers.iter().filter(|peer| peer.id != members.local_id);
    let useful = others.filter(|peer| wants_old_voter || is_needed_by(members, peer.id));
    let (mut targets, non_voters): (Vec<_>, Vec<_>) = useful.partition(|peer| peer.role == Role::Voter);
    targets.extend(non_voters.sample(&mut rand::rng(), SAMPLE).copied());

    let request = HintRequest { addresses: addresses.to_vec(), moved: false, wanted };
    let calls = join_all(targets.iter().map(|peer| legacy_exchange::call(endpoint, peer.id, &request)));
    for error in calls.await.into_iter().filter_map(Result::err) {
        debug!(%error, "failed to exchange address hints");
    }
}
