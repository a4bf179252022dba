//! The packet path: sends to virtual addresses, delivers what arrives in envelopes, and relays. Nothing here blocks or
//! queues, so a relay drops what it cannot send at once.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quinn::udp::{RecvMeta, Transmit};
use tracing::warn;

use super::link::{Link, Links};
use super::paths::{Route, Via};
use super::session::Session;
use super::wire::{self, Addressing, Direction, ENVELOPE, Envelope, HANDSHAKE, SIGNAL};
use super::{Router, address};
use crate::NodeId;
use crate::crypto::cipher::Header;
use crate::hints::canonical;

/// Maximum bytes in one system call: the largest UDP payload over IPv6.
pub(super) const BATCH_BYTES: usize = 65_487;

/// Maximum datagrams in one frame on a TCP connection.
const DATAGRAMS_PER_FRAME: usize = 64;

/// A member may exceed its relay rate for this many seconds' worth of traffic.
const RELAY_BURST_SECONDS: f64 = 0.1;

/// Minimum interval between warnings that one member exceeds its relay rate.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

thread_local! {
    /// The buffer in which datagrams get their envelopes.
    static WRAPPED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// What to do with a datagram. Consecutive datagrams with the same action are handled together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    /// It is not for the router.
    Pass,
    /// Unwrap it and deliver it as from `origin`. `sender` is the last hop.
    Deliver {
        origin: NodeId,
        sender: NodeId,
        addressing: Addressing,
    },
    Relay {
        from: NodeId,
        to: NodeId,
        addressing: Addressing,
    },
    /// It has been handled or dropped.
    Done,
}

impl Router {
    /// Returns whether a receive buffer must go through [`Router::receive`].
    pub fn claims(buffer: &[u8], meta: &RecvMeta) -> bool {
        address::is_virtual(meta.addr) || buffer.chunks(meta.stride.max(1)).any(wire::is_routed)
    }

    /// Handles a buffer from the UDP socket. Calls `deliver` with each run of datagrams that is for the endpoint.
    pub fn receive(self: &Arc<Self>, buffer: &mut [u8], meta: &RecvMeta, deliver: &mut dyn FnMut(&mut [u8], RecvMeta)) {
        if !address::is_virtual(meta.addr) {
            let route = Route { via: Via::Direct(canonical(meta.addr)), source: meta.dst_ip };
            self.receive_on(route, buffer, meta, deliver);
        }
    }

    /// Splits a buffer into runs of datagrams with the same [`Action`], and handles each run.
    pub(super) fn receive_on(
        self: &Arc<Self>,
        route: Route,
        buffer: &mut [u8],
        meta: &RecvMeta,
        deliver: &mut dyn FnMut(&mut [u8], RecvMeta),
    ) {
        let links = self.links.load_full();
        let stride = meta.stride.max(1);

        let mut run_action = Action::Done;
        let mut run_start = 0;
        for start in (0..buffer.len()).step_by(stride) {
            let end = buffer.len().min(start + stride);
            let action = self.classify(&links, route, &mut buffer[start..end]);
            if action != run_action {
                self.handle_run(&links, route, run_action, &mut buffer[run_start..start], meta, deliver);
                run_action = action;
                run_start = start;
            }
        }

        self.handle_run(&links, route, run_action, &mut buffer[run_start..], meta, deliver);
    }

    /// Carries out the action of consecutive datagrams, and records their arrival on the links that they passed.
    fn handle_run(
        self: &Arc<Self>,
        links: &Links,
        route: Route,
        action: Action,
        run: &mut [u8],
        meta: &RecvMeta,
        deliver: &mut dyn FnMut(&mut [u8], RecvMeta),
    ) {
        let stride = meta.stride.max(1);
        let on_received = |peer: NodeId, route: Route| {
            if let Some(link) = links.by_peer.get(&peer) {
                link.on_received(route);
            }
        };

        match action {
            Action::Pass => {
                let meta = RecvMeta { len: run.len(), ..*meta };
                deliver(run, meta);
            }
            Action::Deliver { origin, sender, addressing } => {
                on_received(sender, route);
                if origin != sender {
                    on_received(origin, Via::Relay(sender).into());
                }
                if let Some(link) = links.by_peer.get(&origin)
                    && let Some(source) = self.on_delivery(link, addressing)
                {
                    self.unwrap(source, run, stride, deliver);
                }
            }
            Action::Relay { from, to, addressing } => {
                on_received(from, route);
                self.relay(links, from, to, addressing, run, stride);
            }
            Action::Done => {}
        }
    }

