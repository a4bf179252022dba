//! A stream that carries chitchat's messages between two neighbors.
//!
//! Each end begins an exchange when the link opens, and whenever its instance changes. The receiver of an entry thereby
//! forwards it, and also asks its sender for whatever did not fit into the message.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Mutex, Notify};
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};

use super::Gossip;
use super::message::MESSAGE_BYTES_MAX;
use super::server::Outcome;
use crate::rpc::{Bincode, CallError, Handlers, Many, Receiver, Sender};
use crate::{Dial, NodeId, declare_calls};

/// How long a neighbor may take to accept a link or to answer an exchange.
const PEER_TIMEOUT: Duration = Duration::from_secs(20);

/// The bounds of [`batch_pause`]. The lower one limits what a member that publishes constantly can cost the others.
const BATCH_PAUSE_MIN: Duration = Duration::from_millis(50);
const BATCH_PAUSE_MAX: Duration = Duration::from_secs(10);

/// A voter's work for one change grows with the number of its links times the size of a digest.
const BATCH_PAUSE_PER_PAIR: Duration = Duration::from_micros(30);

type Messages = Many<Bincode<Bytes, MESSAGE_BYTES_MAX>>;

declare_calls! {
    /// Chitchat messages in both directions, until either end closes the stream. The callee sends the first.
    pub(super) CHITCHAT = Rpc 0x076 for Members: Messages => Messages;
}

/// Why a link failed.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// There is no connection, or the stream broke.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The neighbor is stuck.
    #[error("no response within {PEER_TIMEOUT:?}")]
    Timeout(#[from] Elapsed),
    /// The neighbor has sent invalid gossip, or this node's instance is restarting.
    #[error("the message was not accepted")]
    Rejected,
}

/// An open gossip stream.
pub struct Link {
    ends: Ends,
    receiver: Receiver<Messages>,
    /// The message with which the callee accepted the link.
    greeting: Option<Bytes>,
}

/// What a link's two halves share.
struct Ends {
    gossip: Arc<Gossip>,
    neighbor: NodeId,
    sender: Mutex<Sender<Messages>>,
    answered: Notify,
}

impl Gossip {
    /// Accepts links from the other members.
    pub fn register(self: &Arc<Self>, handlers: &Handlers) {
        handlers.stream(CHITCHAT, self.clone(), |gossip, caller, sender, receiver| async move {
            Ok(Link::new(gossip, caller, sender, receiver).run().await?)
        });
    }
}

impl Link {
    /// Opens a link to a member.
    ///
    /// # Errors
    /// Fails if the member is unreachable, or does not know this node yet.
    pub async fn connect(gossip: Arc<Gossip>, dial: &dyn Dial, neighbor: NodeId) -> Result<Self, LinkError> {
        let connect = async {
            let (sender, mut receiver) = CHITCHAT.open(dial, neighbor).await?;
            let greeting = receiver.receive().await?.ok_or(CallError::Closed)?;
            Ok::<_, CallError>(Self { greeting: Some(greeting), ..Self::new(gossip, neighbor, sender, receiver) })
        };
        Ok(timeout(PEER_TIMEOUT, connect).await??)
    }

    pub(super) fn new(
        gossip: Arc<Gossip>,
        neighbor: NodeId,
        sender: Sender<Messages>,
        receiver: Receiver<Messages>,
    ) -> Self {
        let ends = Ends { gossip, neighbor, sender: sender.into(), answered: Notify::new() };
        Self { ends, receiver, greeting: None }
    }

    /// Gossips until the neighbor closes the link.
    ///
    /// # Errors
    /// See [`LinkError`].
    pub async fn run(self) -> Result<(), LinkError> {
        tokio::select! {
            outcome = self.ends.respond(self.greeting, self.receiver) => outcome,
            outcome = self.ends.push_changes() => outcome,
        }
    }
}

impl Ends {
    /// Processes the neighbor's messages, beginning with `greeting`, until it closes the link.
    async fn respond(&self, greeting: Option<Bytes>, mut receiver: Receiver<Messages>) -> Result<(), LinkError> {
        let mut informant = Informant { ends: self, is_listed: false };
        let mut next = match greeting {
            Some(greeting) => Some(greeting),
            None => receiver.receive().await?,
        };

        while let Some(message) = next {
            let outcome = self.step(Some(message)).await?;
            if outcome.is_answer {
                self.answered.notify_one();
            }
            if let Some(has_decisions) = outcome.has_decisions {
                informant.set_listed(has_decisions);
            }

            next = receiver.receive().await?;
        }
        Ok(())
    }

    /// Begins an exchange now, and again after each change or idle round. Returns only on failure.
    async fn push_changes(&self) -> Result<(), LinkError> {
        let server = &self.gossip.server;
        let mut changes = server.changes.subscribe();

        loop {
            // With one exchange at a time, a slow neighbor gets larger batches instead of a backlog.
            self.step(None).await?;
            timeout(PEER_TIMEOUT, self.answered.notified()).await?;
            sleep(batch_pause(self.gossip.peers.load().count())).await;

            // `self.gossip` owns the sender.
            tokio::select! {
                _ = changes.changed() => {}
                () = server.rounds.notified() => {}
            }
        }
    }

    /// Processes a message or begins an exchange, and sends the resulting message.
    async fn step(&self, incoming: Option<Bytes>) -> Result<Outcome, LinkError> {
        let step = async {
            let outcome = self.gossip.server.request(self.neighbor, incoming).await.ok_or(LinkError::Rejected)?;
            if let Some(message) = &outcome.message {
                self.sender.lock().await.send(message).await?;
            }
            Ok(outcome)
        };
        timeout(PEER_TIMEOUT, step).await?
    }
}

/// A link's entry in [`Gossip::informants`], the neighbors that claim to have decisions. It is removed on drop.
struct Informant<'a> {
    ends: &'a Ends,
    is_listed: bool,
}

impl Informant<'_> {
    fn set_listed(&mut self, is_listed: bool) {
        if std::mem::replace(&mut self.is_listed, is_listed) == is_listed {
            return;
        }

        let neighbor = self.ends.neighbor;
        self.ends.gossip.informants.send_modify(|informants| {
            if is_listed {
                informants.push(neighbor);
            } else if let Some(index) = informants.iter().position(|listed| *listed == neighbor) {
                informants.swap_remove(index);
            }
        });
    }
}

impl Drop for Informant<'_> {
    fn drop(&mut self) {
        self.set_listed(false);
    }
}

/// Returns the pause after an exchange, during which further changes are batched.
fn batch_pause(members: usize) -> Duration {
    // Workers then poll for the membership, so it does not wait for gossip.
    if members > membership_core::decisions::MEMBERS_MAX {
        return BATCH_PAUSE_MAX;
    }

    let pairs = u32::try_from(members * members).unwrap_or(u32::MAX);
    (BATCH_PAUSE_PER_PAIR * pairs).clamp(BATCH_PAUSE_MIN, BATCH_PAUSE_MAX)
}
