//! Writes a member's addresses into its record: the member's side and the voter's side.

use std::net::SocketAddr;
use std::time::Duration;

use membership::addresses::{self, AddressError, Addresses};
use membership::{Member, NodeId, keys, member};
use net_cluster::calls::{ANNOUNCE, SET_ADDRESSES};
use net_cluster::{Dial, Protocol};
use store::{Freshness, Guard, Storage};
use supervisor::Error;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::OwnAddresses;
use crate::context::Context;
use crate::membership::duplicate;

/// How long one voter may take to verify the addresses and commit the record.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause between attempts. It is short at first, because an election is the usual reason for a failure.
const RETRY_FAST: Duration = Duration::from_secs(1);
const RETRY_SLOW: Duration = Duration::from_secs(10);
const FAST_RETRIES: u32 = 30;

/// How long the membership feed may take to show a committed record.
const FEED_DELAY: Duration = Duration::from_secs(5);

/// How long a record must stay unchanged before this node gives way to the duplicate at its address.
const RECORD_SETTLE: Duration = Duration::from_millis(500);

/// Largest response, in bytes.
const RESPONSE_MAX: usize = 4 << 10;

/// The response to [`SET_ADDRESSES`]. The error is the voter's reason for rejecting the addresses.
pub(crate) type SetAddressesResponse = Result<(), String>;

/// Updates this node's record whenever it differs from the node's addresses.
pub(super) async fn keep_current(context: &Context, mut own: watch::Receiver<OwnAddresses>) {
    let (mut failures, mut rejection) = (0, None);
    loop {
        let Ok(state) = own.wait_for(|own| own.current != own.recorded).await.map(|own| own.clone()) else { return };

        if state.current.control != state.recorded.control
            && let Some(found) = duplicate::find_before_move(context, &state.recorded.control).await
        {
            // A replica that is catching up passes through old records.
            if timeout(RECORD_SETTLE, own.changed()).await.is_ok() {
                continue;
            }
            context.duplicate.send_replace(Some(found));
            return;
        }

        // Do not record addresses that the machine lost during the search.
        if *own.borrow() != state {
            continue;
        }

        match request(context, &state).await {
            Ok(Ok(())) => {
                info!(addresses = ?state.current, "recorded this node's addresses");
                (failures, rejection) = (0, None);
                let _ = timeout(FEED_DELAY, own.changed()).await;
                continue;
            }
            Ok(Err(reason)) => {
                if rejection.replace(reason.clone()).as_ref() != Some(&reason) {
                    warn!(reason, addresses = ?state.current, "the cluster rejected this node's addresses; retrying");
                }
            }
            Err(error) if failures == FAST_RETRIES => warn!(%error, "failed to record this node's addresses; retrying"),
            Err(error) => debug!(%error, "failed to record this node's addresses"),
        }
        failures = failures.saturating_add(1);
        sleep(if failures < FAST_RETRIES { RETRY_FAST } else { RETRY_SLOW }).await;
    }
}

/// Tries the voters in turn, this node first and unreachable ones last, until one of them accepts.
async fn request(context: &Context, own: &OwnAddresses) -> Result<SetAddressesResponse, Error> {
    let mut voters = context.nearest_voters();
    if context.peers.load().voters().any(|voter| voter.id == context.id()) {
        voters.insert(0, context.id());
    }

    let mut last = Err("no voter is known".into());
    for voter in voters {
        let outcome = timeout(REQUEST_TIMEOUT, request_from(context, voter, own)).await;
        match outcome.map_err(Error::from).flatten() {
            Ok(Ok(())) => return Ok(Ok(())),
            // A rejection is more informative than a later voter's timeout.
            Err(_) if last.is_ok() => {}
            outcome => last = outcome,
        }
    }
    last
}

async fn request_from(context: &Context, voter: NodeId, own: &OwnAddresses) -> Result<SetAddressesResponse, Error> {
    let OwnAddresses { current, recorded } = own;
    if voter == context.id() {
        return set(context, voter, current.clone()).await;
    }
    // Every node that runs pods adds its overlay address after joining. Voters of the previous release know that call too.
    let only_pods = current.control == recorded.control && current.api == recorded.api;
    let (method, body) = match only_pods {
        true => (ANNOUNCE, serde_json::to_vec(&current.pods)?),
        false => (SET_ADDRESSES, serde_json::to_vec(current)?),
    };
    let mut channel = context.endpoint.open(voter, Protocol::Rpc, method).await?;
    channel.send(&body).await?;
    channel.finish().await?;
    let response = channel.receive_within(RESPONSE_MAX).await?.ok_or("the voter did not record them")?;
    Ok(if only_pods { Ok(()) } else { serde_json::from_slice(&response)? })
}

/// Handles [`SET_ADDRESSES`] on a voter.
///
/// # Errors
/// If there is no quorum, or `id` is not a member.
pub(crate) async fn set(context: &Context, id: NodeId, requested: Addresses) -> Result<SetAddressesResponse, Error> {
    if requested.control.is_empty() {
        return Ok(Err("a member needs a control address".into()));
    }
    update(context, id, |_| requested).await
}

/// Handles [`ANNOUNCE`] on a voter.
///
/// # Errors
/// As [`set`], or if the addresses are rejected.
pub(crate) async fn set_pods(context: &Context, id: NodeId, pods: Vec<SocketAddr>) -> Result<(), Error> {
    Ok(update(context, id, |recorded| Addresses { pods, ..recorded }).await??)
}

async fn update(
    context: &Context,
    id: NodeId,
    change: impl FnOnce(Addresses) -> Addresses,
) -> Result<SetAddressesResponse, Error> {
    let view = context.raft.read(Freshness::Linearizable).await?;
    let key = keys::member(id);
    let record = view.get(&key).ok_or("no such member")?;
    let member: Member = member::decode(record).ok_or("its record is unreadable")?;
    let feed = context.feed_of(&view).ok_or("the cluster does not exist yet")?;
    let others: Vec<&Member> = feed.members.iter().map(AsRef::as_ref).filter(|other| other.id != id).collect();
    let (recorded, requested) = (Addresses::of(&member), change(Addresses::of(&member)));
    let (new, verdict) = match addresses::validate(&member, &requested, &others, &feed.reserved_ranges()) {
        Ok(()) => (requested, Ok(())),
        Err(error @ AddressError::Taken(..)) => (recorded.retained_in(&requested), Err(error.to_string())),
        Err(error) => return Ok(Err(error.to_string())),
    };
    if let Err(reason) = context.endpoint.verify_addresses(id, &addresses::needing_proof(&member, &new)).await {
        return Ok(Err(format!("voter {} cannot reach this node at its new address: {reason}", context.name)));
    }
    if new != recorded {
        let put = member::put(key.clone(), &new.apply_to(&member));
        context.write(vec![Guard::Unchanged(key, record.modified)], vec![put]).await?;
    }
    Ok(verdict)
}
