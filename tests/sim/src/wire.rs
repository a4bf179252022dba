//! The network between the hosts: the data in flight on each directed link, its latency, and what happens when a link
//! is cut or held.
//!
//! A stream opens without a round trip, as in QUIC on an established connection. The caller simulates the cost of a new
//! connection (`network.rs`). Data lost to a cut is retransmitted until it gets through, so it may arrive late.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use net_cluster::NodeId;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc;

use crate::bottleneck::Bottleneck;
use crate::stream::{Pipe, Reader, Writer};

/// Minimum latency.
const MIN_LATENCY: Duration = Duration::from_micros(200);

/// Latencies follow an exponential distribution whose mean is this fraction of the maximum.
const MEAN_LATENCY: f64 = 0.2;

/// Maximum delay from the end of a cut until retransmission, because transports back off.
const RETRY: Duration = Duration::from_millis(250);

/// Maximum unaccepted streams per host. Further ones are refused.
const BACKLOG: usize = 1024;

/// A unit of data on a link.
#[derive(Debug)]
pub(crate) enum Packet {
    /// Opens a stream, with the pipes that the other end reads and writes.
    Open(Arc<Pipe>, Arc<Pipe>),
    /// Data of a stream.
    Bytes(Arc<Pipe>, Bytes),
    /// The end of a stream.
    Finish(Arc<Pipe>),
    /// The stream is unknown to the receiver.
    Reset(Arc<Pipe>),
}

