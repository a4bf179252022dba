//! QUIC as the control endpoint uses it: timers, windows and the sockets beneath.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use nix::sys::socket::{setsockopt, sockopt};
use quinn::{AckFrequencyConfig, TransportConfig, VarInt};
use ring::hmac;

use crate::{Identity, key::sha256};

/// A peer that says nothing for so long is taken for gone. Of two ends the one with less counts.
const IDLE_TIMEOUT: Duration = Duration::from_secs(6);

/// Up to the process' next second ([`crate::driver`]) that is three, so two fit the idle timeout; one that is lost is sent again. Two members have
/// up to ten connections, of which most carry nothing for long.
const KEEP_ALIVE: Duration = Duration::from_millis(2200);

/// First guess, which times the retransmission of a lost handshake; the default is for the open internet.
const INITIAL_RTT: Duration = Duration::from_millis(100);

/// Streams that a peer may have open before it has been judged: one, which a joiner needs.
const STREAMS_UNJUDGED: u32 = 1;

/// Streams that a member may have open per connection: far above raft's few and the API connections one node pipes.
pub(crate) const STREAMS: u32 = 2048;

/// Streams that it may have open at first. QUIC's library makes room for each that it grants, 250 KiB for the most, and each two members have
/// several connections; so more are granted as they are used.
pub(crate) const STREAMS_FIRST: u32 = 64;

/// Unread bytes per stream; a frame of 16 MiB passes through it while it is read.
const STREAM_WINDOW: u32 = 2 << 20;

/// Unread bytes per connection: what one peer can make this node hold.
pub(crate) const CONNECTION_WINDOW: u32 = 32 << 20;

/// The same before it has been judged: a join request, twice over.
const CONNECTION_WINDOW_UNJUDGED: u32 = 64 << 10;

/// Bytes of a connection id: QUIC asks for at least 8 where they are random (RFC 9000 §5.1).
const ID_LENGTH: usize = 8;

/// Of the end that dials. It alone keeps the connection alive, and its peer opens no streams: that dials its own.
pub(crate) fn dialing() -> Arc<TransportConfig> {
    config(0, CONNECTION_WINDOW, Some(KEEP_ALIVE))
}

/// Of the other end, until it has judged its peer.
pub(crate) fn accepting() -> Arc<TransportConfig> {
    config(STREAMS_UNJUDGED, CONNECTION_WINDOW_UNJUDGED, None)
}

fn config(peer_streams: u32, window: u32, keep_alive: Option<Duration>) -> Arc<TransportConfig> {
    // What was read is acknowledged at once. Most exchanges are a packet or two, and a later acknowledgement would wake both ends once more.
    let mut acknowledgements = AckFrequencyConfig::default();
    acknowledgements.ack_eliciting_threshold(VarInt::from_u32(0));
    let mut config = TransportConfig::default();
    config
        .ack_frequency_config(Some(acknowledgements))
        .max_idle_timeout(Some(IDLE_TIMEOUT.try_into().expect("6 s fit QUIC's 62 bits of milliseconds")))
        .keep_alive_interval(keep_alive)
        .initial_rtt(INITIAL_RTT)
        .max_concurrent_bidi_streams(VarInt::from_u32(peer_streams))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(window))
        .datagram_receive_buffer_size(None);
    Arc::new(config)
}

/// Endpoint settings. The reset key is derived from the node's key, so that a restarted node can tell its peers
/// at once that their old connections are gone (RFC 9000 §10.3), instead of leaving them to the idle timeout.
pub fn endpoint_config(identity: &Identity) -> quinn::EndpointConfig {
    let seed = sha256(&[b"mesh quic stateless reset 1", &identity.key().to_pkcs8()]);
    let mut config = quinn::EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &seed)));
    config.cid_generator(|| Box::new(RandomIds));
    // Peers are not told that they may clear the fixed bit: it tells their packets from sealed ones.
    config.grease_quic_bit(false);
    config
}

/// Random connection ids. The default ones carry a mark of the running process, and packets without it are dropped
/// unanswered, those for its predecessor among them.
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

/// Has the kernel keep so many bytes for a socket each way, as far as it allows.
pub fn enlarge(socket: &std::net::UdpSocket, bytes: usize) -> nix::Result<()> {
    let forced = setsockopt(socket, sockopt::RcvBufForce, &bytes)
        .and_then(|()| setsockopt(socket, sockopt::SndBufForce, &bytes));
    forced.or_else(|_| {
        setsockopt(socket, sockopt::RcvBuf, &bytes)?;
        setsockopt(socket, sockopt::SndBuf, &bytes)
    })
}

/// A UDP port could not be had.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Somebody else has it.
    #[error("{address}/udp is in use by another process: stop that, or choose another with {flag}")]
    InUse {
        /// The address asked for.
        address: SocketAddr,
        /// The flag that sets it.
        flag: &'static str,
    },
    /// The system refused otherwise.
    #[error("cannot listen on {address}/udp, which {flag} sets")]
    Io {
        /// The address asked for.
        address: SocketAddr,
        /// The flag that sets it.
        flag: &'static str,
        /// What the system said.
        source: io::Error,
    },
}

/// Binds the control port, naming the flag that set it where that fails.
///
/// # Errors
/// [`BindError`].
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
    fn a_port_in_use_is_told_with_its_address_and_flag() {
        let first = bind("127.0.0.1:0".parse().unwrap(), "--listen").unwrap();
        let address = first.local_addr().unwrap();
        let error = bind(address, "--listen").unwrap_err().to_string();
        assert!(error.contains(&address.to_string()) && error.contains("--listen"), "{error}");
    }
}
