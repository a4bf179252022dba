//! QUIC settings for the control endpoint: timers, windows and sockets.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use quinn::{AckFrequencyConfig, Connection, TransportConfig, VarInt};
use ring::hmac;

use crate::Identity;
use crate::crypto::key::sha256;

/// A connection for a single exchange, such as a join, is closed after this long without a packet.
const IDLE_TIMEOUT: Duration = Duration::from_secs(6);

/// The same for a durable connection. Retransmissions back off, so after a drop of 8 s the next may follow 16 s after
/// the first lost packet.
const DURABLE_IDLE_TIMEOUT: Duration = Duration::from_secs(25);

/// Keeps either kind of connection open while it waits for data.
const KEEP_ALIVE: Duration = Duration::from_millis(2200);

/// The initial estimate, which determines when a lost handshake is retransmitted. The default is meant for the
/// internet.
const INITIAL_RTT: Duration = Duration::from_millis(100);

/// Stream limit before a peer is authorized. A joining node needs one.
const STREAMS_UNAUTHORIZED: u32 = 1;

/// Maximum streams per member connection. Far more than Raft and one node's forwarded API connections need.
pub(crate) const STREAMS: u32 = 2048;

/// A member's initial stream limit, which grows with use. Quinn allocates memory for each granted stream (250 KiB at
/// the maximum), and each pair of members has several connections.
pub(crate) const INITIAL_STREAMS: u32 = 64;

/// Receive window per stream. A 16 MiB frame streams through it while it is read.
const STREAM_WINDOW: u32 = 2 << 20;

/// Receive window per connection, which bounds the memory that one peer can use.
pub(crate) const CONNECTION_WINDOW: u32 = 32 << 20;

/// Receive window before a peer is authorized: twice the maximum join request.
const CONNECTION_WINDOW_UNAUTHORIZED: u32 = 64 << 10;

/// Connection ID length in bytes. QUIC requires at least 8 for random IDs (RFC 9000 §5.1).
const ID_LENGTH: usize = 8;

/// Settings for dialing a connection for a single exchange.
pub(crate) fn dialing() -> Arc<TransportConfig> {
    dialing_unmonitored(IDLE_TIMEOUT)
}

/// Settings for dialing a [`super::pool::Durable`] connection.
pub(crate) fn dialing_durable() -> Arc<TransportConfig> {
    dialing_unmonitored(DURABLE_IDLE_TIMEOUT)
}

fn dialing_unmonitored(idle_timeout: Duration) -> Arc<TransportConfig> {
    let mut config = config(0, CONNECTION_WINDOW);
    config
        .max_idle_timeout(Some(idle_timeout.try_into().expect("seconds fit in QUIC's 62-bit millisecond field")))
        .keep_alive_interval(Some(KEEP_ALIVE));
    Arc::new(config)
}

/// Settings for dialing a pooled connection, which the [`crate::liveness::Monitor`] closes if it fails. The peer opens
/// no streams, because it dials its own connection.
pub(crate) fn dialing_monitored() -> Arc<TransportConfig> {
    Arc::new(config(0, CONNECTION_WINDOW))
}

/// Settings for the accepting side until it has authorized the peer. Only the dialer's idle timeout applies, so the
/// caller must limit how long a non-member stays connected.
pub(crate) fn accepting() -> Arc<TransportConfig> {
    Arc::new(config(STREAMS_UNAUTHORIZED, CONNECTION_WINDOW_UNAUTHORIZED))
}

/// Sends a packet that the member must acknowledge, or answer with a reset if it has lost the connection.
pub(crate) fn probe(connection: &Connection) {
    // Quinn has no call that sends a PING, but it announces every growth of the window with a MAX_DATA frame.
    connection.set_receive_window(VarInt::from_u32(CONNECTION_WINDOW - 1));
    connection.set_receive_window(VarInt::from_u32(CONNECTION_WINDOW));
}

