//! A QUIC connection that any thread can use without handing its packets to another.

use std::cell::RefCell;
use std::io;
use std::sync::{Arc, MutexGuard, OnceLock, Weak};
use std::time::Instant;

use bytes::Bytes;
use quinn_proto::{ConnectionError, ConnectionEvent, EndpointEvent, Event, VarInt};
use tokio::sync::{Notify, watch};
use tokio::time::timeout_at;

use super::batch::Batch;
use super::lock::{Lock, TicketLock};
use super::state::State;
use crate::overlay::peers::Slot;
use crate::overlay::port::{Port, UdpPath};

thread_local! {
    /// One buffer per thread stays in the CPU cache, and costs nothing per peer.
    static BATCH: RefCell<Batch> = RefCell::default();
}

#[derive(Clone, Debug)]
enum Phase {
    Handshake,
    Established,
    Closed(ConnectionError),
}

/// The outcome of some packets from an authorized peer.
#[derive(Debug)]
pub(in crate::overlay) struct Received {
    pub(in crate::overlay) slot: Arc<Slot>,
    pub(in crate::overlay) datagrams: Vec<Bytes>,
    /// Whether the packets held neither a datagram nor an acknowledgement, as when they cannot be decrypted.
    pub(in crate::overlay) is_unreadable: bool,
}

/// The connection as its owner, the endpoint and its task share it.
#[derive(Debug)]
pub(super) struct Shared {
    state: Lock<State>,
    /// Held from numbering datagrams until they are sent. Quinn drops a packet that 128 others have overtaken.
    /// The lock is fair, so that a light flow waits for at most one batch of each heavy one.
    send_order: TicketLock,
    port: Arc<Port>,
    /// Also signals the datagrams that arrive before `peer` is set.
    phase: watch::Sender<Phase>,
    peer: OnceLock<Weak<Slot>>,
    task: Notify,
}

impl Shared {
    pub(super) fn new(quic: quinn_proto::Connection, port: Arc<Port>) -> Arc<Self> {
        Arc::new(Self {
            state: Lock::new(State::new(quic)),
            send_order: TicketLock::default(),
            port,
            phase: watch::Sender::new(Phase::Handshake),
            peer: OnceLock::new(),
            task: Notify::new(),
        })
    }

    pub(super) fn is_handshaking(&self) -> bool {
        matches!(*self.phase.borrow(), Phase::Handshake)
    }

    /// Handles an event, and leaves any datagrams queued.
    pub(super) fn handle(&self, event: ConnectionEvent) {
        let mut state = self.state.lock();
        state.quic.handle_event(event);
        let _ = self.finish(state);
    }

    /// Decrypts packets and returns their datagrams. Returns `None` until the peer is authorized, and leaves the
    /// datagrams queued.
    pub(super) fn receive(&self, packets: Vec<ConnectionEvent>) -> Option<Received> {
        let mut datagrams = Vec::with_capacity(packets.len());
        let mut state = self.state.lock();
        let acknowledgements = state.quic.stats().frame_rx.acks;
        for packet in packets {
            state.quic.handle_event(packet);
        }

        let slot = self.peer.get().and_then(Weak::upgrade);
        if slot.is_some() {
            datagrams.extend(std::iter::from_fn(|| state.quic.datagrams().recv()));
        }
        let is_unreadable =
            datagrams.is_empty() && !state.quic.is_closed() && state.quic.stats().frame_rx.acks == acknowledgements;

        let _ = self.finish(state);
        Some(Received { slot: slot?, datagrams, is_unreadable })
    }

    pub(super) fn close(&self, code: VarInt, reason: &str) {
        let mut state = self.state.lock();
        if state.quic.is_closed() {
            return;
        }

        state.quic.close(Instant::now(), code, Bytes::copy_from_slice(reason.as_bytes()));
        self.set_phase(Phase::Closed(ConnectionError::LocallyClosed));
        let _ = self.finish(state);
    }

    /// Follows every change of the state: publishes its events, unlocks it and sends its packets. Callers may ignore an
    /// error, which QUIC treats as loss.
    fn finish(&self, mut state: MutexGuard<'_, State>) -> io::Result<()> {
        BATCH.with_borrow_mut(|batch| state.flush(batch));
        while let Some(event) = state.quic.poll() {
            match event {
                Event::Connected => self.set_phase(Phase::Established),
                Event::ConnectionLost { reason } => self.set_phase(Phase::Closed(reason)),
                Event::DatagramReceived if self.peer.get().is_none() => self.phase.send_modify(|_| {}),
                _ => {}
            }
        }

        let needs_task = state.needs_task();
        drop(state);

        let sent = BATCH.with_borrow_mut(|batch| batch.send(&self.port));
        if needs_task {
            self.task.notify_one();
        }
        sent
    }

