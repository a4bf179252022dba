//! Sealed packets of one peer, to be sent together. Main type: [`Outbox`].
//!
//! What a busy pod sends are super-packets of which one is cut like the other. So the next one is read to where its segments are sealed, and copied
//! no more on its way to the kernel; one that is different is put together again.

use std::{
    array,
    fs::File,
    io::{self, IoSliceMut, Read},
    ops::Range,
    sync::Arc,
};

use super::{offload, tunnel::Tunnel};
use net_cluster::cipher::{HEADER, OVERHEAD};

/// Bytes of the largest packet, super or not.
pub(super) const PACKET_MAX: usize = 65_535;

/// Bytes of UDP's largest payload over IPv4, which is what a batch is to the kernel.
const BATCH_MAX: usize = 65_507;

/// Datagrams that the kernel takes apart at most (`UDP_MAX_SEGMENTS` of older ones).
const DATAGRAMS_MAX: usize = 64;

/// Bytes that are kept: a super-packet's segments with all their headers, of any length that [`Layout::of`] allows.
const ROOM: usize = 96 << 10;

/// How many packets of this length, in bytes, the kernel sends at once when they are sealed.
pub(crate) fn packets_at_once(mtu: u32) -> u32 {
    let datagram = mtu as usize + OVERHEAD;
    (BATCH_MAX / datagram).clamp(1, DATAGRAMS_MAX) as u32
}

/// How a super-packet is cut, and where its segments are sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    /// Bytes of the headers that all segments have.
    pub(super) head: usize,
    /// Bytes that each but the last carries.
    pub(super) step: usize,
}

impl Layout {
    /// Where packets cut so have room for one of any length.
    pub(super) fn of(head: usize, step: usize) -> Option<Self> {
        let (layout, places) = (Self { head, step }, PACKET_MAX.div_ceil(step.max(1)));
        (places <= DATAGRAMS_MAX && places * layout.datagram() <= ROOM).then_some(layout)
    }

    fn datagram(self) -> usize {
        OVERHEAD + self.head + self.step
    }

    /// Where a segment's payload is in its datagram.
    fn payload(self) -> Range<usize> {
        HEADER + self.head..HEADER + self.head + self.step
    }

    /// Bytes of what is read before the payload.
    pub(super) fn start(self) -> usize {
        offload::LENGTH + self.head
    }
}

/// See the module. All datagrams but the last are of one length.
pub(super) struct Outbox {
    /// Whose they are.
    pub(super) tunnel: Option<Arc<Tunnel>>,
    datagrams: Vec<u8>,
    length: usize,
    count: usize,
    /// Length of each but the last.
    step: usize,
    /// How the last packet was cut, if it was: the next one is likely to be so, too.
    layout: Option<Layout>,
}

impl Outbox {
    pub(super) fn new() -> Self {
        Self { tunnel: None, datagrams: vec![0; ROOM], length: 0, count: 0, step: 0, layout: None }
    }

    /// Whether nothing waits to be sent.
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Whether the next packet may be read to here: nothing else must lie here then.
    pub(super) fn is_expecting(&self) -> bool {
        self.layout.is_some()
    }

    /// Says how the last packet was cut.
    pub(super) fn expect(&mut self, layout: Option<Layout>) {
        self.layout = layout;
    }

    /// Reads a packet, after what the kernel says of it. Tells the length of both, and how its payload was laid out if it was: what is in `read`
    /// are headers then.
    pub(super) fn read(&mut self, mut device: &File, read: &mut [u8]) -> io::Result<(usize, Option<Layout>)> {
        let Some(layout) = self.layout else { return Ok((device.read(read)?, None)) };
        let places = PACKET_MAX.div_ceil(layout.step);
        let mut datagrams = self.datagrams.chunks_exact_mut(layout.datagram()).take(places);
        let mut start = Some(&mut read[..layout.start()]);
        let mut parts: [IoSliceMut<'_>; 1 + DATAGRAMS_MAX] = array::from_fn(|_| {
            let next = start.take().or_else(|| datagrams.next().map(|datagram| &mut datagram[layout.payload()]));
            IoSliceMut::new(next.unwrap_or_default())
        });
        let length = device.read_vectored(&mut parts[..=places])?;
        self.layout = None;
        Ok((length, (length > layout.start()).then_some(layout)))
    }

    /// Puts together what was laid out.
    pub(super) fn gather(&self, layout: Layout, read: &mut [u8]) {
        let payloads = self.datagrams.chunks_exact(layout.datagram()).map(|datagram| &datagram[layout.payload()]);
        for (part, payload) in read[layout.start()..].chunks_mut(layout.step).zip(payloads) {
            part.copy_from_slice(&payload[..part.len()]);
        }
    }

    /// Whether one more of this length can be sent along.
    pub(super) fn has_room(&self, length: usize) -> bool {
        let is_alike = length <= self.step && self.length == self.count * self.step;
        self.count == 0 || is_alike && self.length + length <= BATCH_MAX && self.count < DATAGRAMS_MAX
    }

    /// Takes one more of this length, which is written and sealed in its place.
    pub(super) fn add(&mut self, length: usize, write: impl FnOnce(&mut [u8])) {
        if self.count == 0 {
            self.step = length;
        }
        write(&mut self.datagrams[self.length..self.length + length]);
        (self.length, self.count) = (self.length + length, self.count + 1);
    }

    /// Takes all of them out, in batches that the kernel takes; tells the length of each datagram but the last.
    pub(super) fn take(&mut self) -> (impl Iterator<Item = &[u8]>, usize) {
        let length = std::mem::take(&mut self.length);
        self.count = 0;
        let step = self.step.max(1);
        (self.datagrams[..length].chunks((BATCH_MAX / step).clamp(1, DATAGRAMS_MAX) * step), step)
    }
}

#[cfg(test)]
mod tests;
