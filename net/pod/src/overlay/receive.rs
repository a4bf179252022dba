//! The overlay's receive path. One thread decrypts packets of both formats and writes them to the kernel.

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::IpAddr;
use std::sync::Arc;

use net_cluster::Router;
use net_cluster::cipher::{HEADER, Header, Kind, OVERHEAD, is_quic};
use quinn::udp::RecvMeta;
use tokio::task::yield_now;
use tracing::debug;

use super::engine::Engine;
use super::gro::Piece;
use super::packet::source_and_destination;
use super::peers::Slot;
use super::port::UdpPath;
use super::quic::Received;
use super::sealed::{OpenError, Opener};
use super::{Counters, TransportMode, datagrams};

/// Buffers per receive call. Each holds up to 64 KiB of datagrams from one peer, coalesced by GRO.
const BUFFERS: usize = 8;

/// Maximum size of a datagram or a coalesced batch, in bytes.
const DATAGRAM_MAX: usize = 65_535;

/// After a buffer this large, read one buffer at a time. It is then decrypted while still in the CPU cache, and system
/// calls are infrequent anyway.
const LARGE_BUFFER: usize = 16 << 10;

/// Receive calls before yielding to other tasks on this thread.
const CALLS_PER_YIELD: usize = 16;

/// GRO is considered broken after this many consecutive coalesced buffers in which nothing decrypts despite a known
/// key.
const BAD_GRO_LIMIT: u32 = 64;

/// A peer's packets that are waiting to be written to the kernel.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    pieces: Vec<Piece>,
    /// Source and destination of the last admitted packet. Most packets follow one of the same flow.
    admitted: Option<(IpAddr, IpAddr)>,
    /// The key ID and decryptor of the last packet.
    opener: Option<(u32, Arc<Opener>)>,
    /// The packets from QUIC datagrams, which quinn returns as read-only slices.
    unpacked: Vec<u8>,
    bad_gro_count: u32,
}

impl Engine {
    /// Runs until the socket fails.
    pub(super) async fn receive_loop(self: Arc<Self>) -> io::Error {
        let readable = match self.port.readable() {
            Ok(readable) => readable,
            Err(error) => return error,
        };

        let mut memory = vec![vec![0; DATAGRAM_MAX]; BUFFERS];
        let mut meta = [RecvMeta::default(); BUFFERS];
        let mut inbox = Inbox::default();
        let mut batch_size = BUFFERS;

        loop {
            let mut ready = tokio::select! {
                ready = readable.readable() => match ready {
                    Ok(ready) => ready,
                    Err(error) => return error,
                },
                // Datagrams that arrived over TCP, from a peer that UDP does not reach.
                batch = poll_fn(|context| self.router.poll_batch(context)) => {
                    self.router.receive_batch(batch, &mut |buffer, meta| self.handle_buffer(&mut inbox, buffer, &meta));
                    continue;
                }
            };

            for _ in 0..CALLS_PER_YIELD {
                let mut buffers: [IoSliceMut<'_>; BUFFERS] = {
                    let mut memory = memory.iter_mut();
                    std::array::from_fn(|_| IoSliceMut::new(memory.next().map_or(&mut [], Vec::as_mut_slice)))
                };

                match self.port.receive(&mut buffers[..batch_size], &mut meta) {
                    Ok(count) => {
                        let has_large = meta[..count].iter().any(|meta| meta.len >= LARGE_BUFFER);
                        batch_size = if has_large { 1 } else { BUFFERS };

                        for (buffer, meta) in memory.iter_mut().zip(&meta).take(count) {
                            self.dispatch(&mut inbox, &mut buffer[..meta.len], meta);
                        }
                    }
                    Err(error) => {
                        if error.kind() != ErrorKind::WouldBlock {
                            debug!(%error, "cannot read from the overlay socket");
                        }
                        ready.clear_ready();
                        break;
                    }
                }
            }
            yield_now().await;
        }
    }

    /// Lets the router take its own datagrams and unwrap relayed ones.
    fn dispatch(&self, inbox: &mut Inbox, buffer: &mut [u8], meta: &RecvMeta) {
        if Router::claims(buffer, meta) {
            self.router.receive(buffer, meta, &mut |buffer, meta| self.handle_buffer(inbox, buffer, &meta));
        } else {
            self.handle_buffer(inbox, buffer, meta);
        }
    }

    /// Handles one receive buffer: datagrams from one peer, all of the same size except the last.
    fn handle_buffer(&self, inbox: &mut Inbox, buffer: &mut [u8], meta: &RecvMeta) {
        let step = meta.stride.max(1);
        if buffer.chunks(step).all(is_quic) {
            return self.handle_quic(inbox, buffer, meta);
        }

        // Both formats share the port, so GRO can put them in one buffer.
        for packet in buffer.chunks(step).filter(|datagram| is_quic(datagram)) {
            self.handle_quic(inbox, packet, meta);
        }

        // The cached key and route may be stale.
        inbox.opener = None;
        inbox.admitted = None;
        inbox.pieces.clear();

        let udp_path = UdpPath { to: meta.addr, from: meta.dst_ip };
        let count = buffer.len().div_ceil(step);
        let mut forged = 0;
        for (index, datagram) in buffer.chunks_mut(step).enumerate() {
            if is_quic(datagram) {
                continue;
            }
            match self.unseal(inbox, datagram, udp_path) {
                Ok(piece) => inbox.pieces.extend(piece.map(|piece| Piece { at: piece.at + index * step, ..piece })),
                Err(OpenError::Replayed) => Counters::add(&self.counters.replayed, 1),
                Err(error) => {
                    Counters::add(&self.counters.unsealed, 1);
                    forged += usize::from(error == OpenError::Forged);
                }
            }
        }

        self.deliver(buffer, &inbox.pieces);
        Counters::add(&self.counters.forged, forged);

        if count > 1 {
            // An opener is cached only after it has decrypted a datagram, so `None` means that none was readable.
            self.check_gro(inbox, forged > 0 && inbox.opener.is_none());
        }
    }

