//! The tunnel to one peer: a mutually authenticated QUIC connection. Packets are sent as encrypted datagrams alongside
//! it, or as QUIC datagrams if the peer supports nothing else.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use quinn::{Connection, ConnectionError, SendDatagramError, VarInt};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::sealed::{Offer, Sealer};

/// Maximum packets per batch, slightly more than a 64 KiB GSO packet has.
pub(super) const BATCH: usize = 64;

/// A tunnel that accepts no packet for this long is treated as stuck, so that it does not block other tunnels.
const SEND_TIMEOUT: Duration = Duration::from_millis(20);

/// The first byte of a greeting, which no IP packet starts with. It is followed by the sender's instance ID (8 bytes,
/// big-endian), its [`Offer`] and zero padding to full packet size.
///
/// Each side starts using a tunnel once it receives the greeting. That proves that the peer authorized it and that the
/// path carries full-size packets.
const GREETING: u8 = 0;

/// A greeting takes one round trip. If it is lost, a new connection is needed.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);

/// An error from exchanging greetings.
#[derive(Debug, thiserror::Error)]
pub(super) enum GreetingError {
    /// The peer closed the connection.
    #[error(transparent)]
    Closed(#[from] ConnectionError),
    /// The greeting could not be sent.
    #[error(transparent)]
    Send(#[from] SendDatagramError),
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

/// The first message on a tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Greeting {
    /// Identifies the sender's process.
    pub(super) instance: u64,
    /// `None` from an older version.
    pub(super) offer: Option<Offer>,
}

/// An authenticated connection to a peer.
#[derive(Debug)]
pub(super) struct Tunnel {
    connection: Connection,
    is_stuck: AtomicBool,
    /// Set once the peer's offer has arrived.
    sealer: OnceLock<Sealer>,
    rekey_needed: Arc<Notify>,
}

impl Tunnel {
    /// Wraps an authenticated connection.
    pub(super) fn new(connection: Connection) -> Self {
        Self { connection, is_stuck: AtomicBool::new(false), sealer: OnceLock::new(), rekey_needed: Arc::default() }
    }

    /// Returns the underlying QUIC connection.
    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Starts sending encrypted datagrams as the peer offered. `longest` is the local MTU and `max_packets` is the
    /// limit per key.
    pub(super) fn seal(&self, offer: Offer, longest: u16, max_packets: u64) {
        if let Some(sealed) =
            Sealer::new(&self.connection, offer, self.limit(), longest, self.rekey_needed.clone(), max_packets)
        {
            // A peer makes only one offer.
            let _ = self.sealer.set(sealed);
        }
    }

    /// Returns the sealer, if there is one and its key is not exhausted.
    pub(super) fn sealer(&self) -> Option<&Sealer> {
        self.sealer.get().filter(|sealed| !sealed.is_exhausted())
    }

    /// Notified when a key has reached half of its packet limit.
    pub(super) fn rekey_needed(&self) -> &Notify {
        &self.rekey_needed
    }

    /// Returns the peer's address.
    pub(super) fn address(&self) -> SocketAddr {
        self.connection.remote_address()
    }

    /// Returns whether the connection is not known to be closed.
    pub(super) fn is_open(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    /// Returns the maximum QUIC datagram size, or 0 if datagrams are unavailable.
    pub(super) fn limit(&self) -> usize {
        self.connection.max_datagram_size().unwrap_or(0)
    }

    /// Sends an empty datagram, which a live peer acknowledges.
    pub(super) fn send_liveness_probe(&self) {
        // A send failure shows up as a missing acknowledgement.
        let _ = self.connection.send_datagram(Bytes::new());
    }

    /// Returns the number of ACK frames received.
    pub(super) fn acknowledgements(&self) -> u64 {
        self.connection.stats().frame_rx.acks
    }

    /// Sends the greeting. The instance ID is a random number that is fixed for the life of the process.
    pub(super) fn send_greeting(&self, own: Greeting) -> Result<(), GreetingError> {
        let mut greeting = vec![GREETING];
        greeting.extend_from_slice(&own.instance.to_be_bytes());
        greeting.extend_from_slice(&own.offer.map_or([0; Offer::LENGTH], Offer::to_bytes));
        greeting.resize(self.limit().max(greeting.len()), 0);
        Ok(self.connection.send_datagram(greeting.into())?)
    }

    /// Waits for the peer's greeting and drops any earlier datagrams.
    pub(super) async fn receive_greeting(&self) -> Result<Greeting, GreetingError> {
        let greeting = async {
            loop {
                let packet = self.connection.read_datagram().await?;
                if let Some((&GREETING, rest)) = packet.split_first()
                    && let Some((instance, rest)) = rest.split_first_chunk()
                {
                    return Ok(Greeting { instance: u64::from_be_bytes(*instance), offer: Offer::read(rest) });
                }
            }
        };
        timeout(GREETING_TIMEOUT, greeting).await.unwrap_or_else(|_| {
            self.close(code::NO_GREETING, "greeting timed out");
            Err(GreetingError::Timeout(self.limit()))
        })
    }

    /// Sends packets in order, waiting briefly if the tunnel is full. Returns the number that were not sent.
    pub(super) async fn send(&self, packets: &mut Vec<Bytes>) -> usize {
        let count = packets.len();
        let length = packets.first().map_or(0, Bytes::len);
        if self.is_stuck.load(Ordering::Relaxed) && self.connection.datagram_send_buffer_space() < length {
            packets.clear();
            return count;
        }
        let mut sent = 0;
        let sending = async {
            for packet in packets.drain(..) {
                match self.connection.send_datagram_wait(packet).await {
                    Ok(()) => sent += 1,
                    Err(SendDatagramError::TooLarge) => {}
                    Err(_) => return,
                }
            }
        };
        let is_stuck = timeout(SEND_TIMEOUT, sending).await.is_err();
        self.is_stuck.store(is_stuck, Ordering::Relaxed);
        count - sent
    }

    /// Receives between one and [`BATCH`] packets.
    pub(super) async fn receive(&self, batch: &mut Vec<Bytes>) -> Result<(), ConnectionError> {
        batch.push(self.connection.read_datagram().await?);
        while batch.len() < BATCH {
            match self.connection.read_datagram().now_or_never() {
                Some(Ok(packet)) => batch.push(packet),
                _ => break,
            }
        }
        Ok(())
    }

    /// Closes the connection with a reason for the peer.
    pub(super) fn close(&self, code: VarInt, reason: &str) {
        self.connection.close(code, reason.as_bytes());
    }

    /// Waits for the connection to close and returns the reason.
    pub(super) async fn closed(&self) -> ConnectionError {
        self.connection.closed().await
    }
}
