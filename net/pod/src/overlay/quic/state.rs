//! Turns datagrams into the packets of one QUIC connection. Does no I/O.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quinn_proto::EndpointEvent;

use super::PACKET_OVERHEAD;
use super::batch::Batch;
use crate::overlay::port::UdpPath;
use crate::overlay::transport::ACKNOWLEDGE_AFTER;

/// How often a datagram is encrypted at most. The first attempt uses up the frames that made its packet too large.
const ATTEMPTS: usize = 2;

/// Quinn's timer granularity, which it adds to its delays.
const GRANULARITY: Duration = Duration::from_millis(1);

/// Space for a typical acknowledgement frame, in bytes.
const ACK_SIZE: usize = 32;

/// The part of a connection that its lock protects.
#[derive(Debug)]
pub(super) struct State {
    pub(super) quic: quinn_proto::Connection,
    /// The path to the peer. It can be ahead of QUIC's, because heartbeats move it too.
    pub(super) path: UdpPath,
    /// The peer's address according to QUIC.
    remote: SocketAddr,
    acks_sent: u64,
    datagrams_received: u64,
    /// From this time on, quinn is expected to add an acknowledgement to the next packet.
    adds_ack_at: Option<Instant>,
    /// When the connection's task will wake up by itself.
    pub(super) wakes_at: Option<Instant>,
    /// Events that the task has yet to pass to the endpoint.
    pub(super) for_endpoint: Vec<EndpointEvent>,
}

impl State {
    pub(super) fn new(quic: quinn_proto::Connection) -> Self {
        let remote = quic.remote_address();
        let path = UdpPath { to: remote, from: quic.local_ip() };
        Self {
            quic,
            path,
            remote,
            acks_sent: 0,
            datagrams_received: 0,
            adds_ack_at: None,
            wakes_at: None,
            for_endpoint: Vec::new(),
        }
    }

    /// Returns the largest datagram that quinn accepts, or 0 if the peer accepts none.
    pub(super) fn max_datagram_size(&mut self) -> usize {
        self.quic.datagrams().max_size().unwrap_or(0)
    }

    /// Encrypts each datagram as a packet of its own, for a path that carries datagrams of `limit` bytes. Returns how
    /// many quinn accepted.
    pub(super) fn encrypt(&mut self, datagrams: &[Bytes], limit: usize, batch: &mut Batch) -> usize {
        if self.quic.is_closed() {
            return 0;
        }

        // Quinn mistakes bursts of loss for a smaller MTU. The caller has probed the path, and knows better.
        let now = Instant::now();
        if self.max_datagram_size() < limit {
            self.quic.path_changed(now);
        }

        // Let an empty datagram carry an acknowledgement that the first packet has no space for.
        let is_full = datagrams.first().is_some_and(|first| first.len() + ACK_SIZE > limit);
        let is_ack_due = self.adds_ack_at.is_some_and(|at| at <= now);
        let carrier = if is_full && is_ack_due { self.build_carrier(now, batch) } else { None };

        let mut accepted = 0;
        for datagram in datagrams {
            let max_packet_size = limit.max(datagram.len()) + PACKET_OVERHEAD;
            accepted += usize::from(self.encrypt_one(now, datagram, max_packet_size, batch));
        }

        // Only the last packet of a system call may be short.
        if let Some((path, packet)) = carrier {
            batch.next.clone_from(&packet);
            batch.push(path);
        }
        accepted
    }

    /// Builds a packet with an empty datagram, to carry the acknowledgement that is due. Returns it with its path, or
    /// `None` if quinn cannot send it now.
    fn build_carrier(&mut self, now: Instant, batch: &mut Batch) -> Option<(UdpPath, Vec<u8>)> {
        self.adds_ack_at = None;

        let space = self.quic.datagrams().send_buffer_space();
        self.quic.datagrams().send(Bytes::new(), false).ok()?;
        let path = self.build_until_dequeued(now, space, batch)?;
        Some((path, batch.next.clone()))
    }

    /// Encrypts a datagram into a packet of at most `max_packet_size` bytes. Returns whether the packet is in the batch
    /// or the datagram waits in quinn's send buffer.
    fn encrypt_one(&mut self, now: Instant, datagram: &Bytes, max_packet_size: usize, batch: &mut Batch) -> bool {
        for _ in 0..ATTEMPTS {
            let space = self.quic.datagrams().send_buffer_space();
            if self.quic.datagrams().send(datagram.clone(), false).is_err() {
                return false;
            }

            let Some(path) = self.build_until_dequeued(now, space, batch) else { return true };
            if batch.next.len() <= max_packet_size {
                batch.push(path);
                return true;
            }

            // Quinn has added an acknowledgement, because it cannot be told the path MTU. It will treat the discarded
            // packet as lost.
        }
        false
    }

    /// Builds packets until the send buffer has `space` again, and leaves the last one in [`Batch::next`]. Returns
    /// `None` if the datagram has to wait, for example until a new path is validated.
    fn build_until_dequeued(&mut self, now: Instant, space: usize, batch: &mut Batch) -> Option<UdpPath> {
        loop {
            let path = self.build(now, batch)?;
            if self.quic.datagrams().send_buffer_space() >= space {
                return Some(path);
            }
            batch.push(path);
        }
    }

    /// Adds all packets that are due to the batch.
    pub(super) fn flush(&mut self, batch: &mut Batch) {
        if self.remote != self.quic.remote_address() {
            self.remote = self.quic.remote_address();
            self.path.to = self.remote;
        }

        let now = Instant::now();
        while let Some(path) = self.build(now, batch) {
            batch.push(path);
        }
        self.track_acks(now);
    }

    /// Predicts when quinn will next add an acknowledgement to a packet.
    /// Quinn adds an acknowledgement after a datagram has arrived, and otherwise once per round trip.
    /// A wrong prediction costs one discarded packet.
    fn track_acks(&mut self, now: Instant) {
        let stats = self.quic.stats();
        if stats.frame_rx.datagram != self.datagrams_received {
            self.datagrams_received = stats.frame_rx.datagram;
            self.adds_ack_at = Some(now);
        }

        let acks_sent = stats.frame_tx.acks;
        if acks_sent != self.acks_sent {
            self.acks_sent = acks_sent;
            self.adds_ack_at = Some(now + self.quic.rtt() + ACKNOWLEDGE_AFTER + GRANULARITY);
        }
    }

    /// Builds the next packet in [`Batch::next`] and returns its path, or `None` if quinn has nothing to send.
    fn build(&mut self, now: Instant, batch: &mut Batch) -> Option<UdpPath> {
        batch.next.clear();
        let transmit = self.quic.poll_transmit(now, 1, &mut batch.next)?;

        // Only path validation goes to other addresses.
        let is_on_path = transmit.destination == self.remote;
        Some(if is_on_path { self.path } else { UdpPath { to: transmit.destination, from: transmit.src_ip } })
    }

    /// Returns whether the connection's task must be woken. Most packets only postpone a timer, which the task notices
    /// when the earlier one expires.
    pub(super) fn needs_task(&mut self) -> bool {
        self.for_endpoint.extend(std::iter::from_fn(|| self.quic.poll_endpoint_events()));

        let timeout = self.quic.poll_timeout();
        let is_sooner = timeout.is_some_and(|timeout| self.wakes_at.is_none_or(|wakes_at| timeout < wakes_at));
        if is_sooner {
            self.wakes_at = timeout;
        }

        is_sooner || !self.for_endpoint.is_empty()
    }
}
