//! Sends a leader's signs of life, for as long as it is told to. Main type: [`Pacemaker`].
//!
//! It has a thread that does nothing else: a leader whose runtime is busy for a moment is not replaced, and one at rest does not wake its runtime
//! for each.

use std::{sync::Arc, thread, time::Duration};

use net_cluster::{NodeId, Protocol};
use tokio::sync::watch;

use crate::node::Inner;

/// What is to be sent.
#[derive(Debug)]
pub(crate) struct Beat {
    pub(crate) term: u64,
    pub(crate) to: Vec<NodeId>,
}

/// Ends when it is dropped.
#[derive(Debug)]
pub(crate) struct Pacemaker {
    _told: watch::Sender<Beat>,
}

impl Pacemaker {
    /// In a simulation, and where no thread is to be had, it is a task.
    pub(crate) fn start(inner: &Arc<Inner>, beat: Beat) -> Self {
        let ((told, beat), inner_weak) = (watch::channel(beat), Arc::downgrade(inner));
        // Tells when the next is due.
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
        Self { _told: told }
    }
}

fn period(inner: &Inner) -> Duration {
    let config = &inner.config;
    if inner.need.is_within(config.lease()) { config.heartbeat } else { config.heartbeat_at_rest() }
}

impl Beat {
    /// A leader that hangs hears no more that they arrive, and falls silent.
    fn send(&self, inner: &Inner) {
        if inner.pulses.arrive_until(&self.to).is_some() && !inner.pulses.has_resigned(self.term) {
            self.to.iter().for_each(|id| _ = inner.dial.pulse(*id, Protocol::Raft, self.term));
        }
    }
}
