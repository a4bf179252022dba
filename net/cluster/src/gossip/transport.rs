//! Adapts chitchat's UDP transport to channels between members.
//!
//! A member's gossip address is derived from its ID, so no address is learned from gossip. Chitchat exposes its codec
//! only through its UDP socket, so each message passes through a pair of loopback sockets, one of which is chitchat's.
//!
//! An exchange updates both sides regardless of which one starts it. A member that started one within the last interval
//! is therefore not contacted. This halves the traffic in small clusters, where all nodes contact each other.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use bytes::Bytes;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport, UdpSocket as Codec};
use chitchat::{ChitchatEnvelope, ChitchatMessage};
use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use super::outbound::Outbound;
use crate::socket::udp::register_fd;
use crate::{Dial, NodeId};

/// Maximum size of a chitchat message, in bytes. Chitchat limits itself to the largest UDP payload.
pub(super) const MESSAGE_LIMIT: usize = 65_507;

/// The magic number that starts a chitchat message. Messages without it are dropped before the loopback.
const MAGIC: [u8; 2] = 45_139u16.to_le_bytes();

/// Loopback delivery is immediate, so a message that has not been decoded by then was malformed.
const LOOP_TIMEOUT: Duration = Duration::from_millis(50);

/// Prefix of the synthetic node addresses. It is a unique local prefix (RFC 4193) that is never routed.
const PREFIX: u128 = 0xfd6d_6573_6800_0000 << 64;

/// Rounds between exchanges with a member whose heartbeats are arriving.
const ROUNDS_WITH_HEARTBEATS: u32 = 10;

/// A placeholder, because chitchat's addresses need a port.
const PORT: u16 = 1;

/// Returns a node's synthetic address.
pub(super) fn address_of(node: NodeId) -> SocketAddr {
    (Ipv6Addr::from(PREFIX | u128::from(node.0)), PORT).into()
}

/// Returns the node for a synthetic address.
pub(super) fn node_at(address: SocketAddr) -> Option<NodeId> {
    let SocketAddr::V6(v6) = address else { return None };
    let node = NodeId(u128::from(*v6.ip()) as u64);
    (address_of(node) == address).then_some(node)
}

/// Returns whether a member is live and sending heartbeats. Such a member needs only one exchange per
/// [`ROUNDS_WITH_HEARTBEATS`].
type HasHeartbeats = Arc<dyn Fn(NodeId) -> bool + Send + Sync>;

/// Carries chitchat's messages over [`Dial`]. Can be opened only once.
pub(super) struct MemberTransport {
    dial: Arc<dyn Dial>,
    own: NodeId,
    interval: Duration,
    has_heartbeats: HasHeartbeats,
    inbox: Mutex<Option<mpsc::Receiver<(NodeId, Bytes)>>>,
}

impl MemberTransport {
    /// `interval` is the time between gossip rounds.
    pub(super) fn new(
        dial: Arc<dyn Dial>,
        own: NodeId,
        interval: Duration,
        has_heartbeats: HasHeartbeats,
        inbox: mpsc::Receiver<(NodeId, Bytes)>,
    ) -> Self {
        Self { dial, own, interval, has_heartbeats, inbox: Mutex::new(Some(inbox)) }
    }
}

#[async_trait]
impl Transport for MemberTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let inbox = self.inbox.lock().take().context("the gossip transport is already open")?;
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let codec = Codec::open(any).await?;
        let codec_address = codec.local_addr()?;
        let tap = UdpSocket::bind(any)?;
        let tap_address = tap.local_addr()?;
        tap.connect(codec_address)?;
        tap.set_nonblocking(true)?;
        Ok(Box::new(MemberSocket {
            own: self.own,
            outbound: Outbound::new(self.dial.clone()),
            inbox,
            received_syns: RecentExchanges { interval: self.interval, by: HashMap::new() },
            called: RecentExchanges {
                interval: self.interval * ROUNDS_WITH_HEARTBEATS - self.interval / 2,
                by: HashMap::new(),
            },
            caller: RecentExchanges {
                interval: self.interval * ROUNDS_WITH_HEARTBEATS + self.interval / 2,
                by: HashMap::new(),
            },
            has_heartbeats: self.has_heartbeats.clone(),
            codec,
            tap,
            tap_address,
            buffer: vec![0; MESSAGE_LIMIT].into(),
            in_flight: None,
        }))
    }
}

