//! Batches encrypted packets for one peer.
//!
//! A busy pod sends GSO packets that all have the same layout. The next one is therefore read directly into the
//! positions where its segments will be encrypted, which avoids a copy. A packet with a different layout is
//! reassembled.

use std::array;
use std::fs::File;
use std::io::{self, IoSliceMut, Read};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use net_cluster::cipher::{HEADER, OVERHEAD};

use super::offload;
use super::tunnel::Tunnel;

/// Maximum size of any packet, in bytes.
pub(super) const PACKET_MAX: usize = 65_535;

/// Maximum UDP payload over IPv4. The kernel treats a batch as one datagram.
pub(super) const BATCH_MAX: usize = 65_507;

/// Maximum segments per batch (`UDP_MAX_SEGMENTS` in older kernels).
pub(super) const DATAGRAMS_MAX: usize = 64;

/// Buffer size. Fits all segments of a GSO packet with their headers, for any layout that [`Layout::of`] accepts.
const CAPACITY: usize = 96 << 10;

/// Returns how many encrypted packets of `mtu` bytes fit in one batch.
pub(crate) fn packets_per_batch(mtu: u32) -> u32 {
    let datagram = mtu as usize + OVERHEAD;
    (BATCH_MAX / datagram).clamp(1, DATAGRAMS_MAX) as u32
}

/// How a GSO packet is segmented, which determines where its segments are encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    /// Length of the headers that each segment repeats.
    pub(super) head: usize,
    /// Payload size of each segment except the last.
    pub(super) step: usize,
}

impl Layout {
    /// Returns the layout if a packet of maximum size fits the buffer when segmented this way.
    pub(super) fn of(head: usize, step: usize) -> Option<Self> {
        let layout = Self { head, step };
        let slots = PACKET_MAX.div_ceil(step.max(1));
        (slots <= DATAGRAMS_MAX && slots * layout.datagram() <= CAPACITY).then_some(layout)
    }

    /// Returns the length of a full segment's datagram.
    fn datagram(self) -> usize {
        OVERHEAD + self.head + self.step
    }

    /// Returns the position of a segment's payload in its datagram.
    fn payload(self) -> Range<usize> {
        HEADER + self.head..HEADER + self.head + self.step
    }

    /// Returns the number of bytes read before the payload.
    pub(super) fn start(self) -> usize {
        offload::LENGTH + self.head
    }
}

/// A batch of datagrams. All except the last have the same length.
pub(super) struct Outbox {
    /// The tunnel that the batch is for.
    pub(super) tunnel: Option<Arc<Tunnel>>,
    /// Packets that QUIC will encrypt. The other fields are for Mesh's own format.
    pub(super) for_quic: Vec<Bytes>,
    datagrams: Vec<u8>,
    length: usize,
    count: usize,
    /// Length of each datagram except the last.
    step: usize,
    /// The layout of the last GSO packet, which the next one probably shares.
    layout: Option<Layout>,
}

impl Outbox {
    pub(super) fn new() -> Self {
        Self {
            tunnel: None,
            for_quic: Vec::new(),
            datagrams: vec![0; CAPACITY],
            length: 0,
            count: 0,
            step: 0,
            layout: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0 && self.for_quic.is_empty()
    }

    /// Returns whether the next packet may be read directly into the buffer, which must then be empty.
    pub(super) fn is_expecting(&self) -> bool {
        self.layout.is_some()
    }

    /// Records the layout of the last packet.
    pub(super) fn expect(&mut self, layout: Option<Layout>) {
        self.layout = layout;
    }

    /// Reads a virtio header and packet. Returns their total length, and the layout if the payload was scattered into
    /// the buffer. In that case `read` holds only the headers.
    pub(super) fn read(&mut self, mut device: &File, read: &mut [u8]) -> io::Result<(usize, Option<Layout>)> {
        let Some(layout) = self.layout else { return Ok((device.read(read)?, None)) };

        // The headers go to `read`, and each segment's payload to the datagram in which it will be encrypted.
        let slots = PACKET_MAX.div_ceil(layout.step);
        let mut datagrams = self.datagrams.chunks_exact_mut(layout.datagram()).take(slots);
        let mut start = Some(&mut read[..layout.start()]);
        let mut parts: [IoSliceMut<'_>; 1 + DATAGRAMS_MAX] = array::from_fn(|_| {
            let next = start.take().or_else(|| datagrams.next().map(|datagram| &mut datagram[layout.payload()]));
            IoSliceMut::new(next.unwrap_or_default())
        });

        let length = device.read_vectored(&mut parts[..=slots])?;
        // The layout applies to one read. The caller sets it again if this packet has it.
        self.layout = None;
        Ok((length, (length > layout.start()).then_some(layout)))
    }

    /// Copies a scattered payload back into `read`.
    pub(super) fn gather(&self, layout: Layout, read: &mut [u8]) {
        let payloads = self.datagrams.chunks_exact(layout.datagram()).map(|datagram| &datagram[layout.payload()]);
        for (part, payload) in read[layout.start()..].chunks_mut(layout.step).zip(payloads) {
            part.copy_from_slice(&payload[..part.len()]);
        }
    }

    /// Returns whether a datagram of this length can join the batch.
    pub(super) fn fits(&self, length: usize) -> bool {
        if self.count == 0 {
            return true;
        }

        // With UDP GSO, only the last datagram may be shorter, so a short one ends the batch.
        let is_alike = length <= self.step && self.length == self.count * self.step;
        is_alike && self.length + length <= BATCH_MAX && self.count < DATAGRAMS_MAX
    }

    /// Appends a datagram of this length, which `write` fills and encrypts in place.
    pub(super) fn add(&mut self, length: usize, write: impl FnOnce(&mut [u8])) {
        if self.count == 0 {
            self.step = length;
        }

        write(&mut self.datagrams[self.length..self.length + length]);
        self.length += length;
        self.count += 1;
    }

    /// Drains the datagrams in batches that the kernel accepts. Also returns the segment size.
    pub(super) fn take(&mut self) -> (impl Iterator<Item = &[u8]>, usize) {
        let length = std::mem::take(&mut self.length);
        self.count = 0;

        let step = self.step.max(1);
        let batch_size = (BATCH_MAX / step).clamp(1, DATAGRAMS_MAX) * step;
        (self.datagrams[..length].chunks(batch_size), step)
    }
}

#[cfg(test)]
mod tests;
