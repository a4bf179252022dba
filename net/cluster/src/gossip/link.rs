//! Keeps two members' records equal for as long as a stream between them stays open.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use imbl::ordmap::DiffItem;
use parking_lot::Mutex;
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::reconcile::{self, Entry};
use super::wire::{FRAME_BYTES_MAX, Frame, SCOPE_MAX, Summary};
use super::{Gossip, InvalidRecord, Records};
use crate::rpc::calls;
use crate::rpc::channel::{Receiver, Sender};
use crate::rpc::codec::{self, Malformed};
use crate::{Channel, ChannelError, Dial, DialError, NodeId, Peers, Protocol};

/// How long the peer may take to send its first frame, or to make room for one of ours.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after an offer, during which further changes are batched. It grows to a second at 1,000 members, and limits
/// what a member that publishes constantly can cost the others.
const BATCH_PAUSE: Duration = Duration::from_millis(100);
const BATCH_PAUSE_PER_MEMBER: Duration = Duration::from_millis(1);

/// Why a link failed.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// There is no connection.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The stream broke.
    #[error(transparent)]
    Channel(#[from] ChannelError),
    /// The peer is stuck.
    #[error("no response within {PEER_TIMEOUT:?}")]
    Timeout(#[from] Elapsed),
    /// A frame is malformed, out of order or missing, as from a release that does not know the call.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The peer forwarded a record that it cannot have verified.
    #[error(transparent)]
    Record(#[from] InvalidRecord),
    /// Chitchat rejected a message, or its loopback sockets failed.
    #[error("cannot process a message: {0}")]
    Chitchat(Box<dyn std::error::Error + Send + Sync>),
}

/// An open gossip stream. After the first frames, both ends behave alike.
pub struct Link {
    receiver: Receiver,
    state: LinkState,
    /// The members at the time when the summary was made or compared.
    members: Arc<Peers>,
    /// The members whose records differed at that time.
    differences: Vec<NodeId>,
}

/// What a link's sending and receiving halves share.
struct LinkState {
    gossip: Arc<Gossip>,
    peer: NodeId,
    sender: tokio::sync::Mutex<Sender>,
    /// The records that the peer has sent or was offered.
    offered: Mutex<Records>,
}

impl Link {
    /// Opens a link to a member.
    ///
    /// # Errors
    /// Fails if the member is unreachable or runs release 0.2.0.
    pub async fn connect(gossip: Arc<Gossip>, dial: &dyn Dial, peer: NodeId) -> Result<Self, LinkError> {
        let channel = dial.open(peer, Protocol::Rpc, calls::GOSSIP).await?;
        Self::greet(gossip, peer, channel).await
    }

    pub(super) async fn greet(gossip: Arc<Gossip>, peer: NodeId, channel: Channel) -> Result<Self, LinkError> {
        let mut link = Self::new(gossip, peer, channel);
        let summary = Summary::of(link.state.offered.get_mut());
        link.state.send(&Frame::Hello(summary)).await?;

        match link.first_frame().await? {
            Frame::Welcome => Ok(link),
            _ => Err(Malformed.into()),
        }
    }

    /// Handles a member's [`calls::GOSSIP`] until either end closes it.
    ///
    /// # Errors
    /// See [`LinkError`].
    pub async fn serve(gossip: Arc<Gossip>, peer: NodeId, channel: Channel) -> Result<(), LinkError> {
        let mut link = Self::new(gossip, peer, channel);
        let Frame::Hello(summary) = link.first_frame().await? else { return Err(Malformed.into()) };

        link.differences = summary.differences(link.state.offered.get_mut(), link.members.ids());
        link.state.send(&Frame::Welcome).await?;
        link.run().await
    }

    /// Returns the member at the other end.
    pub fn peer(&self) -> NodeId {
        self.state.peer
    }

    /// Reconciles until the peer closes the link.
    ///
    /// # Errors
    /// See [`LinkError`].
    pub fn run(self) -> BoxFuture<'static, Result<(), LinkError>> {
        let Self { receiver, state, members, differences } = self;
        Box::pin(async move {
            let outcome = tokio::select! {
                outcome = state.respond(receiver) => outcome,
                outcome = state.offer_changes(members, differences) => outcome,
            };

            // The other errors only mean that the peer is unreachable.
            if let Err(error @ (LinkError::Record(_) | LinkError::Chitchat(_) | LinkError::Malformed(_))) = &outcome {
                warn!(%error, member = %state.peer, "closed a gossip link");
            }
            outcome
        })
    }

    fn new(gossip: Arc<Gossip>, peer: NodeId, channel: Channel) -> Self {
        let (receiver, sender) = channel.split();
        let members = gossip.peers.load();
        let offered = Mutex::new(gossip.records.borrow().clone());

        let state = LinkState { gossip, peer, sender: sender.into(), offered };
        Self { receiver, state, members, differences: Vec::new() }
    }

    async fn first_frame(&mut self) -> Result<Frame, LinkError> {
        let frame = timeout(PEER_TIMEOUT, self.receiver.receive_within(FRAME_BYTES_MAX)).await??;
        Ok(Frame::decode(&frame.ok_or(Malformed)?)?)
    }
}

impl LinkState {
    async fn respond(&self, mut receiver: Receiver) -> Result<(), LinkError> {
        while let Some(frame) = receiver.receive_within(FRAME_BYTES_MAX).await? {
            let Frame::Chitchat { scope, message } = Frame::decode(&frame)? else { return Err(Malformed.into()) };
            // Boxed, so that an idle link does not hold the memory of a step.
            self.step(&scope, Some(&message)).boxed().await?;
        }
        Ok(())
    }

    /// Begins an exchange about the members in `pending`, and then about each record that changes.
    async fn offer_changes(&self, mut members: Arc<Peers>, mut pending: Vec<NodeId>) -> Result<(), LinkError> {
        let mut record_changes = self.gossip.records();
        let mut member_changes = self.gossip.peers.changes();

        loop {
            // A record that arrived before its member was known has been ignored, so request it now.
            let former_members = std::mem::replace(&mut members, self.gossip.peers.load());
            pending.extend(members.added_since(&former_members));
            pending.extend(self.take_changes());
            pending.sort_unstable();
            pending.dedup();

            if !pending.is_empty() {
                for scope in std::mem::take(&mut pending).chunks(SCOPE_MAX) {
                    self.step(scope, None).boxed().await?;
                }
                sleep(BATCH_PAUSE + BATCH_PAUSE_PER_MEMBER * members.count() as u32).await;
            }

            // `self.gossip` owns both senders.
            tokio::select! {
                _ = record_changes.changed() => {}
                _ = member_changes.changed() => {}
            }
        }
    }

    /// Returns the members whose records the peer has not been offered, and marks those as offered.
    fn take_changes(&self) -> Vec<NodeId> {
        let current = self.gossip.records.borrow().clone();
        let offered = std::mem::replace(&mut *self.offered.lock(), current.clone());

        let changed = offered.diff(&current).filter_map(|change| match change {
            DiffItem::Add(id, _) | DiffItem::Update { new: (id, _), .. } => Some(*id),
            DiffItem::Remove(..) => None,
        });
        changed.collect()
    }

    async fn step(&self, scope: &[NodeId], incoming: Option<&[u8]>) -> Result<(), LinkError> {
        let permit = self.gossip.processing.acquire().await;
        let entries = self.entries(scope);
        let outcome = reconcile::step(&entries, incoming).await.map_err(|error| LinkError::Chitchat(error.into()))?;

        for text in &outcome.received {
            let record = match self.gossip.verify(text) {
                // The peer may have learned of a join before this node, or of a removal after it.
                Err(InvalidRecord::NotMember(_)) => continue,
                verified => verified?,
            };
            self.gossip.merge(&record);
            self.offered.lock().insert(record.member(), record);
        }

        // A peer that does not read must not hold up the other links.
        drop(permit);
        match outcome.message {
            Some(message) => self.send(&Frame::Chitchat { scope: scope.to_vec(), message }).await,
            None => Ok(()),
        }
    }

    fn entries(&self, scope: &[NodeId]) -> Vec<Entry> {
        let records = self.gossip.records.borrow();
        let distinct: BTreeSet<NodeId> = scope.iter().copied().collect();
        distinct.into_iter().map(|member| Entry::of(member, &records)).collect()
    }

    async fn send(&self, frame: &Frame) -> Result<(), LinkError> {
        let mut sender = self.sender.lock().await;
        Ok(timeout(PEER_TIMEOUT, sender.send(&codec::encode(frame))).await??)
    }
}
