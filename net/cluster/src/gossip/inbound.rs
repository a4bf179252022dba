//! Receives gossip from members: the server side of [`Protocol::Gossip`](crate::Protocol::Gossip).

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::sync::mpsc::{self, error::TrySendError};

use super::{FORGET_AFTER, PULSE_PERIOD, transport::MESSAGE_LIMIT};
use crate::{Caller, Channel, Method, NodeId, Serve};

/// Forwards members' messages to the inbox of the current gossip instance.
#[derive(Debug, Default)]
pub(super) struct Inbound {
    inbox: ArcSwapOption<mpsc::Sender<(NodeId, Bytes)>>,
    pub(super) heard: Arc<Heard>,
}

/// A member that was sending heartbeats is dead after it misses three.
const SILENT: Duration = PULSE_PERIOD.saturating_mul(3);

/// After this long without heartbeats, gossip decides again. The member may have been downgraded to a version that
/// sends none.
const FORGOTTEN: Duration = Duration::from_secs(20);

/// Records when each member last sent something over its own authenticated connection. Other members cannot forge this.
#[derive(Debug, Default)]
pub struct Heard {
    all: Mutex<HashMap<NodeId, Instant>>,
    /// Heartbeat datagrams only.
    pulses: Mutex<HashMap<NodeId, Instant>>,
}

impl Heard {
    /// Returns the time of the last contact from `node`, if it was recent.
    pub fn last(&self, node: NodeId) -> Option<Instant> {
        self.all.lock().get(&node).copied()
    }

    /// Returns whether heartbeats from `node` are arriving.
    pub(super) fn pulses(&self, node: NodeId) -> bool {
        self.pulses.lock().get(&node).is_some_and(|at| at.elapsed() < SILENT)
    }

    /// Returns whether heartbeats from `node` stopped recently.
    pub(super) fn has_fallen_silent(&self, node: NodeId) -> bool {
        self.pulses.lock().get(&node).is_some_and(|at| (SILENT..FORGOTTEN).contains(&at.elapsed()))
    }

    /// Records that `node` just sent something over its own authenticated connection.
    pub fn note(&self, node: NodeId) {
        note(&self.all, node);
    }
}

fn note(heard: &Mutex<HashMap<NodeId, Instant>>, node: NodeId) {
    let mut heard = heard.lock();
    // The map grows only on a new entry, so prune it then.
    if heard.insert(node, Instant::now()).is_none() {
        heard.retain(|_, at| at.elapsed() < FORGET_AFTER);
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
                self.heard.note(node);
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

    fn pulse(&self, from: NodeId, _: u64) {
        self.heard.note(from);
        note(&self.heard.pulses, from);
    }
}