    /// Authenticates a datagram's envelope and decides what to do with it. Handshake packets and signals are handled
    /// here, and invalid datagrams are dropped.
    fn classify(self: &Arc<Self>, links: &Links, route: Route, datagram: &mut [u8]) -> Action {
        if !wire::is_routed(datagram) {
            return Action::Pass;
        }
        let Some(envelope) = Envelope::read(datagram) else {
            self.handle_own(links, route, None, datagram);
            return Action::Done;
        };

        let Some((sender, session)) = links.session(envelope.key) else { return Action::Done };
        if !session.verify(envelope, datagram) {
            return Action::Done;
        }

        let origin = envelope.member;
        let addressing = envelope.addressing;
        let enclosed = &mut datagram[ENVELOPE..];
        match envelope.direction {
            Direction::To => Action::Relay { from: sender.peer, to: envelope.member, addressing },
            Direction::From if wire::is_routed(enclosed) => {
                self.handle_own(links, Via::Relay(sender.peer).into(), Some(origin), enclosed);
                Action::Done
            }
            // A relay can lie about the origin, but cannot forge what the origin encrypts.
            Direction::From => Action::Deliver { origin, sender: sender.peer, addressing },
        }
    }

    /// Handles a handshake packet or a signal. `origin` is set if it came through a relay.
    fn handle_own(self: &Arc<Self>, links: &Links, route: Route, origin: Option<NodeId>, datagram: &mut [u8]) {
        if datagram[0] == HANDSHAKE {
            self.handshakes.enqueue(route, origin, &datagram[1..]);
        } else if datagram[0] == SIGNAL
            && let Some(header) = Header::read(datagram)
            && let Some((link, session)) = links.session(header.id)
            && let Some(signal) = session.open(header, datagram)
        {
            self.on_signal(link, route, signal);
        }
    }

    /// Records how a peer addresses this node, and returns the source address that the endpoint expects from it.
    /// Returns `None` if the datagrams must be dropped.
    fn on_delivery(&self, link: &Link, addressing: Addressing) -> Option<SocketAddr> {
        match addressing {
            Addressing::Virtual => {
                link.has_virtual_traffic.store(true, Ordering::Relaxed);
                Some(link.address)
            }
            // No voter has verified the address of a member behind a NAT, so no response may go there.
            Addressing::Plain if self.separates(link.peer) => None,
            Addressing::Plain => {
                // If only one direction is broken, this node has not noticed anything itself.
                link.allow_detour();
                self.plain_address(link.peer)
            }
        }
    }

    /// Removes the envelopes in place, and delivers the datagrams as coming from `source`.
    fn unwrap(&self, source: SocketAddr, run: &mut [u8], stride: usize, deliver: &mut dyn FnMut(&mut [u8], RecvMeta)) {
        let mut len = 0;
        for start in (0..run.len()).step_by(stride) {
            let enclosed = start + ENVELOPE..run.len().min(start + stride);
            run.copy_within(enclosed.clone(), len);
            len += enclosed.len();
        }

        let meta = RecvMeta { addr: self.for_socket(source), len, stride: stride - ENVELOPE, ..RecvMeta::default() };
        deliver(&mut run[..len], meta);
    }

    /// Replaces the envelopes in place and sends the run on, for one hop only.
    fn relay(
        self: &Arc<Self>,
        links: &Links,
        from: NodeId,
        to: NodeId,
        addressing: Addressing,
        run: &mut [u8],
        stride: usize,
    ) {
        let topology = self.topology.load();
        if !topology.may_relay(self.me, from, to) {
            return;
        }

        let Some(sender) = links.by_peer.get(&from) else { return };
        if !is_within_rate(sender, run.len(), topology.relay_rate) {
            return;
        }

        let Some(link) = self.link(to) else { return };
        link.touch();
        let Some((session, route)) = adjacent(&link) else { return };

        for datagram in run.chunks_mut(stride) {
            session.stamp(Direction::From, addressing, from, datagram);
        }
        link.on_sent();
        self.transmit(route, run, stride);
    }

