//! Responds to a leader's heartbeats without waiting for the disk.
//!
//! openraft responds to an append request only once everything accepted earlier is durable, even if the request has no
//! entries. With slow disks the leader would get no responses in time, although all nodes follow it.

use std::pin::pin;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::sync::oneshot;

use crate::{
    node::Raft,
    types::{LogId, TypeConfig, Vote},
    wire::AppendResponse,
};

/// Handles an append request without entries. Responds immediately if the response claims nothing that is not yet
/// durable.
pub(crate) async fn answer(raft: &Raft, request: AppendEntriesRequest<TypeConfig>) -> Result<AppendResponse, String> {
    let (vote, previous) = (request.vote, request.prev_log_id);
    let mut stored = pin!(raft.append_entries(request));
    // Polled second, so that openraft has processed the request and renewed the lease before it reports its vote.
    let mut followed = pin!(async {
        let (tell, told) = oneshot::channel();
        // If the disk was faster, the receiver is already dropped.
        let _ = raft.external_request(move |state| _ = tell.send(*state.vote_ref() == vote)).await;
        told.await.unwrap_or(false)
    });
    tokio::select! {
        biased;
        answer = &mut stored => return told(answer, previous),
        followed = &mut followed => if followed && is_durable(raft, vote, previous) {
            return Ok(AppendResponse::Stored(previous.map(Into::into)));
        },
    }
    told(stored.await, previous)
}

/// Returns whether this node has persisted its vote for that leader and the leader's log up to `previous`.
fn is_durable(raft: &Raft, vote: Vote, previous: Option<LogId>) -> bool {
    let promised = raft.watch_vote_progress().get().is_some_and(|known| known.leader_id == vote.leader_id);
    // Entries written under this leader extend its log, so all earlier entries match too.
    let written =
        raft.watch_log_progress().get().filter(|known| known.vote == vote).and_then(|known| known.last_log_id);
    promised && (previous.is_none() || previous <= written)
}

fn told<E: ToString>(
    answer: Result<AppendEntriesResponse<TypeConfig>, E>,
    previous: Option<LogId>,
) -> Result<AppendResponse, String> {
    Ok(match answer.map_err(|error| error.to_string())? {
        AppendEntriesResponse::Success => AppendResponse::Stored(previous.map(Into::into)),
        AppendEntriesResponse::PartialSuccess(stored) => AppendResponse::Stored(stored.map(Into::into)),
        AppendEntriesResponse::HigherVote(vote) => AppendResponse::HigherVote(vote.into()),
        // A conflict requires a previous entry.
        AppendEntriesResponse::Conflict => match previous {
            Some(previous) => AppendResponse::Conflict(previous.into()),
            None => AppendResponse::Stored(None),
        },
    })
}