struct MemberSocket {
    own: NodeId,
    outbound: Outbound,
    inbox: mpsc::Receiver<(NodeId, Bytes)>,
    received_syns: RecentExchanges,
    /// Exchanges within [`ROUNDS_WITH_HEARTBEATS`] that this node started (`called`) and that the peer started
    /// (`caller`). The side that started one also starts the next.
    called: RecentExchanges,
    caller: RecentExchanges,
    has_heartbeats: HasHeartbeats,
    /// Chitchat's end of the loopback pair.
    codec: Codec,
    /// Our end of the loopback pair. It is connected, so it receives from no other socket.
    tap: UdpSocket,
    tap_address: SocketAddr,
    buffer: Box<[u8]>,
    /// The sender and deadline of the one message that is in the loopback.
    in_flight: Option<(NodeId, Instant)>,
}

/// Records when recent exchanges with each member started.
struct RecentExchanges {
    interval: Duration,
    /// Holds only the last interval, so the inbox's throughput bounds its size.
    by: HashMap<NodeId, Instant>,
}

impl RecentExchanges {
    fn record(&mut self, node: NodeId, now: Instant) {
        let interval = self.interval;
        self.by.retain(|_, at| now.duration_since(*at) < interval);
        self.by.insert(node, now);
    }

    fn is_recent(&self, node: NodeId, now: Instant) -> bool {
        self.by.get(&node).is_some_and(|at| now.duration_since(*at) < self.interval)
    }
}

impl MemberSocket {
    /// Returns whether this node should start an exchange with a member now.
    fn take_turn(&mut self, node: NodeId, now: Instant) -> bool {
        let can_skip =
            (self.has_heartbeats)(node) && (self.called.is_recent(node, now) || self.caller.is_recent(node, now));
        let is_due = !can_skip && !self.received_syns.is_recent(node, now);
        if is_due {
            self.called.record(node, now);
        }
        is_due
    }
}

/// Reads from the loopback. The data is usually ready, which avoids a wake-up.
async fn receive(tap: &UdpSocket, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match tap.recv(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let _ = register_fd(tap.try_clone()?, Interest::READABLE)?.readable().await?;
            }
            received => return received,
        }
    }
}

#[async_trait]
impl Socket for MemberSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        Ok(address_of(self.own))
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        let is_syn = matches!(envelope.message, ChitchatMessage::Syn { .. });
        if is_syn && node_at(to).is_some_and(|node| !self.take_turn(node, Instant::now())) {
            return Ok(SendOutcome { num_bytes_sent: 0 });
        }
        let outcome = self.codec.send(self.tap_address, envelope).await?;
        let length = timeout(LOOP_TIMEOUT, receive(&self.tap, &mut self.buffer)).await??;
        // Drop messages to a forged address, which maps to no node.
        if let Some(node) = node_at(to).filter(|node| *node != self.own) {
            self.outbound.send(node, Bytes::copy_from_slice(&self.buffer[..length]));
        }
        Ok(outcome)
    }

    /// Cancel-safe: the message in the loopback is tracked in `self`.
    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        loop {
            if let Some((node, deadline)) = self.in_flight {
                let received = timeout_at(deadline, self.codec.recv()).await;
                match received {
                    Ok(outcome) => {
                        let outcome = outcome?;
                        // Ignore datagrams from other local processes.
                        if outcome.from_addr == self.tap_address {
                            self.in_flight = None;
                            if matches!(outcome.envelope.message, ChitchatMessage::Syn { .. }) {
                                self.received_syns.record(node, Instant::now());
                                self.caller.record(node, Instant::now());
                            }
                            return Ok(RecvOutcome { from_addr: address_of(node), ..outcome });
                        }
                    }
                    Err(_) => self.in_flight = None,
                }
            } else {
                let (node, message) = self.inbox.recv().await.context("gossip is stopping")?;
                if message.starts_with(&MAGIC) {
                    self.tap.send(&message)?;
                    self.in_flight = Some((node, Instant::now() + LOOP_TIMEOUT));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_member_that_recently_started_an_exchange() {
        let (one, other, start) = (NodeId(1), NodeId(2), Instant::now());
        let mut received_syns = RecentExchanges { interval: Duration::from_millis(300), by: HashMap::new() };
        received_syns.record(one, start);
        for (after, is_recent) in [(0, true), (299, true), (300, false)] {
            let now = start + Duration::from_millis(after);
            assert_eq!(
                (received_syns.is_recent(one, now), received_syns.is_recent(other, now)),
                (is_recent, false),
                "{after}"
            );
        }
        received_syns.record(other, start + Duration::from_millis(300));
        assert_eq!(received_syns.by.len(), 1, "the old entry expires");
    }

    #[test]
    fn address_maps_to_one_node() {
        let node = NodeId(0x00ab_cdef_0123_4567);
        assert_eq!(node_at(address_of(node)), Some(node));
        for other in ["10.0.0.1:1", "[fd00::1]:1", "[fd6d:6573:6800::1]:2"] {
            assert_eq!(node_at(other.parse().unwrap()), None, "{other}");
        }
    }
}