    /// Sends datagrams of `stride` bytes to a virtual address. The last may be shorter. Like UDP, it may drop them.
    pub fn send(&self, to: SocketAddr, datagrams: &[u8], stride: usize) {
        let to = canonical(to);
        let stride = stride.max(1);
        if address::is_stream(to) {
            return self.streams.send(to, datagrams, stride);
        }

        let links = self.links.load();
        let Some(link) = links.by_address.get(&to) else { return };
        link.touch();

        let Some(route) = link.active_route() else {
            for datagram in datagrams.chunks(stride) {
                link.hold(datagram);
            }
            return;
        };

        self.send_on(link, route, Addressing::Virtual, datagrams, stride);
    }

    /// Sends the endpoint's datagrams on a link's path in use.
    pub(super) fn send_on(&self, link: &Link, route: Route, addressing: Addressing, datagrams: &[u8], stride: usize) {
        // `send_wrapped` records only the first hop.
        if route.via.is_relayed() {
            link.on_sent();
        }
        self.send_wrapped(link.peer, route.via, addressing, datagrams, stride);
    }

    /// Sends a handshake packet or a signal on one particular path.
    pub(super) fn send_own(&self, peer: NodeId, route: Route, datagram: &[u8]) {
        match route.via {
            Via::Relay(_) => self.send_wrapped(peer, route.via, Addressing::Virtual, datagram, datagram.len()),
            Via::Direct(_) | Via::Tcp(_) => self.transmit(route, datagram, datagram.len()),
        }
    }

    /// Puts datagrams for `peer` in envelopes and sends them to the next hop, which is the relay or the peer itself.
    /// Drops them if that hop has no session or is itself behind a relay.
    fn send_wrapped(&self, peer: NodeId, via: Via, addressing: Addressing, datagrams: &[u8], stride: usize) {
        let (next_hop, direction, member) = match via {
            Via::Relay(relay) => (relay, Direction::To, peer),
            Via::Direct(_) | Via::Tcp(_) => (peer, Direction::From, self.me),
        };

        let links = self.links.load();
        let Some(link) = links.by_peer.get(&next_hop) else { return };
        let Some((session, route)) = adjacent(link) else { return };

        link.on_sent();
        WRAPPED.with_borrow_mut(|wrapped| {
            wrapped.clear();
            for datagram in datagrams.chunks(stride) {
                let start = wrapped.len();
                wrapped.extend_from_slice(&[0; ENVELOPE]);
                wrapped.extend_from_slice(datagram);
                session.stamp(direction, addressing, member, &mut wrapped[start..]);
            }
            self.transmit(route, wrapped, stride + ENVELOPE);
        });
    }

    /// Sends on a path of one hop.
    pub(super) fn transmit(&self, route: Route, datagrams: &[u8], stride: usize) {
        let batch_bytes = |segments: usize| (BATCH_BYTES / stride).clamp(1, segments) * stride;

        match route.via {
            Via::Direct(to) => {
                for contents in datagrams.chunks(batch_bytes(self.socket.max_segments())) {
                    let destination = self.for_socket(to);
                    let segment_size = (contents.len() > stride).then_some(stride);
                    self.socket.send(&Transmit {
                        destination,
                        ecn: None,
                        contents,
                        segment_size,
                        src_ip: route.source,
                    });
                }
            }
            Via::Tcp(stream) => {
                for batch in datagrams.chunks(batch_bytes(DATAGRAMS_PER_FRAME)) {
                    self.streams.send(stream, batch, stride);
                }
            }
            Via::Relay(_) => {}
        }
    }
}

/// Returns the session and path of a link that does not go through a relay itself.
fn adjacent(link: &Link) -> Option<(Arc<Session>, Route)> {
    let route = link.active_route()?;
    if route.via.is_relayed() {
        return None;
    }
    Some((link.session.load_full()?, route))
}

/// Charges relayed bytes to their sender, and returns whether they fit its rate in bytes per second.
fn is_within_rate(sender: &Link, bytes: usize, rate: u64) -> bool {
    let rate = rate as f64;
    let burst = (rate * RELAY_BURST_SECONDS).max(2.0 * BATCH_BYTES as f64);
    let now = Instant::now();

    let mut budget = sender.relay_budget.lock();
    if budget.bucket.take(bytes, rate, burst, now) {
        return true;
    }

    if budget.warned_at.is_none_or(|at| now >= at + WARNING_INTERVAL) {
        budget.warned_at = Some(now);
        warn!(member = %sender.peer, "dropping relayed packets above relay.maxMegabitsPerMember");
    }
    false
}
