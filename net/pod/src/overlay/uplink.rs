//! The overlay's send path. One thread per device queue reads packets, encrypts them and sends them in batches
//! ([`Outbox`]).

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use net_cluster::cipher::{HEADER, Kind, OVERHEAD};
use net_cluster::router::is_virtual;
use tokio::task::yield_now;
use tracing::debug;

use super::engine::Engine;
use super::fragment::fragments;
use super::offload::{self, Offload};
use super::outbox::{DATAGRAMS_MAX, Layout, Outbox, PACKET_MAX};
use super::packet::{destination, source};
use super::port::{UdpPath, is_too_long};
use super::probe::{BATCH_PROBE, Probe, ProbeRequest};
use super::sealed::Sealer;
use super::segment::{SegmentError, Segments};
use super::too_big::too_big;
use super::tunnel::Tunnel;
use super::{Counters, MTU_MIN, datagrams};

/// Packets read before yielding to other tasks on this thread.
const PACKETS_PER_YIELD: usize = 64;

impl Engine {
    /// Serves one queue until the device fails.
    pub(super) async fn uplink(self: Arc<Self>, queue: usize) -> io::Error {
        let device = match self.device.reader(queue) {
            Ok(device) => device,
            Err(error) => return error,
        };

        let mut buffer = vec![0; offload::LENGTH + PACKET_MAX];
        let mut outbox = Outbox::new();

        loop {
            let mut ready = match device.readable().await {
                Ok(ready) => ready,
                Err(error) => return error,
            };

            for _ in 0..PACKETS_PER_YIELD {
                // The next read scatters its payload into the outbox, over any datagrams that wait there.
                if outbox.is_expecting() {
                    self.flush(&mut outbox).await;
                }
                match outbox.read(device.get_ref(), &mut buffer) {
                    Ok((length, layout)) => self.handle_read(&mut outbox, &mut buffer[..length], layout).await,
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {
                        ready.clear_ready();
                        break;
                    }
                    Err(error) => return error,
                }
            }

            self.flush(&mut outbox).await;
            yield_now().await;
        }
    }

    /// Forwards a packet. A payload that was read into place is encrypted there if it has the expected layout.
    async fn handle_read(&self, outbox: &mut Outbox, read: &mut [u8], layout: Option<Layout>) {
        if let Some(layout) = layout {
            if self.seal_in_place(outbox, read, layout).is_some() {
                return;
            }
            outbox.gather(layout, read);
        }
        self.forward(outbox, read).await;
    }

    /// Encrypts the segments of a packet whose payload was read directly into the outbox. Returns `None`, with the
    /// outbox unchanged, if the packet has another layout, has no tunnel or must go over QUIC.
    fn seal_in_place(&self, outbox: &mut Outbox, read: &[u8], layout: Layout) -> Option<()> {
        let (offload, head) = Offload::split(&read[..layout.start()])?;
        let tunnel = self.tunnel_for(head)?;
        let sealer = tunnel.packet_sealer()?;
        let length = read.len() - offload::LENGTH;
        let segments = Segments::in_place(&offload, head, length, layout.step, sealer.limit())?;

        (0..segments.count()).for_each(|index| seal(outbox, sealer, &segments, index));
        outbox.expect(Some(layout));
        outbox.tunnel = Some(tunnel);
        Some(())
    }

    /// Forwards a contiguous packet to the peer that owns its destination.
    async fn forward(&self, outbox: &mut Outbox, read: &[u8]) {
        let Some((offload, packet)) = Offload::split(read) else { return Counters::add(&self.counters.malformed, 1) };
        let Some(tunnel) = self.tunnel_for(packet) else {
            return Counters::add(&self.counters.unrouted, 1);
        };

        let limit = tunnel.limit();
        if limit == 0 {
            return Counters::add(&self.counters.unrouted, 1);
        }

        match Segments::of(&offload, packet, limit) {
            Ok(segments) => self.enqueue(outbox, &tunnel, segments).await,
            Err(SegmentError::TooLong) => Box::pin(self.forward_oversized(outbox, &tunnel, &offload, packet)).await,
            Err(SegmentError::Malformed) => Counters::add(&self.counters.malformed, 1),
        }
    }

    /// Fragments a packet that is within the minimum MTU. The sender of a larger one gets an ICMP error.
    async fn forward_oversized(&self, outbox: &mut Outbox, tunnel: &Arc<Tunnel>, offload: &Offload, packet: &[u8]) {
        Counters::add(&self.counters.too_long, 1);

        let limit = tunnel.limit();
        let Ok(segments) = Segments::of(offload, packet, MTU_MIN.into()) else {
            return self.send_too_big(packet, limit.max(MTU_MIN.into()));
        };

        for segment in segments.complete() {
            for fragment in fragments(&segment, limit, rand::random()).unwrap_or_default() {
                if let Ok(single) = Segments::of(&Offload::default(), &fragment, limit) {
                    self.enqueue(outbox, tunnel, single).await;
                }
            }
        }
    }

    async fn enqueue(&self, outbox: &mut Outbox, tunnel: &Arc<Tunnel>, segments: Segments<'_>) {
        Counters::add(&self.counters.too_long, usize::from(segments.is_shortened));

        // A batch has a single destination.
        if !outbox.tunnel.as_ref().is_some_and(|present| Arc::ptr_eq(present, tunnel)) {
            self.flush(outbox).await;
            outbox.tunnel = Some(tunnel.clone());
        }
        match tunnel.packet_sealer() {
            Some(sealer) => self.enqueue_sealed(outbox, sealer, &segments).await,
            None => self.enqueue_quic(outbox, tunnel, segments).await,
        }
    }

