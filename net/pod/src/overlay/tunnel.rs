//! The tunnel to one peer: a mutually authenticated QUIC connection. Pod packets are its datagrams, or are sent
//! alongside it in Mesh's own format.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use net_cluster::cipher;
use quinn::{ConnectionError, VarInt};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::greeting::{Agreement, Greeting};
use super::port::UdpPath;
use super::probe::Probe;
use super::quic::{self, Connection};
use super::sealed::Sealer;
use super::transport::MIN_UDP_PAYLOAD;

/// How many more bytes a pod packet takes in QUIC than in Mesh's own format, which the probes have.
const QUIC_EXCESS: usize = quic::PACKET_OVERHEAD - cipher::OVERHEAD;

/// Quinn lowers its path MTU after this many separate losses of large packets.
const BLACK_HOLE_LOSSES: usize = 4;

/// A greeting takes one round trip. If it is lost, a new connection is needed.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);

/// An error from exchanging greetings.
#[derive(Debug, thiserror::Error)]
pub(super) enum GreetingError {
    /// The peer closed the connection.
    #[error(transparent)]
    Closed(#[from] ConnectionError),
    /// The greeting was lost or exceeds the path MTU.
    #[error("no greeting of {0} bytes arrived within {GREETING_TIMEOUT:?}")]
    Timeout(usize),
}

/// QUIC error codes for closed tunnels. The values are part of the wire protocol.
pub(super) mod code {
    use quinn::VarInt;

    /// The endpoint is stopping.
    pub(in crate::overlay) const STOPPED: VarInt = VarInt::from_u32(0);
    /// The peer is not a member.
    pub(in crate::overlay) const REFUSED: VarInt = VarInt::from_u32(1);
    /// Both sides prefer another connection.
    pub(in crate::overlay) const DUPLICATE: VarInt = VarInt::from_u32(2);
    /// The peer's greeting did not arrive, so its packets probably exceed the path MTU.
    pub(in crate::overlay) const NO_GREETING: VarInt = VarInt::from_u32(3);
    /// The endpoint is stopping permanently. Peers should not wait for it.
    pub(in crate::overlay) const LEFT: VarInt = VarInt::from_u32(4);
    /// The peer's heartbeats timed out.
    pub(in crate::overlay) const HEARTBEAT_TIMEOUT: VarInt = VarInt::from_u32(5);
}

/// An authenticated connection to a peer.
#[derive(Debug)]
pub(super) struct Tunnel {
    connection: Connection,
    /// The size of the greeting, and of the first pod packets.
    expected_mtu: usize,
    /// Set once the peer's greeting has arrived.
    agreement: OnceLock<Agreement>,
    sealer: OnceLock<Sealer>,
    rekey_needed: Arc<Notify>,
}

impl Tunnel {
    /// Wraps an authenticated connection.
    pub(super) fn new(connection: Connection, expected_mtu: usize) -> Self {
        Self {
            expected_mtu: expected_mtu.min(connection.max_datagram_size()),
            connection,
            agreement: OnceLock::new(),
            sealer: OnceLock::new(),
            rekey_needed: Arc::default(),
        }
    }

    /// Returns the underlying QUIC connection.
    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Prepares to send as the two greetings agree. `max_packets` is the limit per key.
    pub(super) fn agree(&self, own: Greeting, theirs: Greeting, max_packets: u64) {
        let agreement = self.agreement.get_or_init(|| own.agree(theirs));
        let Some(cipher) = agreement.cipher else { return self.test_full_size(own) };

        let shortest = usize::from(MIN_UDP_PAYLOAD) - cipher::OVERHEAD;
        let target = usize::from(own.mtu.min(theirs.mtu));
        let probe = Probe::new(shortest, self.expected_mtu + self.excess(), target + self.excess(), Instant::now());

        let rekey_needed = self.rekey_needed.clone();
        if let Some(sealer) = Sealer::new(&self.connection, cipher, theirs.key_id, probe, rekey_needed, max_packets) {
            self.sealer.get_or_init(|| sealer);
        }
    }

