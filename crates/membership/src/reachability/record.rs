//! Writes a member's reachability into its record: the member's side and the voter's side.

use std::net::SocketAddr;
use std::time::Duration;

use membership_core::addresses::AddressPolicy;
use membership_core::reachability::{Reachability, is_private};
use membership_core::{Member, NodeId, Role, features, keys, member, sites};
use net_cluster::declare_calls;
use net_cluster::rpc::{Handlers, Json};
use node_base::handles::request_id;
use node_base::requests::REQUEST_MAX;
use store::{Command, Freshness, Storage, View};
use supervisor::Error;
use tokio::time::timeout;

use crate::member_record::{self, Handles, RecordError};

/// How long one voter may take to verify the addresses and commit the record.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);

/// Largest response, in bytes.
const RESPONSE_MAX: usize = 16 << 10;

/// The response to [`SET_REACHABILITY`]. The error is the voter's reason for rejecting the request.
type Response = Result<(), String>;

declare_calls! {
    /// Records how the caller is connected.
    SET_REACHABILITY = Rpc 0x01c for Members: Json<Reachability, REQUEST_MAX> => Json<Response, RESPONSE_MAX>;
}

/// Why no voter recorded this node's reachability.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotRecorded {
    #[error("no voter responds")]
    NoResponse,
    /// The reason from a voter's [`Response`].
    #[error("{0}")]
    Rejected(String),
}

/// Tries the voters in turn, because only some of them may be able to dial this node's public address.
pub(super) async fn request(handles: &Handles, reachability: &Reachability) -> Result<(), NotRecorded> {
    let mut error = NotRecorded::NoResponse;

    for voter in member_record::voters_to_try(&handles.members, &handles.endpoint) {
        let outcome = timeout(REQUEST_TIMEOUT, request_from(handles, voter, reachability)).await;
        // After a timeout or a failed call, try the next voter.
        let Ok(Ok(response)) = outcome else { continue };

        match response {
            Ok(()) => return Ok(()),
            Err(reason) => error = NotRecorded::Rejected(reason),
        }
    }
    Err(error)
}

async fn request_from(handles: &Handles, voter: NodeId, reachability: &Reachability) -> Result<Response, Error> {
    if voter == handles.members.local_id {
        return set(handles, voter, reachability.clone()).await;
    }

    Ok(SET_REACHABILITY.call(&handles.endpoint, voter, reachability).await?)
}

/// Serves `SET_REACHABILITY`.
pub fn register(handles: Handles, handlers: &Handlers) {
    handlers.unary(SET_REACHABILITY, handles, |handles, caller, requested| async move {
        set(&handles, caller, requested).await
    });
}

/// Handles [`SET_REACHABILITY`] on a voter: validates the request of member `id`, dials its new public addresses, and
/// commits its record. Returns `Ok(Err(reason))` if the request is rejected.
///
/// # Errors
/// If there is no quorum, or `id` is not a member.
async fn set(handles: &Handles, id: NodeId, requested: Reachability) -> Result<Response, Error> {
    let view = handles.store.raft.read(Freshness::Linearizable).await?;
    let (recorded, unchanged) = member_record::read(&view, id)?;

    let reserved = handles.members.feed_of(&view).ok_or(RecordError::NoCluster)?.reserved_ranges();
    let policy = AddressPolicy { reserved: &reserved, allow_loopback: false };
    if let Err(reason) = check_request(&view, &requested, policy) {
        return Ok(Err(reason));
    }

    // The arrival number orders the members by when they last moved. A member signals a move by requesting a higher
    // number, but the voter assigns it: the member may not know the others' latest numbers, and must not lower its own.
    let has_moved = requested.arrival > recorded.reachability.arrival;
    let arrival = if has_moved { sites::next_arrival(&member::members(&view)) } else { recorded.reachability.arrival };

    let updated = Member { reachability: Reachability { arrival, ..requested }, ..recorded.clone() };
    if let Err(reason) = handles.endpoint.verify_addresses(id, &needing_proof(&recorded, &updated)).await {
        return Ok(Err(format!("voter {} cannot reach this node at its public address: {reason}", handles.node.name)));
    }

    let put = member::put(keys::member(id), &updated);
    let mut command = Command { request: request_id(), guards: vec![unchanged], ops: vec![put] };
    features::require(&view, features::RELAYS, &mut command);
    handles.store.propose(command).await.map(Ok)
}

/// Checks a request's addresses and site, and that the cluster can record it. The error is the reason for the member.
fn check_request(view: &View, requested: &Reachability, policy: AddressPolicy<'_>) -> Result<(), String> {
    if let Err(error) = membership_core::reachability::validate(requested, policy) {
        return Err(error.to_string());
    }
    if !api::names::label_value(&requested.site).is_empty() {
        return Err("the site is not a valid label value".into());
    }

    // Recording it activates the feature level `RELAYS`, which every member must support first.
    let lacking = features::lacking(view, features::RELAYS);
    if features::level(view) < features::RELAYS && !lacking.is_empty() {
        return Err(format!("relays and sites need this release on every member: upgrade {}", lacking.join(", ")));
    }
    Ok(())
}

/// Returns the addresses that members will newly dial, at which the voter must first reach the member. A voter is
/// exempt, because it holds the cluster's keys and is trusted anyway.
fn needing_proof(before: &Member, after: &Member) -> Vec<SocketAddr> {
    if before.role == Role::Voter {
        return Vec::new();
    }

    let proven = dialed_publicly(before);
    dialed_publicly(after).into_iter().filter(|address| !proven.contains(address)).collect()
}

/// Returns a member's mapped addresses or, if it is open and has none, those of its own that are not private.
fn dialed_publicly(member: &Member) -> Vec<SocketAddr> {
    if member.is_closed() || !member.reachability.public.is_empty() {
        return member.reachability.public.clone();
    }

    member.addresses.iter().filter(|address| !is_private(address.ip())).copied().collect()
}
