//! Responds to a leader's heartbeats without waiting for the disk.
//!
//! openraft responds to an append request only once everything accepted earlier is durable, even if the request has no
//! entries. With slow disks the leader would get no responses in time, although all nodes follow it.

use std::pin::pin;

use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::sync::oneshot;

use crate::node::Raft;
use crate::types::{LogId, TypeConfig, Vote};
use crate::wire::AppendResponse;

/// Handles an append request without entries. Responds immediately if the response claims nothing that is not yet
/// durable.
pub(crate) async fn respond(
    raft: &Raft,
    request: AppendEntriesRequest<TypeConfig>,
) -> Result<AppendResponse, RaftError<TypeConfig>> {
    let vote = request.vote;
    let previous = request.prev_log_id;
    let mut stored = pin!(raft.append_entries(request));

    // Polled second, so that openraft has processed the request and renewed the lease before it reports its vote.
    let mut followed = pin!(async {
        let (sender, receiver) = oneshot::channel();
        // If the disk was faster, the receiver is already dropped.
        let _ = raft.external_request(move |state| _ = sender.send(*state.vote_ref() == vote)).await;
        receiver.await.unwrap_or(false)
    });

    tokio::select! {
        biased;
        response = &mut stored => return Ok(to_wire(response?, previous)),
        followed = &mut followed => if followed && is_durable(raft, vote, previous) {
            return Ok(AppendResponse::Stored(previous.map(Into::into)));
        },
    }

    Ok(to_wire(stored.await?, previous))
}

/// Returns whether this node has persisted its vote for that leader and the leader's log up to `previous`.
fn is_durable(raft: &Raft, vote: Vote, previous: Option<LogId>) -> bool {
    let has_voted = raft.watch_vote_progress().get().is_some_and(|durable| durable.leader_id == vote.leader_id);

    // Entries written under this leader extend its log, so all earlier entries match too.
    let last_written = match raft.watch_log_progress().get() {
        Some(durable) if durable.vote == vote => durable.last_log_id,
        _ => None,
    };

    has_voted && (previous.is_none() || previous <= last_written)
}

fn to_wire(response: AppendEntriesResponse<TypeConfig>, previous: Option<LogId>) -> AppendResponse {
    match response {
        AppendEntriesResponse::Success => AppendResponse::Stored(previous.map(Into::into)),
        AppendEntriesResponse::PartialSuccess(stored) => AppendResponse::Stored(stored.map(Into::into)),
        AppendEntriesResponse::HigherVote(vote) => AppendResponse::HigherVote(vote.into()),
        // A conflict requires a previous entry.
        AppendEntriesResponse::Conflict => match previous {
            Some(previous) => AppendResponse::Conflict(previous.into()),
            None => AppendResponse::Stored(None),
        },
    }
}