    /// Lets quinn notice a small path MTU to a peer that answers no probes, before it costs pod packets.
    fn test_full_size(&self, own: Greeting) {
        let full_size = self.connection.max_datagram_size();
        if self.expected_mtu >= full_size {
            return;
        }

        let large_and_small = [own.to_bytes(full_size).into(), Bytes::new()];
        for _ in 0..BLACK_HOLE_LOSSES {
            let _ = self.connection.send(&large_and_small, self.expected_mtu);
        }
    }

    fn uses_quic(&self) -> bool {
        self.agreement.get().is_none_or(|agreement| agreement.uses_quic)
    }

    /// Returns how much larger a probe must be than the pod packets that it stands for.
    fn excess(&self) -> usize {
        if self.uses_quic() { QUIC_EXCESS } else { 0 }
    }

    /// Returns whether the peer accepts partial checksums in QUIC datagrams.
    pub(super) fn allows_partial(&self) -> bool {
        self.agreement.get().is_some_and(|agreement| agreement.allows_partial)
    }

    /// Returns the sealer for pod packets, or `None` if they are QUIC datagrams.
    pub(super) fn packet_sealer(&self) -> Option<&Sealer> {
        if self.uses_quic() { None } else { self.sealer() }
    }

    /// Returns the sealer, if there is one and its key is not exhausted.
    pub(super) fn sealer(&self) -> Option<&Sealer> {
        self.sealer.get().filter(|sealer| !sealer.is_exhausted())
    }

    /// Notified when a key has reached half of its packet limit.
    pub(super) fn rekey_needed(&self) -> &Notify {
        &self.rekey_needed
    }

    /// Returns the peer's address.
    pub(super) fn address(&self) -> SocketAddr {
        self.path().to
    }

    pub(super) fn path(&self) -> UdpPath {
        self.connection.path()
    }

    pub(super) fn round_trip(&self) -> Duration {
        self.connection.inspect(quinn_proto::Connection::rtt)
    }

    /// Returns whether the connection is not known to be closed.
    pub(super) fn is_open(&self) -> bool {
        self.connection.is_open()
    }

    /// Returns the size of the largest pod packet that the path carries, or 0 if datagrams are unavailable.
    pub(super) fn limit(&self) -> usize {
        match self.sealer() {
            Some(sealer) => sealer.limit() - self.excess(),
            None => self.connection.max_datagram_size(),
        }
    }

    /// Sends an empty datagram, which a live peer acknowledges.
    pub(super) fn send_liveness_probe(&self) {
        // A send failure shows up as a missing acknowledgement.
        let _ = self.connection.send(&[Bytes::new()], self.limit().min(self.expected_mtu));
    }

    /// Returns the number of ACK frames received.
    pub(super) fn acknowledgements(&self) -> u64 {
        self.connection.inspect(|quic| quic.stats().frame_rx.acks)
    }

    pub(super) fn send_greeting(&self, own: Greeting, copies: usize) {
        let greetings = vec![own.to_bytes(self.expected_mtu).into(); copies];

        // A send failure shows up as the peer's timeout.
        let _ = self.connection.send(&greetings, self.expected_mtu);
    }

    /// Waits for the peer's greeting and drops any earlier datagrams.
    pub(super) async fn receive_greeting(&self) -> Result<Greeting, GreetingError> {
        let greeting = async {
            loop {
                let packet = self.connection.read_datagram().await?;
                if let Some(greeting) = Greeting::read(&packet) {
                    return Ok(greeting);
                }
            }
        };
        timeout(GREETING_TIMEOUT, greeting).await.unwrap_or_else(|_| {
            self.close(code::NO_GREETING, "greeting timed out");
            Err(GreetingError::Timeout(self.expected_mtu))
        })
    }

    /// Closes the connection with a reason for the peer.
    pub(super) fn close(&self, code: VarInt, reason: &str) {
        self.connection.close(code, reason);
    }

    /// Waits for the connection to close and returns the reason.
    pub(super) async fn closed(&self) -> ConnectionError {
        self.connection.closed().await
    }
}
