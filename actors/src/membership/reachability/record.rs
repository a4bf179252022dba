//! Writes a member's reachability into its record: the member's side and the voter's side.

use std::net::SocketAddr;
use std::time::Duration;

use membership::addresses::AddressPolicy;
use membership::reachability::{Reachability, is_private};
use membership::{Member, NodeId, Role, features, keys, member, sites};
use net_cluster::calls::SET_REACHABILITY;
use net_cluster::{Dial, Protocol};
use store::{Command, Freshness, Guard, Storage};
use supervisor::Error;
use tokio::time::timeout;

use crate::context::{Context, request_id};

/// How long one voter may take to verify the addresses and commit the record.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);

/// Largest response, in bytes.
const RESPONSE_MAX: usize = 16 << 10;

/// The response to [`SET_REACHABILITY`]. The error is the voter's reason for rejecting the request.
pub(crate) type Response = Result<(), String>;

/// Tries the voters in turn, because only some of them may be able to dial this node's public address.
pub(super) async fn request(context: &Context, reachability: &Reachability) -> Result<(), Error> {
    let mut voters = context.nearest_voters();
    if context.peers.load().voters().any(|voter| voter.id == context.id()) {
        voters.insert(0, context.id());
    }

    let mut last = Error::from("no voter responds, or they run an older release");
    for voter in voters {
        match timeout(REQUEST_TIMEOUT, request_from(context, voter, reachability)).await {
            Ok(Ok(Ok(()))) => return Ok(()),
            Ok(Ok(Err(reason))) => last = reason.into(),
            _ => {}
        }
    }
    Err(last)
}

async fn request_from(context: &Context, voter: NodeId, reachability: &Reachability) -> Result<Response, Error> {
    if voter == context.id() {
        return set(context, voter, reachability.clone()).await;
    }
    let mut channel = context.endpoint.open(voter, Protocol::Rpc, SET_REACHABILITY).await?;
    channel.send(&serde_json::to_vec(reachability)?).await?;
    channel.finish().await?;
    Ok(serde_json::from_slice(&channel.receive_within(RESPONSE_MAX).await?.unwrap_or_default())?)
}

/// Handles [`SET_REACHABILITY`] on a voter.
///
/// # Errors
/// If there is no quorum, or `id` is not a member.
pub(crate) async fn set(context: &Context, id: NodeId, requested: Reachability) -> Result<Response, Error> {
    let view = context.raft.read(Freshness::Linearizable).await?;
    let key = keys::member(id);
    let record = view.get(&key).ok_or("no such member")?;
    let before: Member = member::decode(record).ok_or("its record is unreadable")?;
    let reserved = context.feed_of(&view).ok_or("the cluster does not exist yet")?.reserved_ranges();
    if let Err(error) = requested.validate(AddressPolicy { reserved: &reserved, allow_loopback: false }) {
        return Ok(Err(error.to_string()));
    }
    if !api::names::label_value(&requested.site).is_empty() {
        return Ok(Err("the site is not a valid label value".into()));
    }
    let lacking = features::lacking(&view, features::RELAYS);
    if features::level(&view) < features::RELAYS && !lacking.is_empty() {
        return Ok(Err(format!("relays and sites need this release on every member: upgrade {}", lacking.join(", "))));
    }

    // The member only says that it has moved. It may not know the others' latest arrivals, and cannot make itself older.
    let has_moved = requested.arrival > before.reachability.arrival;
    let arrival = if has_moved { sites::next_arrival(&member::members(&view)) } else { before.reachability.arrival };

    let after = Member { reachability: Reachability { arrival, ..requested }, ..before.clone() };
    if let Err(reason) = context.endpoint.verify_addresses(id, &needing_proof(&before, &after)).await {
        return Ok(Err(format!("voter {} cannot reach this node at its public address: {reason}", context.name)));
    }
    let (guards, ops) = (vec![Guard::Unchanged(key.clone(), record.modified)], vec![member::put(key, &after)]);
    let mut command = Command { request: request_id(), guards, ops };
    features::require(&view, features::RELAYS, &mut command);
    context.propose(command).await.map(Ok)
}

/// Returns the addresses that members will newly dial. A voter's need no proof, as it holds the cluster's keys anyway.
fn needing_proof(before: &Member, after: &Member) -> Vec<SocketAddr> {
    let dialed = |member: &Member| {
        let is_plain = !member.is_closed() && member.reachability.public.is_empty();
        let own = member.addresses.iter().filter(|address| is_plain && !is_private(address.ip()));
        own.chain(&member.reachability.public).copied().collect::<Vec<_>>()
    };
    let known = dialed(before);
    dialed(after).into_iter().filter(|address| before.role != Role::Voter && !known.contains(address)).collect()
}