    /// Returns the tunnel to the peer that owns a packet's destination, and records that a packet is being sent to it.
    /// Returns `None` if there is no such peer or tunnel, or a fence blocks the packet.
    fn tunnel_for(&self, packet: &[u8]) -> Option<Arc<Tunnel>> {
        let routes = self.directory.routes.load();
        let slot = routes.find(destination(packet)?)?;
        if !self.fences.allow(slot.id, source(packet)?) {
            return None;
        }

        slot.mark_sent();
        slot.tunnel.load_full()
    }

    /// Sends an ICMP error for an oversized packet to its sender.
    fn send_too_big(&self, packet: &[u8], limit: usize) {
        if let Some(Err(error)) = too_big(packet, limit).map(|reply| self.device.write_one(&reply)) {
            debug!(%error, "cannot send an ICMP packet-too-big error");
        }
    }

    async fn enqueue_quic(&self, outbox: &mut Outbox, tunnel: &Tunnel, mut segments: Segments<'_>) {
        segments.is_partial &= tunnel.allows_partial();
        datagrams::encode(&segments, &mut outbox.for_quic);

        // A GSO packet is a batch of its own. Single packets wait until the device's queue is empty.
        if segments.count() > 1 {
            self.flush(outbox).await;
        }
    }

    /// Encrypts the segments into the outbox, which is sent whenever the next one does not fit.
    async fn enqueue_sealed(&self, outbox: &mut Outbox, sealer: &Sealer, segments: &Segments<'_>) {
        for index in 0..segments.count() {
            if !outbox.fits(segments.length(index) + OVERHEAD) {
                self.flush(outbox).await;
            }
            seal(outbox, sealer, segments, index);
        }
        outbox.expect(segments.layout().and_then(|(head, step)| Layout::of(head, step)));
    }

    /// Sends the pending batch and any path MTU probes that are due.
    async fn flush(&self, outbox: &mut Outbox) {
        let Some(tunnel) = outbox.tunnel.clone().filter(|_| !outbox.is_empty()) else { return };
        self.flush_sealed(&tunnel, outbox).await;
        self.flush_quic(&tunnel, &mut outbox.for_quic);

        if let Some(sealer) = tunnel.sealer()
            && let Some(request) = sealer.due_probes()
        {
            self.send_probes(sealer, tunnel.path(), request).await;
        }
    }

    async fn flush_sealed(&self, tunnel: &Tunnel, outbox: &mut Outbox) {
        let (batches, step) = outbox.take();
        for batch in batches {
            let count = batch.len().div_ceil(step);
            let sent = self.port.send(tunnel.path(), batch, step).await;
            self.record_send(tunnel, count, sent.map(|()| count));
        }
    }

    fn flush_quic(&self, tunnel: &Tunnel, datagrams: &mut Vec<Bytes>) {
        for batch in datagrams.chunks(DATAGRAMS_MAX) {
            let sent = tunnel.connection().send(batch, tunnel.limit());
            self.record_send(tunnel, batch.len(), sent);
        }
        datagrams.clear();
    }

    /// Records how many of `count` packets were sent.
    fn record_send(&self, tunnel: &Tunnel, count: usize, sent: io::Result<usize>) {
        if sent.as_ref().is_err_and(is_too_long)
            && let Some(sealer) = tunnel.sealer()
        {
            sealer.probe(|probe| probe.on_too_long(Instant::now()));
        }

        let sent = sent.unwrap_or(0);
        Counters::add(&self.counters.sent, sent);
        Counters::add(&self.counters.unsent, count - sent);
    }

    /// Sends a round of path MTU probes, and disables GSO if earlier rounds have shown that batches are lost.
    async fn send_probes(&self, sealer: &Sealer, path: UdpPath, request: ProbeRequest) {
        let probe_of = |length: usize| {
            let mut datagram = vec![0; length + OVERHEAD];
            sealer.seal(Kind::Probe, &mut datagram);
            datagram
        };

        // Ignore send errors. A lost or rejected probe is itself the result.
        let batch: Vec<u8> = (0..request.batched).flat_map(|_| probe_of(BATCH_PROBE)).collect();
        let _ = self.port.send(path, &batch, BATCH_PROBE + OVERHEAD).await;
        for length in request.lengths {
            let _ = self.port.send(path, &probe_of(length), length + OVERHEAD).await;
        }

        // Losses behind the router may be a relay's, or due to a change of path.
        if is_virtual(path.to) || self.router.is_diverted(path.to) {
            sealer.probe(Probe::forget_lost_batches);
        } else if sealer.probe(|probe| probe.loses_segments()) {
            self.port.disable_gso();
        }
    }
}

/// Writes one segment into the outbox and encrypts it in place.
fn seal(outbox: &mut Outbox, sealer: &Sealer, segments: &Segments<'_>, index: usize) {
    let kind = if segments.is_partial { Kind::Partial } else { Kind::Packet };
    let length = segments.length(index);
    outbox.add(OVERHEAD + length, |datagram| {
        segments.write(index, &mut datagram[HEADER..HEADER + length]);
        sealer.seal(kind, datagram);
    });
}