impl Packet {
    pub(crate) fn pipe(&self) -> &Pipe {
        match self {
            Self::Open(pipe, _) | Self::Bytes(pipe, _) | Self::Finish(pipe) | Self::Reset(pipe) => pipe,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Healthy,
    Cut,
    Held,
}

/// A directed link between two hosts.
#[derive(Debug)]
struct Link {
    condition: Condition,
    max_latency: Duration,
    /// Fixed delay added to every message.
    delay: Duration,
    bottleneck: Option<Bottleneck>,
    /// Ordered by arrival time, then by send order.
    in_flight: BTreeMap<(Duration, u64), Packet>,
    /// Data that is held, or lost and awaiting retransmission.
    waiting: VecDeque<Packet>,
}

#[derive(Debug)]
struct Inner {
    /// The end of the current step. Nothing arrives in the step in which it was sent.
    now: Duration,
    rng: StdRng,
    sent: u64,
    max_latency: Duration,
    links: BTreeMap<(u64, u64), Link>,
    listeners: BTreeMap<u64, mpsc::Sender<(Reader, Writer)>>,
    /// How often each host has started listening.
    start_counts: BTreeMap<u64, u64>,
    /// Nodes whose calls are rejected.
    refused: BTreeSet<NodeId>,
}

/// The network shared by all hosts of a run. Its randomness derives from the seed.
#[derive(Clone, Debug)]
pub(crate) struct Wire(Arc<Mutex<Inner>>);

impl Wire {
    /// Creates a healthy network with a maximum latency of `max_latency`.
    pub(crate) fn new(seed: u64, max_latency: Duration) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        Self(Arc::new(Mutex::new(Inner {
            now: Duration::ZERO,
            rng,
            sent: 0,
            max_latency,
            links: BTreeMap::new(),
            listeners: BTreeMap::new(),
            start_counts: BTreeMap::new(),
            refused: BTreeSet::new(),
        })))
    }

    /// Starts the step that ends at this time.
    pub(crate) fn tick(&self, now: Duration) {
        let inner = &mut *self.0.lock();
        inner.now = now;

        let mut sent = Vec::new();
        for (ends, link) in &mut inner.links {
            while let Some((at, packet)) = link.bottleneck.as_mut().and_then(|bottleneck| bottleneck.pop(now)) {
                sent.push((*ends, at + link.delay, packet));
            }
        }

        sent.into_iter().for_each(|((from, to), due, packet)| inner.schedule(from, to, due, packet));
    }

    /// Returns the simulation's time. A host's own clock resets when the host restarts.
    pub(crate) fn now(&self) -> Duration {
        self.0.lock().now
    }

    /// Gives a link a fixed delay and a bandwidth in bytes per second, for the rest of the run.
    pub(crate) fn shape(&self, from: u64, to: u64, delay: Duration, bandwidth: Option<u32>) {
        self.change(from, to, |link| {
            link.delay = delay;
            link.bottleneck = bandwidth.map(Bottleneck::new);
        });
    }

    /// Returns the streams that others open to this host. They are refused once the receiver is dropped.
    pub(crate) fn listen(&self, host: u64) -> mpsc::Receiver<(Reader, Writer)> {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        let mut inner = self.0.lock();
        inner.listeners.insert(host, sender);
        *inner.start_counts.entry(host).or_default() += 1;
        receiver
    }

    /// Returns the host's start count. A connection made before a restart is invalid.
    pub(crate) fn start_count(&self, host: u64) -> u64 {
        self.0.lock().start_counts.get(&host).copied().unwrap_or(0)
    }

    /// Rejects all calls of this node from now on, as `net` does for removed members.
    pub(crate) fn refuse(&self, id: NodeId) {
        self.0.lock().refused.insert(id);
    }

    /// Returns whether this node's calls are rejected.
    pub(crate) fn refuses(&self, id: NodeId) -> bool {
        self.0.lock().refused.contains(&id)
    }

    /// Opens a stream from one host to another.
    pub(crate) fn open(&self, from: u64, to: u64) -> (Reader, Writer) {
        let (there, back) = <(Arc<Pipe>, Arc<Pipe>)>::default();
        self.send(from, to, Packet::Open(there.clone(), back.clone()));
        self.stream_halves(from, to, back, there)
    }

    /// Returns the host `from`'s ends of a stream with `to`.
    fn stream_halves(&self, from: u64, to: u64, read: Arc<Pipe>, written: Arc<Pipe>) -> (Reader, Writer) {
        (Reader(read), Writer { pipe: written, wire: self.clone(), from, to, finished: false })
    }

    /// Returns whether data sent now will arrive.
    pub(crate) fn is_healthy(&self, from: u64, to: u64) -> bool {
        self.change(from, to, |link| link.condition == Condition::Healthy)
    }

    /// Sends data, subject to the link's condition.
    pub(crate) fn send(&self, from: u64, to: u64, packet: Packet) {
        self.0.lock().send(from, to, packet);
    }

    /// Returns what arrives at this host in the current step. It is delivered at the step's start.
    pub(crate) fn arrived(&self, host: u64) -> Vec<(u64, Packet)> {
        let mut inner = self.0.lock();
        let now = inner.now;
        let mut arrived = Vec::new();
        for ((from, _), link) in inner.links.iter_mut().filter(|((_, to), _)| *to == host) {
            while let Some(first) = link.in_flight.first_entry().filter(|first| first.key().0 <= now) {
                arrived.push((*from, first.remove()));
            }
        }

        arrived
    }

    /// Delivers data to its destination host.
    pub(crate) fn deliver(&self, host: u64, from: u64, packet: Packet) {
        match packet {
            Packet::Open(there, back) => {
                let listener = self.0.lock().listeners.get(&host).cloned();
                let ends = self.stream_halves(host, from, there.clone(), back.clone());
                if listener.is_none_or(|listener| listener.try_send(ends).is_err()) {
                    self.send(host, from, Packet::Reset(there));
                    self.send(host, from, Packet::Reset(back));
                }
            }
            Packet::Bytes(pipe, bytes) => {
                if !pipe.arrive(bytes) {
                    self.send(host, from, Packet::Reset(pipe));
                }
            }
            Packet::Finish(pipe) => pipe.finish(),
            Packet::Reset(pipe) => pipe.reset(),
        }
    }

    /// Cuts a link, including the data in flight.
    pub(crate) fn cut(&self, from: u64, to: u64) {
        self.change(from, to, |link| {
            link.condition = Condition::Cut;
            link.waiting.extend(std::mem::take(&mut link.in_flight).into_values());
        });
    }

    /// Repairs a link. Held data stays held.
    pub(crate) fn repair(&self, from: u64, to: u64) {
        let inner = &mut *self.0.lock();
        let link = inner.link(from, to);
        if std::mem::replace(&mut link.condition, Condition::Healthy) == Condition::Cut {
            let lost = std::mem::take(&mut link.waiting);
            let due = inner.now + RETRY.mul_f64(inner.rng.random());
            lost.into_iter().for_each(|packet| inner.schedule(from, to, due, packet));
        }
    }

    /// Holds all data on a link, including the data in flight.
    pub(crate) fn hold(&self, from: u64, to: u64) {
        self.change(from, to, |link| {
            link.condition = Condition::Held;
            link.waiting.extend(std::mem::take(&mut link.in_flight).into_values());
        });
    }

    /// Delivers all held data at once, and repairs the link.
    pub(crate) fn release(&self, from: u64, to: u64) {
        let held = self.change(from, to, |link| {
            link.condition = Condition::Healthy;
            std::mem::take(&mut link.waiting)
        });

        let inner = &mut *self.0.lock();
        for packet in held {
            inner.schedule(from, to, inner.now, packet);
        }
    }

    /// Sets a link's maximum latency.
    pub(crate) fn slow_down(&self, from: u64, to: u64, max_latency: Duration) {
        self.change(from, to, |link| link.max_latency = max_latency);
    }

    fn change<T>(&self, from: u64, to: u64, change: impl FnOnce(&mut Link) -> T) -> T {
        change(self.0.lock().link(from, to))
    }
}

impl Inner {
    fn link(&mut self, from: u64, to: u64) -> &mut Link {
        let new = || Link {
            condition: Condition::Healthy,
            max_latency: self.max_latency,
            delay: Duration::ZERO,
            bottleneck: None,
            in_flight: BTreeMap::new(),
            waiting: VecDeque::new(),
        };
        self.links.entry((from, to)).or_insert_with(new)
    }

    fn send(&mut self, from: u64, to: u64, packet: Packet) {
        let uniform: f64 = self.rng.random();
        let now = self.now;
        let link = self.link(from, to);
        match (link.condition, &mut link.bottleneck) {
            (Condition::Cut | Condition::Held, _) => link.waiting.push_back(packet),
            (Condition::Healthy, Some(bottleneck)) => bottleneck.push(packet),
            (Condition::Healthy, None) => {
                let fraction = (-(1.0 - uniform).ln() * MEAN_LATENCY).min(1.0);
                let due =
                    now + link.delay + MIN_LATENCY + link.max_latency.saturating_sub(MIN_LATENCY).mul_f64(fraction);
                self.schedule(from, to, due, packet);
            }
        }
    }

    fn schedule(&mut self, from: u64, to: u64, due: Duration, packet: Packet) {
        self.sent += 1;
        let order = (packet.pipe().in_order(due), self.sent);
        self.link(from, to).in_flight.insert(order, packet);
    }
}
