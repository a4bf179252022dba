//! Contacts other members while this node has moved or cannot reach a majority of the voters. Gossip carries the new
//! addresses from there.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use membership_core::{NodeId, Role};
use net_cluster::gossip::Link;
use net_cluster::hints::discovery::Discovery;
use node_base::handles::Members;
use supervisor::Error;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

use super::{Handles, OwnAddresses};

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
pub(super) async fn run(handles: &Handles, discovery: &Discovery, addresses: watch::Receiver<OwnAddresses>) {
    tokio::join!(search_while_lost(handles, discovery, addresses.clone()), report_moves(handles, addresses));
}

/// Announces this node on its subnet for as long as it is lost: it has moved, or cannot reach a majority of the voters.
async fn search_while_lost(handles: &Handles, discovery: &Discovery, mut addresses: watch::Receiver<OwnAddresses>) {
    let mut live = handles.members.liveness.live();
    loop {
        let state = addresses.borrow_and_update().clone();
        let has_moved = state.has_moved();
        let is_lost = |live: &BTreeSet<NodeId>| has_moved || !reaches_majority(&handles.members, live);
        let was_lost = is_lost(&live.borrow());
        let delay = if has_moved { Duration::ZERO } else { GRACE };

        tokio::select! {
            () = search(discovery, &state.current.control, delay), if was_lost => {}
            _ = live.wait_for(|live| is_lost(live) != was_lost) => {}
            Ok(()) = addresses.changed() => {}
        }
    }
}

fn reaches_majority(members: &Members, live: &BTreeSet<NodeId>) -> bool {
    let peers = members.peers.load();
    let reached = peers.voters().filter(|voter| voter.id == members.local_id || live.contains(&voter.id)).count();
    reached * 2 > peers.voters().count()
}

/// Announces this node on its subnet until it is dropped.
async fn search(discovery: &Discovery, addresses: &[SocketAddr], delay: Duration) {
    sleep(delay).await;

    let mut pause = PAUSE_FIRST;
    loop {
        discovery.announce(addresses);

        sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// After each move, contacts the members that depend on this node. Their own gossip links may lead to its old address.
async fn report_moves(handles: &Handles, mut addresses: watch::Receiver<OwnAddresses>) {
    loop {
        let moved = addresses.wait_for(OwnAddresses::has_moved);
        let Ok(OwnAddresses { current, recorded }) = moved.await.map(|state| state.clone()) else { return };
        info!(from = ?recorded.control, to = ?current.control, "this node's address changed");

        let report = async {
            let dependants = dependants(&handles.members).into_iter();
            let reports: Vec<_> = dependants.map(|id| report_move(handles, id).boxed()).collect();
            futures::stream::iter(reports).buffer_unordered(CONCURRENCY).count().await;
            std::future::pending().await
        };

        // Continue after the record has changed, because a sole voter changes it before any member can notice.
        tokio::select! {
            () = report => {}
            _ = addresses.wait_for(|state| state.current.control != current.control) => {}
        }
    }
}

/// The members that have connections to this node: the voters, and for a voter all others too.
fn dependants(members: &Members) -> Vec<NodeId> {
    let peers = members.peers.load();
    let votes = peers.get(members.local_id).is_some_and(|local| local.role == Role::Voter);

    let non_voters = peers.iter().filter(|peer| votes && peer.role != Role::Voter);
    peers.voters().chain(non_voters).map(|peer| peer.id).filter(|id| *id != members.local_id).collect()
}

/// Tries twice. A member that is unreachable now learns the address from this node's next connection to it.
async fn report_move(handles: &Handles, member: NodeId) {
    if contact(handles, member).await.is_ok() {
        return;
    }

    // QUIC connections follow this node to its new address. If one did not, the peer has probably moved too.
    handles.endpoint.disconnect_except(member, &[]);
    if let Err(error) = contact(handles, member).await {
        debug!(%member, %error, "failed to report this node's new address");
    }
}

async fn contact(handles: &Handles, member: NodeId) -> Result<(), Error> {
    let link = timeout(CONTACT_TIMEOUT, Link::connect(handles.gossip.clone(), &handles.endpoint, member)).await??;
    Ok(timeout(LINK_TIME, link.run()).await.unwrap_or(Ok(()))?)
}