/// Returns the settings that all connections share. `peer_streams` is how many streams the peer may open, and `window`
/// is the connection's receive window.
fn config(peer_streams: u32, window: u32) -> TransportConfig {
    // Acknowledge immediately. Most exchanges are one or two packets, and a delayed acknowledgement would wake both
    // ends again.
    let mut acknowledgements = AckFrequencyConfig::default();
    acknowledgements.ack_eliciting_threshold(VarInt::from_u32(0));

    let mut config = TransportConfig::default();
    config
        .ack_frequency_config(Some(acknowledgements))
        .max_idle_timeout(None)
        .initial_rtt(INITIAL_RTT)
        // Packets stay at QUIC's minimum of 1,200 bytes. With larger ones, a path MTU that shrinks would stall Raft
        // until quinn has seen several bursts of losses.
        .mtu_discovery_config(None)
        .max_concurrent_bidi_streams(VarInt::from_u32(peer_streams))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(window))
        .datagram_receive_buffer_size(None);
    config
}

/// Returns the endpoint settings. The stateless reset key is derived from the node's key, so a restarted node can reset
/// its old connections immediately (RFC 9000 §10.3) instead of letting them time out.
pub fn endpoint_config(identity: &Identity) -> quinn::EndpointConfig {
    let seed = sha256(&[b"mesh quic stateless reset 1", &identity.key().to_pkcs8()]);
    let mut config = quinn::EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &seed)));
    config.cid_generator(|| Box::new(RandomIds));

    // Peers must keep the fixed bit set, because it distinguishes QUIC packets from our encrypted datagrams.
    config.grease_quic_bit(false);
    config
}

/// Generates purely random connection IDs. Quinn's default IDs carry a per-process signature. Packets without it,
/// including those for the previous process, are dropped without a reset.
struct RandomIds;

impl quinn::ConnectionIdGenerator for RandomIds {
    fn generate_cid(&mut self) -> quinn::ConnectionId {
        quinn::ConnectionId::new(&rand::random::<[u8; ID_LENGTH]>())
    }

    fn cid_len(&self) -> usize {
        ID_LENGTH
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// Sets a socket's send and receive buffer sizes, as far as the kernel allows.
pub fn set_buffer_size(socket: &std::net::UdpSocket, bytes: usize) -> nix::Result<()> {
    // Exceeding the system's limit needs CAP_NET_ADMIN.
    let forced = setsockopt(socket, sockopt::RcvBufForce, &bytes)
        .and_then(|()| setsockopt(socket, sockopt::SndBufForce, &bytes));
    if forced.is_ok() {
        return Ok(());
    }

    setsockopt(socket, sockopt::RcvBuf, &bytes)?;
    setsockopt(socket, sockopt::SndBuf, &bytes)
}

/// An error from binding a UDP port.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another process has the port.
    #[error("{address}/udp is in use by another process: stop that, or choose another with {flag}")]
    InUse {
        /// The requested address.
        address: SocketAddr,
        /// The flag that sets the address.
        flag: &'static str,
    },
    /// Any other bind error.
    #[error("cannot listen on {address}/udp (set by {flag})")]
    Io {
        /// The requested address.
        address: SocketAddr,
        /// The flag that sets the address.
        flag: &'static str,
        /// The underlying error.
        source: io::Error,
    },
}

/// Binds a UDP port. `flag` is the command-line flag to name in errors.
///
/// # Errors
/// See [`BindError`].
pub fn bind(address: SocketAddr, flag: &'static str) -> Result<std::net::UdpSocket, BindError> {
    std::net::UdpSocket::bind(address).map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => BindError::InUse { address, flag },
        _ => BindError::Io { address, flag, source },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_in_use_error_names_address_and_flag() {
        let first = bind("127.0.0.1:0".parse().unwrap(), "--listen").unwrap();
        let address = first.local_addr().unwrap();
        let error = bind(address, "--listen").unwrap_err().to_string();
        assert!(error.contains(&address.to_string()) && error.contains("--listen"), "{error}");
    }
}
