//! A link of limited bandwidth.
//!
//! Like QUIC, the sender serves its streams in turn, one packet each, and keeps the router's queue full. A small
//! message therefore waits for that queue, but not for the other streams' backlogs.

use std::collections::VecDeque;
use std::time::Duration;

use crate::wire::Packet;

/// Payload bytes of one packet.
const PACKET_BYTES: usize = 1200;

/// Bytes of headers that each packet adds.
const HEADER_BYTES: usize = 80;

/// The delay of the router's queue when it is full: a home router with bufferbloat.
const QUEUE: Duration = Duration::from_millis(400);

/// One direction of a slow link.
#[derive(Debug)]
pub(crate) struct Bottleneck {
    bytes_per_second: u32,
    /// When the last queued packet has left the router.
    free_at: Duration,
    /// The unsent data of each stream.
    streams: VecDeque<VecDeque<Packet>>,
}

impl Bottleneck {
    pub(crate) fn new(bytes_per_second: u32) -> Self {
        Self { bytes_per_second, free_at: Duration::ZERO, streams: VecDeque::new() }
    }

    pub(crate) fn push(&mut self, packet: Packet) {
        let is_same = |stream: &&mut VecDeque<Packet>| std::ptr::eq(stream[0].pipe(), packet.pipe());
        match self.streams.iter_mut().find(is_same) {
            Some(stream) => stream.push_back(packet),
            None => self.streams.push_back([packet].into()),
        }
    }

    /// Returns the next packet and the time at which it leaves the router, unless the router's queue is full.
    pub(crate) fn pop(&mut self, now: Duration) -> Option<(Duration, Packet)> {
        if self.free_at >= now + QUEUE {
            return None;
        }

        let mut stream = self.streams.pop_front()?;
        let packet = match stream.front_mut()? {
            Packet::Bytes(pipe, bytes) if bytes.len() > PACKET_BYTES => {
                Packet::Bytes(pipe.clone(), bytes.split_to(PACKET_BYTES))
            }
            _ => stream.pop_front()?,
        };

        let size = if let Packet::Bytes(_, bytes) = &packet { bytes.len() + HEADER_BYTES } else { 0 };
        self.free_at = self.free_at.max(now) + Duration::from_secs(size as u64) / self.bytes_per_second;

        if !stream.is_empty() {
            self.streams.push_back(stream);
        }
        Some((self.free_at, packet))
    }
}