    /// Passes QUIC packets to the endpoint, and delivers the pod packets that they contain.
    fn handle_quic(&self, inbox: &mut Inbox, packets: &[u8], meta: &RecvMeta) {
        for received in self.endpoint.receive(packets, meta) {
            self.deliver_datagrams(inbox, &received);
            if packets.len() > meta.stride {
                self.check_gro(inbox, received.is_unreadable);
            }
        }
    }

    /// Writes the admitted packets among a peer's QUIC datagrams to the kernel.
    pub(super) fn deliver_datagrams(&self, inbox: &mut Inbox, received: &Received) {
        if received.datagrams.is_empty() {
            return;
        }
        received.slot.mark_alive();

        let mut admitted = None;
        inbox.unpacked.clear();
        inbox.pieces.clear();
        for datagram in &received.datagrams {
            if let Some(piece) = datagrams::decode(datagram, &mut inbox.unpacked)
                && self.admits(&received.slot, piece.of(&inbox.unpacked), &mut admitted)
            {
                inbox.pieces.push(piece);
            }
        }

        self.deliver(&mut inbox.unpacked, &inbox.pieces);
    }

    /// Disables GRO if the kernel coalesces datagrams incorrectly.
    fn check_gro(&self, inbox: &mut Inbox, is_bad: bool) {
        inbox.bad_gro_count = if is_bad { inbox.bad_gro_count + 1 } else { 0 };
        if inbox.bad_gro_count == BAD_GRO_LIMIT {
            self.port.disable_gro();
        }
    }

    /// Decrypts a datagram in place. Returns the position of its pod packet, or `None` if the packet is not admitted or
    /// the datagram is a probe, an acknowledgement or a heartbeat, which are handled here.
    fn unseal(&self, inbox: &mut Inbox, datagram: &mut [u8], udp_path: UdpPath) -> Result<Option<Piece>, OpenError> {
        let header = Header::read(datagram).ok_or(OpenError::UnknownKey)?;
        let (opener, length) = match &mut inbox.opener {
            Some((id, opener)) if *id == header.id => (&*opener, opener.open(header, datagram)?),
            cached => {
                let opener = self.openers.get(header.id).ok_or(OpenError::UnknownKey)?;
                let length = opener.open(header, datagram)?;
                opener.on_authenticated(header, udp_path);
                // The cached addresses were admitted for another key, which may belong to another peer.
                inbox.admitted = None;
                (&cached.insert((header.id, opener)).1, length)
            }
        };

        let packet = &datagram[HEADER..HEADER + length];
        match header.kind {
            // A node that chose QUIC does not rely on Mesh's own format for what reaches its pods.
            Kind::Packet | Kind::Partial if self.mode == TransportMode::Quic => {
                Counters::add(&self.counters.refused, 1)
            }
            Kind::Packet | Kind::Partial => {
                let is_partial = header.kind == Kind::Partial;
                let is_admitted = self.admits(&opener.slot, packet, &mut inbox.admitted);
                return Ok(is_admitted.then_some(Piece { at: HEADER, length, is_partial }));
            }
            Kind::Probe => self.ack_probe(opener, length),
            Kind::ProbeAck => {
                let acked = packet.first_chunk().map_or(0, |bytes| u16::from_be_bytes(*bytes));
                let tunnel = opener.tunnel.upgrade();
                if let Some(sealer) = tunnel.as_ref().and_then(|tunnel| tunnel.sealer()) {
                    sealer.probe(|probe| probe.acked(acked.into()));
                }
            }
            Kind::Heartbeat => {
                let pace = self.router.pace(opener.slot.id);
                opener.slot.meter.lock().on_heartbeat(packet, pace, self.fitness.now());
            }
            Kind::Signal => {}
        }
        Ok(None)
    }

    /// Acknowledges a probe of this length.
    fn ack_probe(&self, opener: &Opener, length: usize) {
        let Some(tunnel) = opener.tunnel.upgrade() else { return };
        let Some(sealer) = tunnel.sealer() else { return };

        let mut ack = [0; OVERHEAD + 2];
        ack[HEADER..HEADER + 2].copy_from_slice(&(length as u16).to_be_bytes());
        sealer.seal(Kind::ProbeAck, &mut ack);
        self.port.post(tunnel.path(), &ack);
    }

    /// Admits a packet only if its source is in the peer's CIDRs and its destination is in ours. `admitted` caches the
    /// last accepted pair.
    fn admits(&self, slot: &Arc<Slot>, packet: &[u8], admitted: &mut Option<(IpAddr, IpAddr)>) -> bool {
        let addresses = source_and_destination(packet);
        if addresses.is_some() && addresses == *admitted {
            return true;
        }

        let is_admitted = addresses.is_some_and(|(source, to)| {
            let routes = self.directory.routes.load();
            routes.find(source).is_some_and(|owner| Arc::ptr_eq(owner, slot))
                && self.directory.is_own(to)
                && self.fences.allow(slot.id, to)
        });

        if is_admitted {
            *admitted = addresses;
        } else {
            Counters::add(&self.counters.refused, 1);
        }
        is_admitted
    }

    /// Writes admitted packets to the kernel.
    fn deliver(&self, buffer: &mut [u8], pieces: &[Piece]) {
        let (written, first_error) = self.device.write(buffer, pieces);
        Counters::add(&self.counters.received, written);

        if let Some(error) = first_error {
            debug!(%error, "the kernel rejected packets");
            Counters::add(&self.counters.malformed, pieces.len() - written);
        }
    }
}
