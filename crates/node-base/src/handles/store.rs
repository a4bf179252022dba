//! Reads and writes of the replicated store.

use std::sync::Arc;

use membership_core::{Role, member};
use net_cluster::NodeId;
use store::{Command, Freshness, Guard, Op, Outcome, RequestId, Storage, View};

/// The handle to the replicated store. Reads take a snapshot, and writes use Raft's own bounded queue, so neither waits
/// for an actor.
#[derive(Clone, Debug)]
pub struct Store {
    /// The Raft node.
    pub raft: Arc<consensus::Node>,
}

/// A proposal that the store rejected.
#[derive(Debug, thiserror::Error)]
#[error("write rejected: {0:?}")]
pub struct WriteRejected(store::CommandRejection);

impl Store {
    /// Returns this node's ID.
    pub fn id(&self) -> NodeId {
        self.raft.id()
    }

    /// Returns this node's applied state, which may be stale.
    ///
    /// # Errors
    /// Fails if Raft has stopped.
    pub async fn view(&self) -> Result<View, supervisor::Error> {
        Ok(self.raft.read(Freshness::Any).await?)
    }

    /// Returns a linearizable view on a voter with quorum, and the local view otherwise.
    ///
    /// # Errors
    /// Fails if Raft has stopped.
    pub async fn newest_view(&self) -> Result<View, supervisor::Error> {
        let local = self.view().await?;
        if member::member(&local, self.id()).is_none_or(|member| member.role != Role::Voter) {
            return Ok(local);
        }

        Ok(self.raft.read(Freshness::Linearizable).await.unwrap_or(local))
    }

    /// Returns the current term if this node is the leader and has applied everything that earlier leaders committed.
    pub fn leading(&self) -> Option<u64> {
        let leadership = *self.raft.leadership().borrow();
        let leads = leadership.leader == Some(self.id()) && leadership.own_first_entry_applied;
        leads.then_some(leadership.term)
    }

    /// Proposes a transaction and waits until it is applied locally.
    ///
    /// # Errors
    /// Returns [`WriteRejected`] if a precondition failed, or [`store::WriteError`] if there is no quorum.
    pub async fn write(&self, guards: Vec<Guard>, ops: Vec<Op>) -> Result<(), supervisor::Error> {
        self.propose(Command { request: request_id(), guards, ops }).await
    }

    /// Like [`Store::write`], for an existing command.
    ///
    /// # Errors
    /// See [`Store::write`].
    pub async fn propose(&self, command: Command) -> Result<(), supervisor::Error> {
        match self.raft.propose(command).await? {
            Outcome::Applied { .. } => Ok(()),
            Outcome::Refused(rejection) => Err(WriteRejected(rejection).into()),
        }
    }
}

/// Returns a new random request ID.
pub fn request_id() -> RequestId {
    RequestId(rand::random())
}
