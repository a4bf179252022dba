//! The chitchat heartbeats from which members of release 0.2.0 learn that this node is alive.
//!
//! Such a member contacts every node that appears dead to it. Chitchat therefore runs here only after a message has
//! arrived on [`Protocol::Gossip`](crate::Protocol::Gossip), and only toward the senders. This node uses nothing that
//! they report.

mod outbound;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use chitchat::{ChitchatId, ChitchatMessage};
use futures::future::BoxFuture;
use outbound::Outbound;
use rand::seq::IteratorRandom;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::gossip::transport::{Codec, Instance, MESSAGE_BYTES_MAX, QUEUE, address_of};
use crate::{Caller, Channel, Endpoint, Method, NodeId, PeerTable, Role, Serve};

/// The interval between rounds, and the exchanges in each, that release 0.2.0 expects.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const EXCHANGES_PER_ROUND: usize = 3;

/// A member that has sent nothing for this long has been upgraded or stopped.
const CALLER_TTL: Duration = Duration::from_secs(60);

/// Serves [`Protocol::Gossip`](crate::Protocol::Gossip).
#[derive(Debug)]
pub struct LegacyGossip(mpsc::Sender<(NodeId, Bytes)>);

impl LegacyGossip {
    /// Returns the handler, and the task that responds to its messages.
    pub fn new(cluster: &str, endpoint: Endpoint, peers: Arc<PeerTable>) -> (Self, BoxFuture<'static, ()>) {
        let (sender, messages) = mpsc::channel(QUEUE);
        // The suffix was once the cluster's incarnation.
        let responder = Responder { id: endpoint.id(), cluster: format!("{cluster}.0"), endpoint, peers, messages };
        (Self(sender), Box::pin(responder.run()))
    }
}

impl Serve for LegacyGossip {
    fn serve(self: Arc<Self>, caller: Caller, _: Method, mut channel: Channel) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let Caller::Member(member, _) = caller else { return };
            while let Ok(Some(message)) = channel.receive_within(MESSAGE_BYTES_MAX).await {
                // Chitchat tolerates lost messages.
                let _ = self.0.try_send((member, message));
            }
        })
    }
}

struct Responder {
    id: NodeId,
    cluster: String,
    endpoint: Endpoint,
    peers: Arc<PeerTable>,
    messages: mpsc::Receiver<(NodeId, Bytes)>,
}

impl Responder {
    async fn run(mut self) {
        // The first message only starts chitchat. Its sender repeats it within half a second.
        while let Some((caller, _)) = self.messages.recv().await {
            if let Err(error) = self.respond(caller).await {
                warn!(%error, "gossip with members of release 0.2.0 failed; restarting it");
                sleep(ROUND_INTERVAL).await;
            }
        }
    }

    /// Runs chitchat until no caller is left.
    async fn respond(&mut self, first_caller: NodeId) -> anyhow::Result<()> {
        // Peers accept any generation that they have not seen, so it needs no clock.
        let id = ChitchatId::new(self.id.to_string(), rand::random(), address_of(self.id));
        let (sender, inbox) = mpsc::channel(QUEUE);
        let mut instance = Instance::start(id, &self.cluster, ROUND_INTERVAL, inbox).await?;
        let mut codec = Codec::open().await?;
        let mut outbound = Outbound::new(Arc::new(self.endpoint.clone()));

        let mut callers = BTreeMap::from([(first_caller, Instant::now())]);
        let mut due = BTreeSet::new();
        let mut round = pin!(clock::tick(ROUND_INTERVAL));

        while !callers.is_empty() {
            tokio::select! {
                Some((member, message)) = self.messages.recv() => match codec.decode(&message).await {
                    Ok(envelope) => {
                        callers.insert(member, Instant::now());
                        let _ = sender.try_send((member, envelope));
                    }
                    Err(error) => {
                        debug!(%error, %member, "ignoring a gossip message");
                        codec = Codec::open().await?;
                    }
                },
                sent = instance.outbox.recv() => {
                    let (member, envelope) = sent.context("chitchat panicked")?;
                    // Chitchat's own rounds would also contact members of this release.
                    if !matches!(envelope.message, ChitchatMessage::Syn { .. }) || due.remove(&member) {
                        outbound.send(member, codec.encode(envelope).await?.into());
                    }
                }
                () = &mut round => {
                    round.set(clock::tick(ROUND_INTERVAL));
                    callers.retain(|_, called_at| called_at.elapsed() < CALLER_TTL);
                    due = self.choose_partners(&callers);
                    due.iter().try_for_each(|member| instance.handle.gossip(address_of(*member)))?;
                }
            }
        }
        Ok(())
    }

    /// Chooses among the callers that depend on chitchat alone. Pairs with a voter also exchange heartbeat datagrams.
    fn choose_partners(&self, callers: &BTreeMap<NodeId, Instant>) -> BTreeSet<NodeId> {
        let peers = self.peers.load();
        let is_non_voter = |id: NodeId| peers.get(id).is_some_and(|peer| peer.role != Role::Voter);
        if !is_non_voter(self.id) {
            return BTreeSet::new();
        }

        // A caller may have been upgraded since, and two new members would keep each other's chitchat running.
        let due = callers.keys().copied().filter(|id| is_non_voter(*id) && self.endpoint.liveness().is_legacy(*id));
        due.sample(&mut rand::rng(), EXCHANGES_PER_ROUND).into_iter().collect()
    }
}