    /// The first reason for closing is final.
    fn set_phase(&self, next: Phase) {
        self.phase.send_modify(|phase| {
            if !matches!(phase, Phase::Closed(_)) {
                *phase = next;
            }
        });
    }

    /// Runs the connection's timers until it has events for the endpoint.
    pub(super) async fn run_timers(&self) -> Vec<EndpointEvent> {
        loop {
            let wakes_at = self.handle_timeouts();
            let events = std::mem::take(&mut self.state.lock().for_endpoint);
            if !events.is_empty() {
                return events;
            }

            match wakes_at {
                Some(wakes_at) => drop(timeout_at(wakes_at.into(), self.task.notified()).await),
                None => self.task.notified().await,
            }
        }
    }

    /// Fires the timers that are due. Returns when the next one expires, if any.
    fn handle_timeouts(&self) -> Option<Instant> {
        let mut state = self.state.lock();
        state.quic.handle_timeout(Instant::now());

        let wakes_at = state.quic.poll_timeout();
        state.wakes_at = wakes_at;
        let _ = self.finish(state);
        wakes_at
    }
}

/// A connection that carries only datagrams. Dropping it closes it.
#[derive(Debug)]
pub(in crate::overlay) struct Connection(pub(super) Arc<Shared>);

impl Connection {
    /// Waits for the end of the handshake.
    pub(in crate::overlay) async fn established(self) -> Result<Self, ConnectionError> {
        let outcome = self.wait_for(|phase| match phase {
            Phase::Handshake => None,
            Phase::Established => Some(Ok(())),
            Phase::Closed(reason) => Some(Err(reason)),
        });
        outcome.await?;
        Ok(self)
    }

    /// Receives a datagram. Use this only before [`Connection::authorize`].
    pub(in crate::overlay) async fn read_datagram(&self) -> Result<Bytes, ConnectionError> {
        self.wait_for(|phase| match phase {
            Phase::Closed(reason) => Some(Err(reason)),
            _ => self.0.state.lock().quic.datagrams().recv().map(Ok),
        })
        .await
    }

    /// Waits for the connection to close, and returns the reason.
    pub(in crate::overlay) async fn closed(&self) -> ConnectionError {
        self.wait_for(|phase| match phase {
            Phase::Closed(reason) => Some(reason),
            _ => None,
        })
        .await
    }

    /// Runs `check` now and after each notification of the phase, until it returns a value.
    async fn wait_for<T>(&self, check: impl Fn(Phase) -> Option<T>) -> T {
        let mut phases = self.0.phase.subscribe();
        loop {
            let phase = phases.borrow_and_update().clone();
            if let Some(outcome) = check(phase) {
                return outcome;
            }

            // The connection owns the sender, so this cannot fail.
            let _ = phases.changed().await;
        }
    }

    /// Lets the receive thread deliver datagrams as from this peer. Returns those that have arrived so far.
    pub(in crate::overlay) fn authorize(&self, slot: &Arc<Slot>) -> Option<Received> {
        self.0.peer.get_or_init(|| Arc::downgrade(slot));
        self.0.receive(Vec::new())
    }

    /// Sends datagrams on a path that carries datagrams of `limit` bytes. Returns how many were accepted.
    pub(in crate::overlay) fn send(&self, datagrams: &[Bytes], limit: usize) -> io::Result<usize> {
        let _turn = self.0.send_order.lock();
        let mut state = self.0.state.lock();
        let accepted = BATCH.with_borrow_mut(|batch| state.encrypt(datagrams, limit, batch));
        self.0.finish(state).map(|()| accepted)
    }

    /// Returns the largest datagram according to quinn's own path MTU discovery, or 0 if the peer accepts none.
    pub(in crate::overlay) fn max_datagram_size(&self) -> usize {
        self.0.state.lock().max_datagram_size()
    }

    /// Reads from quinn's state.
    pub(in crate::overlay) fn inspect<T>(&self, read: impl FnOnce(&quinn_proto::Connection) -> T) -> T {
        read(&self.0.state.lock().quic)
    }

    pub(in crate::overlay) fn path(&self) -> UdpPath {
        self.0.state.lock().path
    }

    /// Switches to the path of an authenticated datagram that arrived beside the connection. QUIC would also migrate,
    /// but it sends nothing on an idle tunnel.
    pub(in crate::overlay) fn migrate(&self, path: UdpPath) {
        let mut state = self.0.state.lock();

        // Only a client may change its address (RFC 9000 §9).
        if state.quic.side().is_server() {
            state.path = path;
        }
    }

    pub(in crate::overlay) fn is_open(&self) -> bool {
        !matches!(*self.0.phase.borrow(), Phase::Closed(_))
    }

    pub(in crate::overlay) fn close(&self, code: VarInt, reason: &str) {
        self.0.close(code, reason);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close(VarInt::from_u32(0), "");
    }
}
