//! Writes a member's addresses into its record: the member's side and the voter's side.

use std::time::Duration;

use membership_core::addresses::{self, AddressError, Addresses};
use membership_core::{Member, NodeId, keys, member};
use net_cluster::declare_calls;
use net_cluster::rpc::{Handlers, Json};
use node_base::requests::{REQUEST_MAX, RequestError};
use store::{Freshness, Storage};
use supervisor::Error;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::OwnAddresses;
use crate::duplicate;
use crate::member_record::{self, Handles, RecordError};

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
type SetAddressesResponse = Result<(), String>;

declare_calls! {
    /// Records the addresses of the caller's endpoints.
    SET_ADDRESSES = Rpc 0x019 for Members: Json<Addresses, REQUEST_MAX> => Json<SetAddressesResponse, RESPONSE_MAX>;
}

/// Updates this node's record whenever it differs from the node's addresses. If another machine with this node's
/// identity responds at the recorded address, reports that through `duplicate_sender` and returns.
pub(super) async fn keep_current(handles: &super::Handles, mut addresses: watch::Receiver<OwnAddresses>) {
    let super::Handles { node, store, members, endpoint, duplicate_sender, .. } = handles.clone();
    let handles = Handles { node, store, members, endpoint };
    let mut failures = 0;
    let mut last_rejection = None;

    loop {
        let outdated = addresses.wait_for(|state| state.current != state.recorded);
        let Ok(state) = outdated.await.map(|state| state.clone()) else { return };

        if state.has_moved()
            && let Some(duplicate) =
                duplicate::find_before_move(&handles.node, &handles.members, &handles.endpoint, &state.recorded.control)
                    .await
        {
            // A replica that is catching up passes through old records. If the record changes again soon, this node may
            // not have moved at all.
            if timeout(RECORD_SETTLE, addresses.changed()).await.is_ok() {
                continue;
            }
            duplicate_sender.send_replace(Some(duplicate));
            return;
        }

        // Do not record addresses that the machine lost during the search.
        if *addresses.borrow() != state {
            continue;
        }

        match request(&handles, &state.current).await {
            Ok(Ok(())) => {
                info!(addresses = ?state.current, "recorded this node's addresses");
                failures = 0;
                last_rejection = None;
                // Wait for the feed to show the new record, or the next round would repeat the request.
                let _ = timeout(FEED_DELAY, addresses.changed()).await;
                continue;
            }
            Ok(Err(reason)) => {
                if last_rejection.as_ref() != Some(&reason) {
                    warn!(reason, addresses = ?state.current, "the cluster rejected this node's addresses; retrying");
                }
                last_rejection = Some(reason);
            }
            Err(error) if failures == FAST_RETRIES => warn!(%error, "failed to record this node's addresses; retrying"),
            Err(error) => debug!(%error, "failed to record this node's addresses"),
        }

        failures = failures.saturating_add(1);
        sleep(if failures < FAST_RETRIES { RETRY_FAST } else { RETRY_SLOW }).await;
    }
}

/// Tries the voters in turn, this node first and unreachable ones last, until one of them accepts. Returns
/// `Ok(Err(reason))` if none accepted and one rejected the addresses, and `Err` if every call failed.
async fn request(handles: &Handles, addresses: &Addresses) -> Result<SetAddressesResponse, Error> {
    let mut last_failure = Err(RequestError::NoVoter.into());

    for voter in member_record::voters_to_try(&handles.members, &handles.endpoint) {
        let outcome = timeout(REQUEST_TIMEOUT, request_from(handles, voter, addresses)).await;
        match outcome.map_err(Error::from).flatten() {
            Ok(Ok(())) => return Ok(Ok(())),
            // A rejection is more informative than a later voter's timeout.
            Err(_) if last_failure.is_ok() => {}
            outcome => last_failure = outcome,
        }
    }
    last_failure
}

async fn request_from(handles: &Handles, voter: NodeId, current: &Addresses) -> Result<SetAddressesResponse, Error> {
    if voter == handles.members.local_id {
        return set(handles, voter, current.clone()).await;
    }

    Ok(SET_ADDRESSES.call(&handles.endpoint, voter, current).await?)
}

/// Serves `SET_ADDRESSES`.
pub fn register(handles: Handles, handlers: &Handlers) {
    handlers.unary(SET_ADDRESSES, handles, |handles, caller, addresses| async move {
        set(&handles, caller, addresses).await
    });
}

/// Handles [`SET_ADDRESSES`] on a voter: verifies the addresses and commits them. Returns `Ok(Err(reason))` if they are
/// rejected.
///
/// # Errors
/// If there is no quorum, or `id` is not a member.
async fn set(handles: &Handles, id: NodeId, requested: Addresses) -> Result<SetAddressesResponse, Error> {
    if requested.control.is_empty() {
        return Ok(Err("a member needs a control address".into()));
    }

    let view = handles.store.raft.read(Freshness::Linearizable).await?;
    let (member, unchanged) = member_record::read(&view, id)?;
    let feed = handles.members.feed_of(&view).ok_or(RecordError::NoCluster)?;
    let others: Vec<&Member> = feed.members.iter().map(AsRef::as_ref).filter(|other| other.id != id).collect();

    let recorded = Addresses::of(&member);
    let (new, verdict) = match addresses::validate(&member, &requested, &others, &feed.reserved_ranges()) {
        Ok(()) => (requested, Ok(())),
        // The member still releases the addresses that it has left, which another member may be waiting for.
        Err(error @ AddressError::Taken(..)) => (recorded.retained_in(&requested), Err(error.to_string())),
        Err(error) => return Ok(Err(error.to_string())),
    };

    if let Err(reason) = handles.endpoint.verify_addresses(id, &addresses::needing_proof(&member, &new)).await {
        return Ok(Err(format!("voter {} cannot reach this node at its new address: {reason}", handles.node.name)));
    }

    if new != recorded {
        let put = member::put(keys::member(id), &new.apply_to(&member));
        handles.store.write(vec![unchanged], vec![put]).await?;
    }
    Ok(verdict)
}
