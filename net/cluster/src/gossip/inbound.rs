//! Receives gossip from members: the server side of [`Protocol::Gossip`](crate::Protocol::Gossip).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{self};

use super::transport::MESSAGE_LIMIT;
use super::{FORGET_AFTER, HEARTBEAT_INTERVAL};
use crate::{Caller, Channel, Method, NodeId, Serve};

/// Forwards members' messages to the inbox of the current gossip instance.
#[derive(Debug, Default)]
pub(super) struct Inbound {
    inbox: ArcSwapOption<mpsc::Sender<(NodeId, Bytes)>>,
    pub(super) contacts: Arc<LastContact>,
}

/// A member that was sending heartbeats is dead after it misses three.
const HEARTBEAT_TIMEOUT: Duration = HEARTBEAT_INTERVAL.saturating_mul(3);

/// After this long without heartbeats, gossip decides again. The member may have been downgraded to a version that
/// sends none.
const HEARTBEAT_EXPIRY: Duration = Duration::from_secs(20);

/// Records when each member last sent something over its own authenticated connection. Other members cannot forge this.
#[derive(Debug, Default)]
pub struct LastContact {
    all: Mutex<HashMap<NodeId, Instant>>,
    /// Heartbeat datagrams only.
    heartbeats: Mutex<HashMap<NodeId, Instant>>,
}

impl LastContact {
    /// Returns the time of the last contact from `node`, if it was recent.
    pub fn last(&self, node: NodeId) -> Option<Instant> {
        self.all.lock().get(&node).copied()
    }

    /// Returns whether heartbeats from `node` are arriving.
    pub(super) fn heartbeats(&self, node: NodeId) -> bool {
        self.heartbeats.lock().get(&node).is_some_and(|at| at.elapsed() < HEARTBEAT_TIMEOUT)
    }

    /// Returns whether heartbeats from `node` stopped recently.
    pub(super) fn heartbeats_stopped(&self, node: NodeId) -> bool {
        self.heartbeats
            .lock()
            .get(&node)
            .is_some_and(|at| (HEARTBEAT_TIMEOUT..HEARTBEAT_EXPIRY).contains(&at.elapsed()))
    }

    /// Records that `node` just sent something over its own authenticated connection.
    pub fn record(&self, node: NodeId) {
        record(&self.all, node);
    }
}

fn record(contacts: &Mutex<HashMap<NodeId, Instant>>, node: NodeId) {
    let mut contacts = contacts.lock();
    // The map grows only on a new entry, so prune it then.
    if contacts.insert(node, Instant::now()).is_none() {
        contacts.retain(|_, at| at.elapsed() < FORGET_AFTER);
    }
}

impl Inbound {
    /// Directs further messages to `inbox`.
    pub(super) fn connect(&self, inbox: mpsc::Sender<(NodeId, Bytes)>) {
        self.inbox.store(Some(Arc::new(inbox)));
    }
}

impl Serve for Inbound {
    fn serve(self: Arc<Self>, caller: Caller, _: Method, mut channel: Channel) -> BoxFuture<'static, ()> {
        async move {
            let Caller::Member(node, _) = caller else { return };
            while let Ok(Some(message)) = channel.receive_within(MESSAGE_LIMIT).await {
                self.contacts.record(node);
                let Some(inbox) = self.inbox.load_full() else { return };
                // Drop the message if the inbox is full, which gossip tolerates. If the inbox is closed, end the
                // stream. The sender then opens a new one, which reaches the next gossip instance.
                if let Err(TrySendError::Closed(_)) = inbox.try_send((node, message)) {
                    return;
                }
            }
        }
        .boxed()
    }

    fn on_heartbeat(&self, from: NodeId, _: u64) {
        self.contacts.record(from);
        record(&self.contacts.heartbeats, from);
    }
}
