//! Sends a leader's heartbeat datagrams.
//!
//! It uses a dedicated thread, so that a leader whose runtime is briefly busy is not replaced, and an idle leader does
//! not wake its runtime for each heartbeat.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use net_cluster::{NodeId, Protocol};
use tokio::sync::watch;

use crate::node::Inner;

/// The term and recipients of the heartbeats.
#[derive(Debug)]
pub(crate) struct Beat {
    pub(crate) term: u64,
    pub(crate) to: Vec<NodeId>,
}

/// Sends heartbeat datagrams until it is dropped.
#[derive(Debug)]
pub(crate) struct HeartbeatSender {
    _alive: watch::Sender<Beat>,
}

impl HeartbeatSender {
    /// Starts the sender. It runs as a task in simulations, or if no thread can be spawned.
    pub(crate) fn start(inner: &Arc<Inner>, beat: Beat) -> Self {
        let ((alive, beat), inner_weak) = (watch::channel(beat), Arc::downgrade(inner));
        // Returns the delay until the next heartbeat.
        let send = move || {
            let inner = inner_weak.upgrade().filter(|_| beat.has_changed().is_ok())?;
            beat.borrow().send(&inner);
            Some(period(&inner))
        };
        let in_thread = send.clone();
        let run = move || {
            while let Some(period) = in_thread() {
                thread::sleep(clock::until_tick(period));
            }
        };
        if !inner.blocks || thread::Builder::new().name("pacemaker".into()).spawn(run).is_err() {
            tokio::spawn(async move {
                while let Some(period) = send() {
                    clock::tick(period).await;
                }
            });
        }
        Self { _alive: alive }
    }
}

fn period(inner: &Inner) -> Duration {
    let config = &inner.config;
    if inner.activity.is_within(config.lease()) { config.heartbeat } else { config.idle_heartbeat() }
}

impl Beat {
    /// A hung leader stops receiving confirmations that its datagrams arrive, and so stops sending them.
    fn send(&self, inner: &Inner) {
        if inner.heartbeats.confirmed_until(&self.to).is_some() && !inner.heartbeats.has_resigned(self.term) {
            self.to.iter().for_each(|id| _ = inner.dial.send_heartbeat(*id, Protocol::Raft, self.term));
        }
    }
}
