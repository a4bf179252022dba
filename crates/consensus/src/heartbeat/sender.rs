//! Sends a leader's heartbeat datagrams.
//!
//! It uses a dedicated thread, so that a leader whose runtime is briefly busy is not replaced, and an idle leader does
//! not wake its runtime for each heartbeat.

use std::sync::{Arc, Weak};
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
        let (alive, beat) = watch::channel(beat);
        let worker = Worker { inner: Arc::downgrade(inner), beat };

        let has_thread = inner.blocks && worker.clone().spawn_thread().is_ok();
        if !has_thread {
            worker.spawn_task();
        }

        Self { _alive: alive }
    }
}

/// The thread or task behind a [`HeartbeatSender`].
#[derive(Clone)]
struct Worker {
    inner: Weak<Inner>,
    beat: watch::Receiver<Beat>,
}

impl Worker {
    fn spawn_thread(self) -> std::io::Result<thread::JoinHandle<()>> {
        thread::Builder::new().name("pacemaker".into()).spawn(move || {
            while let Some(period) = self.send() {
                thread::sleep(clock::until_tick(period));
            }
        })
    }

    fn spawn_task(self) {
        tokio::spawn(async move {
            while let Some(period) = self.send() {
                clock::tick(period).await;
            }
        });
    }

    /// Sends one heartbeat to each recipient. Returns the delay until the next, or `None` if the worker should stop.
    fn send(&self) -> Option<Duration> {
        let inner = self.inner.upgrade()?;
        let is_sender_dropped = self.beat.has_changed().is_err();
        if is_sender_dropped {
            return None;
        }

        self.beat.borrow().send(&inner);
        Some(period(&inner))
    }
}

fn period(inner: &Inner) -> Duration {
    let config = &inner.config;
    if inner.activity.is_within(config.lease()) { config.heartbeat } else { config.idle_heartbeat() }
}

impl Beat {
    /// A hung leader stops receiving confirmations that its datagrams arrive, and so stops sending them.
    fn send(&self, inner: &Inner) {
        if inner.heartbeats.confirmed_until(&self.to).is_none() || inner.heartbeats.has_resigned(self.term) {
            return;
        }

        for follower in &self.to {
            inner.dial.send_heartbeat(*follower, Protocol::Raft, self.term);
        }
    }
}
