//! Chooses the first packet size of a tunnel: the outgoing device's MTU, or less if large packets were lost further
//! along the path.
//!
//! A healthy path starts at the full size. A path that lost large packets starts at QUIC's minimum and runs path MTU
//! discovery.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use net_cluster::router::is_virtual;
use nix::sys::socket::{getsockopt, sockopt};
use parking_lot::Mutex;

use super::transport;

/// How long new connections use MTU discovery after large packets were lost.
const REDUCED_MTU_TTL: Duration = Duration::from_secs(600);

/// Size of the IPv4 and UDP headers.
const HEADERS_V4: u16 = 28;

/// Tracks which peer addresses have a reduced path MTU.
#[derive(Debug)]
pub(super) struct PathMtus {
    /// The pod MTU.
    mtu: u16,
    /// When large packets were last lost, by address.
    reduced: Mutex<HashMap<IpAddr, Instant>>,
}

impl PathMtus {
    pub(super) fn new(mtu: u16) -> Self {
        Self { mtu, reduced: Mutex::default() }
    }

    /// Returns the size of the pod packets that the path to this address is expected to carry.
    pub(super) fn expected(&self, address: SocketAddr, use_minimum: bool) -> usize {
        // The path behind a virtual address can change at any time.
        let payload = if use_minimum || is_virtual(address) || self.is_reduced(address.ip()) {
            transport::MIN_UDP_PAYLOAD
        } else {
            transport::udp_payload_size(self.mtu).min(route_payload_limit(address).unwrap_or(u16::MAX))
        };
        usize::from(payload - transport::OVERHEAD)
    }

    /// Records that large packets to this address were lost.
    pub(super) fn record_loss(&self, address: IpAddr) {
        self.reduced.lock().insert(address.to_canonical(), Instant::now());
    }

    /// Returns whether large packets to this address were lost recently. Also forgets the expired losses.
    fn is_reduced(&self, address: IpAddr) -> bool {
        let mut reduced = self.reduced.lock();
        reduced.retain(|_, at| at.elapsed() < REDUCED_MTU_TTL);
        reduced.contains_key(&address.to_canonical())
    }
}

/// Returns the largest UDP payload that the kernel's route allows, or `None` for IPv6. Connecting a UDP socket sends
/// nothing.
fn route_payload_limit(address: SocketAddr) -> Option<u16> {
    let address = SocketAddr::new(address.ip().to_canonical(), address.port());
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok().filter(|_| address.is_ipv4())?;
    socket.connect(address).ok()?;

    let packet = u16::try_from(getsockopt(&socket, sockopt::IpMtu).ok()?).unwrap_or(u16::MAX);
    Some(packet.saturating_sub(HEADERS_V4).max(transport::MIN_UDP_PAYLOAD))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_marks_path_mtu_as_reduced() {
        let mtus = PathMtus::new(1280);
        let [one, other] = ["192.0.2.1", "192.0.2.2"].map(|address| address.parse().expect("an address"));
        mtus.record_loss("::ffff:192.0.2.1".parse().expect("an address"));

        assert_eq!([mtus.is_reduced(one), mtus.is_reduced(other)], [true, false]);
        assert!(
            route_payload_limit(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 9)).is_some_and(|payload| payload > 1400)
        );
    }
}
