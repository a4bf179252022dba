//! Gossip from members: the served side of [`Protocol::Gossip`](crate::Protocol::Gossip).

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

/// Puts what members send into the inbox of the gossip that runs at the time.
#[derive(Debug, Default)]
pub(super) struct Inbound {
    inbox: ArcSwapOption<mpsc::Sender<(NodeId, Bytes)>>,
    pub(super) heard: Arc<Heard>,
}

/// A member that sent signs of life, and none for so long, lives no more: three of them.
const SILENT: Duration = PULSE_PERIOD.saturating_mul(3);

/// After so long without any it is left to gossip: it may have gone back to a release that sends none.
const FORGOTTEN: Duration = Duration::from_secs(20);

/// When members last sent something themselves, over connections of their own keys: what nobody else can forge.
#[derive(Debug, Default)]
pub struct Heard {
    all: Mutex<HashMap<NodeId, Instant>>,
    /// Signs of life alone.
    pulses: Mutex<HashMap<NodeId, Instant>>,
}

impl Heard {
    /// When this one did, if it was lately.
    pub fn last(&self, node: NodeId) -> Option<Instant> {
        self.all.lock().get(&node).copied()
    }

    /// Whether its signs of life come.
    pub(super) fn pulses(&self, node: NodeId) -> bool {
        self.pulses.lock().get(&node).is_some_and(|at| at.elapsed() < SILENT)
    }

    /// Whether its signs of life have ended.
    pub(super) fn has_fallen_silent(&self, node: NodeId) -> bool {
        self.pulses.lock().get(&node).is_some_and(|at| (SILENT..FORGOTTEN).contains(&at.elapsed()))
    }

    /// This one has just sent something over a connection of its own key.
    pub fn note(&self, node: NodeId) {
        note(&self.all, node);
    }
}

fn note(heard: &Mutex<HashMap<NodeId, Instant>>, node: NodeId) {
    let mut heard = heard.lock();
    // Only who is new makes it larger.
    if heard.insert(node, Instant::now()).is_none() {
        heard.retain(|_, at| at.elapsed() < FORGET_AFTER);
    }
}

impl Inbound {
    /// From now on into this inbox.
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
                // A full inbox loses messages, as gossip allows. A closed one ends the stream: its sender opens another,
                // which finds the gossip that runs by then.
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
