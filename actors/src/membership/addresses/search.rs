//! Spreads and collects address hints while this node has moved or cannot reach a majority of the voters.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use membership::{NodeId, Role};
use net_cluster::hints::discovery::Discovery;
use net_cluster::hints::exchange::{self, ExchangeError, HintRequest};
use rand::seq::IndexedRandom;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{debug, info};

use super::OwnAddresses;
use crate::context::Context;

/// How long a majority must be unreachable before the search begins. A node that starts needs about a second.
const GRACE: Duration = Duration::from_secs(2);

/// Pause between two rounds. It doubles from the first value to the second.
const PAUSE_FIRST: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(16);

/// Number of non-voters that are queried in each round, because one of them may have kept its address.
const SAMPLE: usize = 3;

/// Maximum number of concurrent calls.
const CONCURRENCY: usize = 128;

/// Runs until `own` is closed.
pub(super) async fn run(context: &Context, discovery: &Discovery, mut own: watch::Receiver<OwnAddresses>) {
    let mut live = context.liveness.live();
    loop {
        let state = own.borrow_and_update().clone();
        let moved = state.current.control != state.recorded.control;
        if moved || !reaches_majority(context, &live.borrow_and_update()) {
            if moved {
                info!(from = ?state.recorded.control, to = ?state.current.control, "this node's address changed");
            }
            tokio::select! {
                () = search(context, discovery, &state.current.control, moved) => continue,
                changed = own.changed() => if changed.is_ok() { continue } else { return },
            }
        }
        let changed = tokio::select! {
            changed = own.changed() => changed,
            changed = live.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

fn reaches_majority(context: &Context, live: &BTreeSet<NodeId>) -> bool {
    let peers = context.peers.load();
    let reached = peers.voters().filter(|voter| voter.id == context.id() || live.contains(&voter.id)).count();
    reached * 2 > peers.voters().count()
}

/// Searches until a majority is reachable. After a move it continues until the caller sees the new record.
async fn search(context: &Context, discovery: &Discovery, addresses: &[SocketAddr], moved: bool) {
    let mut live = context.liveness.live();
    let mut uninformed = if moved { dependants(context) } else { BTreeSet::new() };
    let (mut pause, mut is_first) = (if moved { Duration::ZERO } else { GRACE }, true);
    loop {
        let found = async { live.wait_for(|live| !moved && reaches_majority(context, live)).await.is_ok() };
        if timeout(pause, found).await.is_ok() {
            return;
        }
        discovery.announce(addresses);
        let wanted = unreachable_voters(context);
        let call = |to: NodeId| -> BoxFuture<'_, (NodeId, Result<(), ExchangeError>)> {
            let (addresses, wanted) = (addresses.to_vec(), wanted.clone());
            let request = HintRequest { addresses, moved: uninformed.contains(&to), wanted };
            Box::pin(async move { (to, exchange::call(&context.endpoint, to, &request).await) })
        };
        let calls: Vec<_> = targets(context, &uninformed).into_iter().map(call).collect();
        let mut outcomes = futures::stream::iter(calls).buffer_unordered(CONCURRENCY);
        while let Some((member, outcome)) = outcomes.next().await {
            match outcome {
                Ok(()) => drop(uninformed.remove(&member)),
                // QUIC connections follow this node to its new address. If one did not, the peer has probably moved too.
                Err(ExchangeError::Timeout) if moved && is_first => context.endpoint.disconnect_except(member, &[]),
                Err(error) => debug!(%member, %error, "failed to exchange address hints"),
            }
        }
        pause = if std::mem::take(&mut is_first) { PAUSE_FIRST } else { (pause * 2).min(PAUSE_MAX) };
    }
}

/// The members that have connections to this node: all of them for a voter, otherwise the voters.
fn dependants(context: &Context) -> BTreeSet<NodeId> {
    let peers = context.peers.load();
    let votes = peers.get(context.id()).is_some_and(|own| own.role == Role::Voter);
    let members = peers.iter().filter(|peer| peer.id != context.id() && (votes || peer.role == Role::Voter));
    members.map(|peer| peer.id).collect()
}

fn unreachable_voters(context: &Context) -> Vec<NodeId> {
    let peers = context.peers.load();
    let voters = peers.voters().map(|voter| voter.id);
    voters.filter(|id| *id != context.id() && context.liveness.unreachable_for(*id).is_some()).collect()
}

/// The members to call in one round, voters first.
fn targets(context: &Context, uninformed: &BTreeSet<NodeId>) -> Vec<NodeId> {
    let peers = context.peers.load();
    let others = peers.iter().filter(|peer| peer.id != context.id());
    let (voters, rest): (Vec<_>, Vec<_>) = others.partition(|peer| peer.role == Role::Voter);
    let (pending, informed): (Vec<_>, Vec<_>) = rest.into_iter().partition(|peer| uninformed.contains(&peer.id));
    let sample = informed.sample(&mut rand::rng(), SAMPLE).copied();
    voters.into_iter().chain(pending).chain(sample).map(|peer| peer.id).collect()
}
