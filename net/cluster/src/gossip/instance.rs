//! A running chitchat server, with a transport that hands it one message at a time.
//!
//! Chitchat merges whatever it receives. Its owner can verify the result of each message before the next one, and so
//! before anything is forwarded.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use bytes::Bytes;
use chitchat::transport::{Socket, Transport};
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatMessage, DeletionStatus, FailureDetectorConfig, NodeState,
    Serializable, VersionedValue,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard, mpsc};

use super::entry::{Entry, NO_VERSION};
use super::message::Author;
use crate::NodeId;

/// The only key of each author.
const KEY: &str = "e";

/// The address that stands for the neighbor whose exchange is being processed. No author has this port.
const NEIGHBOR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 1);

/// Raft decides when a member is gone, so chitchat must never forget one.
const NEVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Chitchat's task has ended. Some inconsistent messages make it panic.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("chitchat stopped")]
pub(super) struct Stopped;

/// A chitchat server. It stops when dropped, and is unusable after a method was cancelled.
pub(super) struct Instance {
    handle: ChitchatHandle,
    input: mpsc::Sender<ChitchatMessage>,
    /// One item for each call of `begin` or `process`.
    output: mpsc::Receiver<Option<Bytes>>,
}

impl Instance {
    /// Starts a server that begins a round every `interval`, and notifies `rounds` for each exchange of a round.
    pub(super) async fn start(local: NodeId, interval: Duration, rounds: Arc<Notify>) -> Result<Self, Stopped> {
        let chitchat_id = Author::Member(local).chitchat_id();
        let config = ChitchatConfig {
            listen_addr: chitchat_id.gossip_advertise_addr,
            chitchat_id,
            // TLS has already shown that a neighbor belongs to this cluster.
            cluster_id: String::new(),
            gossip_interval: interval,
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig {
                sampling_window_size: 1,
                dead_node_grace_period: NEVER,
                ..FailureDetectorConfig::default()
            },
            marked_for_deletion_grace_period: NEVER,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };

        let (input, inbox) = mpsc::channel(1);
        let (outbox, output) = mpsc::channel(1);
        let socket = QueueSocket { inbox, outbox, rounds, owes_output: false };

        let transport = QueueTransport(Mutex::new(Some(socket)));
        let handle = chitchat::spawn_chitchat(config, Vec::new(), &transport).await.map_err(|_| Stopped)?;
        Ok(Self { handle, input, output })
    }

    /// Returns the first message of an exchange.
    pub(super) async fn begin(&mut self) -> Result<Bytes, Stopped> {
        self.handle.gossip(NEIGHBOR).map_err(|_| Stopped)?;
        self.output.recv().await.flatten().ok_or(Stopped)
    }

    /// Merges a message, and returns the reply if it has one.
    pub(super) async fn process(&mut self, message: ChitchatMessage) -> Result<Option<Bytes>, Stopped> {
        self.input.send(message).await.map_err(|_| Stopped)?;
        self.output.recv().await.ok_or(Stopped)
    }

    pub(super) async fn state(&self) -> OwnedMutexGuard<Chitchat> {
        self.handle.chitchat().lock_owned().await
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

/// Makes chitchat track an author, and sets its entry.
pub(super) fn set_entry(state: &mut Chitchat, author: Author, entry: Option<&Entry>) {
    let version = entry.map_or(NO_VERSION, |entry| entry.version);
    let value =
        entry.map(|entry| VersionedValue { value: entry.text.to_string(), version, status: DeletionStatus::Set });

    let values = value.into_iter().map(|value| (KEY.to_owned(), value));
    state.reset_node_state_if_update(&author.chitchat_id(), values, version, 0);
}

/// Returns an author's unverified entry, or `None` if [`set_entry`] could not have produced this state.
pub(super) fn entry_text(node: &NodeState) -> Option<&str> {
    let value = node.get_versioned(KEY)?;
    let is_regular = node.key_values_including_deleted().count() == 1
        && node.last_gc_version() == 0
        && value.version == node.max_version()
        && matches!(value.status, DeletionStatus::Set);

    is_regular.then_some(&value.value)
}

struct QueueTransport(Mutex<Option<QueueSocket>>);

#[async_trait]
impl Transport for QueueTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        Ok(Box::new(self.0.lock().take().context("the gossip transport is already open")?))
    }
}

struct QueueSocket {
    inbox: mpsc::Receiver<ChitchatMessage>,
    outbox: mpsc::Sender<Option<Bytes>>,
    rounds: Arc<Notify>,
    /// Whether chitchat has taken a message and has not replied to it.
    owes_output: bool,
}

#[async_trait]
impl Socket for QueueSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        if to != NEIGHBOR {
            // Chitchat chose a random member for a round. Dialing it would end in a connection for every pair, so the
            // link that has been idle longest takes the turn.
            self.rounds.notify_one();
            return Ok(());
        }

        self.owes_output = false;
        Ok(self.outbox.try_send(Some(message.serialize_to_vec().into()))?)
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        // Chitchat asks for the next message only after it has merged the previous one.
        if std::mem::take(&mut self.owes_output) {
            self.outbox.try_send(None)?;
        }

        // The queue closes only while the task is being aborted, and chitchat would log an error as fatal.
        let Some(message) = self.inbox.recv().await else { return std::future::pending().await };
        self.owes_output = true;
        Ok((NEIGHBOR, message))
    }
}
