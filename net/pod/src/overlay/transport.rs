//! QUIC as the pods' endpoint uses it: datagrams only, no congestion control of its own, and mostly one fixed packet size.
//!
//! Measured against the defaults, this carries four times as much for a quarter of the CPU. What travels inside is mostly TCP, which is
//! controlled already: a second control around it costs three quarters of the throughput as soon as packets are lost.

use std::{
    any::Any,
    io,
    net::{SocketAddr, UdpSocket},
    sync::Arc,
    time::{Duration, Instant},
};

use quinn::{
    AckFrequencyConfig, MtuDiscoveryConfig, TransportConfig, VarInt,
    congestion::{Controller, ControllerFactory},
};

use net_cluster::{
    BindError, Identity, bind,
    transport::{endpoint_config, enlarge},
};

/// Ends connections that nobody watches: [`liveness`](super::liveness) finds a dead peer long before. Of two ends' times the shorter counts; a
/// release that has a shorter one keeps the connection alive by itself.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Several fit the idle timeout, so that lost packets do not end a connection.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

/// First guess, which times the retransmission of a lost handshake.
const INITIAL_RTT: Duration = Duration::from_millis(50);

/// Bytes under way at most, per peer: a safeguard, not a control. 5 Gbit/s over a round trip of 100 ms.
const WINDOW: u64 = 64 << 20;

/// Bytes that wait to be sent, per peer: a few super-packets. More would only be delay.
const SEND_BUFFER: usize = 1 << 20;

/// Bytes that wait to be written to the TUN device, per peer.
const RECEIVE_BUFFER: usize = 4 << 20;

/// Datagrams that one acknowledgement covers: nobody waits for it, it only keeps the books short.
const ACKNOWLEDGE_EVERY: u32 = 64;

/// An acknowledgement comes after so long at the latest.
const ACKNOWLEDGE_AFTER: Duration = Duration::from_millis(5);

/// Bytes around a packet: type (1), connection id (8), packet number (4), tag (16), and the datagram frame's type and length (9).
const OVERHEAD: u16 = 38;

/// The kernel keeps so many bytes for the socket, each way: what arrives within a few ms at full speed.
const SOCKET_BUFFER: usize = 8 << 20;

/// The shortest UDP payload that QUIC demands of a path (RFC 9000 §14).
pub(super) const SHORTEST: u16 = 1200;

/// Settings of a connection whose UDP payloads are up to so many bytes long; of a `narrow` one it is found out how many.
pub(super) fn config(payload: u16, narrow: bool) -> Arc<TransportConfig> {
    let mut acknowledgements = AckFrequencyConfig::default();
    acknowledgements
        .ack_eliciting_threshold(VarInt::from_u32(ACKNOWLEDGE_EVERY))
        .max_ack_delay(Some(ACKNOWLEDGE_AFTER));
    let mut config = TransportConfig::default();
    config
        .max_idle_timeout(Some(IDLE_TIMEOUT.try_into().expect("60 s fit QUIC's 62 bits of milliseconds")))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .initial_rtt(INITIAL_RTT)
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .mtu_discovery_config(None)
        .initial_mtu(payload)
        .min_mtu(payload)
        .ack_frequency_config(Some(acknowledgements))
        .congestion_controller_factory(Arc::new(Uncontrolled))
        .datagram_send_buffer_size(SEND_BUFFER)
        .datagram_receive_buffer_size(Some(RECEIVE_BUFFER));
    if narrow {
        let mut discovery = MtuDiscoveryConfig::default();
        discovery.upper_bound(payload).minimum_change(1);
        config.initial_mtu(SHORTEST).min_mtu(SHORTEST).mtu_discovery_config(Some(discovery));
    }
    Arc::new(config)
}

/// Settings of the endpoint; see [`crate::transport`] for what it does about restarts.
pub(super) fn endpoint(identity: &Identity, mtu: u16) -> quinn::EndpointConfig {
    let mut config = endpoint_config(identity);
    config.max_udp_payload_size(outer(mtu)).expect("within QUIC's bounds: 1200 to 65527 bytes");
    config
}

/// A UDP payload that holds a packet of `mtu` bytes.
pub(super) fn outer(mtu: u16) -> u16 {
    mtu.saturating_add(OVERHEAD).clamp(SHORTEST, 65_527)
}

/// Binds the pods' port, with room for bursts as far as the kernel allows.
pub(super) fn socket(address: SocketAddr) -> Result<UdpSocket, BindError> {
    let socket = bind(address, "--pods-listen")?;
    enlarge(&socket, SOCKET_BUFFER).map_err(|error| BindError::Io {
        address,
        flag: "--pods-listen",
        source: io::Error::from(error),
    })?;
    Ok(socket)
}

/// A window that never closes in practice.
#[derive(Clone, Debug)]
struct Uncontrolled;

impl ControllerFactory for Uncontrolled {
    fn build(self: Arc<Self>, _: Instant, _: u16) -> Box<dyn Controller> {
        Box::new(Self)
    }
}

impl Controller for Uncontrolled {
    fn on_congestion_event(&mut self, _: Instant, _: Instant, _: bool, _: u64) {}

    fn on_mtu_update(&mut self, _: u16) {}

    fn window(&self) -> u64 {
        WINDOW
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        WINDOW
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
