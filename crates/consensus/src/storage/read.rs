//! Linearizable reads with ReadIndex (Raft dissertation §6.4).
//!
//! Reads are batched: one round serves all readers that arrived before it began, and those that arrive during a round
//! share the next.

use std::sync::Arc;
use std::time::Duration;

use net_cluster::NodeId;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use parking_lot::Mutex;
use store::ReadError;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::elections::leadership;
use crate::network::{calls, peers};
use crate::node::Inner;
use crate::wire::ReadIndexResponse;

/// Maximum readers waiting for a round. Further ones are rejected, since they would time out anyway.
const WAITING_LIMIT: usize = 100_000;

/// Delay before a retry if the leader has not changed.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The readers that wait for the next round.
#[derive(Debug, Default)]
pub(crate) struct ReadIndex(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    /// Whether a task is running rounds.
    running: bool,
    readers: Vec<oneshot::Sender<u64>>,
}

impl Inner {
    /// Waits until this node's state includes every write acknowledged before the call.
    pub(crate) async fn linearize(self: &Arc<Self>) -> Result<(), ReadError> {
        let no_quorum = || ReadError::NoQuorum(self.config.read_timeout);
        let deadline = Instant::now() + self.read_timeout();

        let round = self.join_round().ok_or_else(no_quorum)?;
        let Ok(Ok(index)) = timeout_at(deadline, round).await else {
            return Err(no_quorum());
        };

        if !self.wait_applied(index).await {
            return Err(no_quorum());
        }
        Ok(())
    }

    /// Returns the timeout of a read. It includes the slack twice, because a read may wait for the previous round.
    pub(crate) fn read_timeout(&self) -> Duration {
        self.config.read_timeout + self.timers.slack() * 2
    }

    /// Returns a receiver for the next round's read index, or `None` if too many readers are waiting.
    fn join_round(self: &Arc<Self>) -> Option<oneshot::Receiver<u64>> {
        let mut waiting = self.reads.0.lock();
        if waiting.readers.len() >= WAITING_LIMIT {
            return None;
        }

        let (sender, receiver) = oneshot::channel();
        waiting.readers.push(sender);

        if !waiting.running {
            waiting.running = true;
            tokio::spawn(self.clone().run_rounds());
        }
        Some(receiver)
    }

    /// Runs rounds until no reader is waiting.
    async fn run_rounds(self: Arc<Self>) {
        loop {
            // Take the readers before the round starts. A later reader could miss a write that commits during the
            // round.
            let readers = {
                let mut waiting = self.reads.0.lock();
                // This is under the same lock as `join_round`, so no reader is left without a task.
                if waiting.readers.is_empty() {
                    waiting.running = false;
                    return;
                }
                std::mem::take(&mut waiting.readers)
            };

            // On a timeout, dropping the senders fails all of these readers.
            let deadline = Instant::now() + self.read_timeout();
            if let Ok(index) = timeout_at(deadline, self.round()).await {
                for reader in readers {
                    let _ = reader.send(index); // The reader may have timed out.
                }
            }
        }
    }

    /// Returns the commit index of the current leader, after a quorum has confirmed it.
    async fn round(&self) -> u64 {
        let _activity = self.activity.begin();
        let mut leadership = self.leadership.subscribe();
        let mut hint = None;

        loop {
            let leader = hint.take().or(leadership.borrow_and_update().leader);
            let response = match leader {
                Some(leader) if leader == self.id => tokio::select! {
                    response = self.read_index_here() => Some(response),
                    () = self.leader_replaced(leader) => None,
                },
                Some(leader) => tokio::select! {
                    response = self.request_read_index(leader) => response,
                    () = self.leader_replaced(leader) => None,
                },
                None => None,
            };

            match response {
                Some(ReadIndexResponse::Index(index)) => return index,
                Some(ReadIndexResponse::NotLeader(next)) => {
                    hint = next.map(NodeId).filter(|next| Some(*next) != leader)
                }
                Some(ReadIndexResponse::NoQuorum) | None => {}
            }
            if hint.is_none() {
                leadership::changed(&mut leadership, RETRY_PAUSE).await;
            }
        }
    }

    /// Gets the read index from this node's own Raft instance, which must be the leader.
    pub(crate) async fn read_index_here(&self) -> ReadIndexResponse {
        // Only replies to heartbeats sent after this call count.
        let fresh = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(self.read_timeout());
        match self.raft.get_read_log_id(fresh).await {
            Ok((read, _)) => ReadIndexResponse::Index(read.index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                ReadIndexResponse::NotLeader(to.leader_id.map(|id| id.0))
            }
            Err(_) => ReadIndexResponse::NoQuorum,
        }
    }

    async fn request_read_index(&self, leader: NodeId) -> Option<ReadIndexResponse> {
        let channel = peers::open(&*self.dial, leader, calls::READ_INDEX).await.ok()?;
        peers::exchange(channel, &()).await.ok()
    }
}
