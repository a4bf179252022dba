//! QUIC settings for the overlay endpoint: datagrams only, no congestion control, and usually a fixed packet size.
//!
//! Compared with the defaults, this measured four times the throughput at a quarter of the CPU. The inner traffic is
//! mostly TCP, which has its own congestion control. A second layer costs three quarters of the throughput as soon as
//! packets are lost.

use std::any::Any;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use net_cluster::transport::{endpoint_config, set_buffer_size};
use net_cluster::{BindError, Identity, bind};
use quinn::congestion::{Controller, ControllerFactory};
use quinn::{AckFrequencyConfig, MtuDiscoveryConfig, TransportConfig, VarInt};

/// Closes connections that were abandoned. A tunnel in use needs no keep-alive, because key rotation replaces it sooner.
/// The shorter of the two ends' timeouts applies, and a version with a shorter one sends its own keep-alives.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2 * 3600);

/// The initial estimate, which determines when a lost handshake is retransmitted.
const INITIAL_RTT: Duration = Duration::from_millis(50);

/// Maximum bytes in flight per peer, as a safeguard only. Allows 5 Gbit/s at a round-trip time of 100 ms.
const WINDOW: u64 = 64 << 20;

/// Send buffer per peer. It is empty unless a new path is being validated or the window is full.
const SEND_BUFFER: usize = 1 << 20;

/// Receive buffer per peer, for packets that arrive before the tunnel is in use.
const RECEIVE_BUFFER: usize = 4 << 20;

/// Datagrams per acknowledgement. Nothing waits for acknowledgements; they only bound the sender's bookkeeping.
const ACKNOWLEDGE_EVERY: u32 = 512;

/// Maximum acknowledgement delay. It is shorter than the interval between liveness probes.
pub(super) const ACKNOWLEDGE_AFTER: Duration = Duration::from_millis(20);

/// The bytes that quinn reserves per packet: type (1), connection ID (8), packet number (4), tag (16), and the datagram
/// frame's type and length (9).
pub(super) const OVERHEAD: u16 = 38;

/// Kernel socket buffer size in each direction. Holds a few milliseconds of traffic at full speed.
const SOCKET_BUFFER: usize = 8 << 20;

/// The minimum UDP payload that QUIC requires of a path (RFC 9000 §14).
pub(super) const MIN_UDP_PAYLOAD: u16 = 1200;

/// How long QUIC stays at the minimum size after it lost large packets. It is short, because ordinary packet loss can
/// look like a smaller path MTU.
const BLACK_HOLE_COOLDOWN: Duration = Duration::from_secs(1);

/// Returns the settings for pod packets of up to `mtu` bytes. Quinn starts at the full size, and the tunnel keeps its
/// packets within the path MTU. Quinn's own discovery matters only for a tunnel without exported keys, which has no probes.
pub(super) fn config(mtu: u16) -> Arc<TransportConfig> {
    let payload = udp_payload_size(mtu);

    let mut acknowledgements = AckFrequencyConfig::default();
    acknowledgements
        .ack_eliciting_threshold(VarInt::from_u32(ACKNOWLEDGE_EVERY))
        // Nothing is retransmitted, so a gap is no reason to acknowledge sooner.
        .reordering_threshold(VarInt::from_u32(0))
        .max_ack_delay(Some(ACKNOWLEDGE_AFTER));

    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(payload).minimum_change(1).black_hole_cooldown(BLACK_HOLE_COOLDOWN);

    let mut config = TransportConfig::default();
    config
        .max_idle_timeout(Some(IDLE_TIMEOUT.try_into().expect("2 h fits in QUIC's 62-bit millisecond field")))
        .initial_rtt(INITIAL_RTT)
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .mtu_discovery_config(Some(discovery))
        .initial_mtu(payload)
        .ack_frequency_config(Some(acknowledgements))
        .congestion_controller_factory(Arc::new(FixedWindow))
        .datagram_send_buffer_size(SEND_BUFFER)
        .datagram_receive_buffer_size(Some(RECEIVE_BUFFER));
    Arc::new(config)
}

/// Returns the endpoint settings. See [`crate::transport`] for how restarts are handled.
pub(super) fn endpoint(identity: &Identity, mtu: u16) -> quinn::EndpointConfig {
    let mut config = endpoint_config(identity);
    config.max_udp_payload_size(udp_payload_size(mtu)).expect("within QUIC's bounds: 1200 to 65527 bytes");
    config
}

/// Returns the UDP payload size for a packet of `mtu` bytes.
pub(super) fn udp_payload_size(mtu: u16) -> u16 {
    mtu.saturating_add(OVERHEAD).clamp(MIN_UDP_PAYLOAD, 65_527)
}

/// Binds the overlay port and enlarges its buffers as far as the kernel allows.
pub(super) fn socket(address: SocketAddr) -> Result<UdpSocket, BindError> {
    let socket = bind(address, "--pods-listen")?;
    set_buffer_size(&socket, SOCKET_BUFFER).map_err(|error| BindError::Io {
        address,
        flag: "--pods-listen",
        source: io::Error::from(error),
    })?;
    Ok(socket)
}

/// A congestion controller with a fixed, very large window.
#[derive(Clone, Debug)]
struct FixedWindow;

impl ControllerFactory for FixedWindow {
    fn build(self: Arc<Self>, _: Instant, _: u16) -> Box<dyn Controller> {
        Box::new(Self)
    }
}

impl Controller for FixedWindow {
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
