//! Contacts other members while this node has moved or cannot reach a majority of the voters. Gossip carries the new
//! addresses from there.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use membership::{NodeId, Role};
use net_cluster::gossip::Link;
use net_cluster::hints::discovery::Discovery;
use supervisor::Error;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

use super::{OwnAddresses, legacy_hints};
use crate::context::Context;

/// How long a majority must be unreachable before the search begins. A node that starts needs about a second.
const GRACE: Duration = Duration::from_secs(2);

/// Pause between two rounds. It doubles from the first value to the second.
const PAUSE_FIRST: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(16);

/// How long contacting a member may take, including a handshake at a round trip of 300 ms.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a temporary gossip link stays open. An exchange takes one round trip.
const LINK_TIME: Duration = Duration::from_secs(1);

/// Maximum number of members that are contacted at once.
const CONCURRENCY: usize = 128;

/// Runs until it is dropped.
pub(super) async fn run(context: &Context, discovery: &Discovery, own: watch::Receiver<OwnAddresses>) {
    tokio::join!(search_while_lost(context, discovery, own.clone()), report_moves(context, own));
}

async fn search_while_lost(context: &Context, discovery: &Discovery, mut own: watch::Receiver<OwnAddresses>) {
    let mut live = context.liveness.live();
    loop {
        let state = own.borrow_and_update().clone();
        let has_moved = state.current.control != state.recorded.control;
        let is_lost = |live: &BTreeSet<NodeId>| has_moved || !reaches_majority(context, live);
        let was_lost = is_lost(&live.borrow());
        let delay = if has_moved { Duration::ZERO } else { GRACE };

        tokio::select! {
            () = search(context, discovery, &state.current.control, delay), if was_lost => {}
            _ = live.wait_for(|live| is_lost(live) != was_lost) => {}
            Ok(()) = own.changed() => {}
        }
    }
}

fn reaches_majority(context: &Context, live: &BTreeSet<NodeId>) -> bool {
    let peers = context.peers.load();
    let reached = peers.voters().filter(|voter| voter.id == context.id() || live.contains(&voter.id)).count();
    reached * 2 > peers.voters().count()
}

/// Announces this node on its subnet until it is dropped.
async fn search(context: &Context, discovery: &Discovery, addresses: &[SocketAddr], delay: Duration) {
    sleep(delay).await;

    let mut pause = PAUSE_FIRST;
    loop {
        discovery.announce(addresses);
        legacy_hints::query(context, addresses).await;

        sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// After each move, contacts the members that depend on this node. Their own gossip links may lead to its old address.
async fn report_moves(context: &Context, mut own: watch::Receiver<OwnAddresses>) {
    loop {
        let moved = own.wait_for(|own| own.current.control != own.recorded.control);
        let Ok(OwnAddresses { current, recorded }) = moved.await.map(|own| own.clone()) else { return };
        info!(from = ?recorded.control, to = ?current.control, "this node's address changed");

        let report = async {
            let reports = dependants(context).into_iter().map(|id| report_move(context, id, &current.control).boxed());
            let reports: Vec<_> = reports.collect();
            futures::stream::iter(reports).buffer_unordered(CONCURRENCY).count().await;
            std::future::pending().await
        };

        // Continue after the record has changed, because a sole voter changes it before any member can notice.
        tokio::select! {
            () = report => {}
            _ = own.wait_for(|own| own.current.control != current.control) => {}
        }
    }
}

/// The members that have connections to this node: the voters, and for a voter all others too.
fn dependants(context: &Context) -> Vec<NodeId> {
    let peers = context.peers.load();
    let votes = peers.get(context.id()).is_some_and(|own| own.role == Role::Voter);

    let non_voters = peers.iter().filter(|peer| votes && peer.role != Role::Voter);
    peers.voters().chain(non_voters).map(|peer| peer.id).filter(|id| *id != context.id()).collect()
}

/// Tries twice. A member that is unreachable now learns the address from this node's next connection to it.
async fn report_move(context: &Context, member: NodeId, addresses: &[SocketAddr]) {
    if contact(context, member, addresses).await.is_ok() {
        return;
    }

    // QUIC connections follow this node to its new address. If one did not, the peer has probably moved too.
    context.endpoint.disconnect_except(member, &[]);
    if let Err(error) = contact(context, member, addresses).await {
        debug!(%member, %error, "failed to report this node's new address");
    }
}

async fn contact(context: &Context, member: NodeId, addresses: &[SocketAddr]) -> Result<(), Error> {
    if legacy_hints::is_needed_by(context, member) {
        return Ok(legacy_hints::report_move(context, member, addresses).await?);
    }

    let link = timeout(CONTACT_TIMEOUT, Link::connect(context.gossip.clone(), &context.endpoint, member)).await??;
    Ok(timeout(LINK_TIME, link.run()).await.unwrap_or(Ok(()))?)
}
