//! Chooses the packet size for a connection: the outgoing device's MTU, or less if large packets were lost further
//! along the path.
//!
//! A healthy path uses a fixed size, because continuous discovery mistakes a burst of losses for a black hole. A path
//! that lost large packets starts at QUIC's minimum and runs path MTU discovery.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    sync::Arc,
    time::{Duration, Instant},
};

use nix::sys::socket::{getsockopt, sockopt};
use parking_lot::Mutex;
use quinn::TransportConfig;

use super::transport;

/// How long new connections use MTU discovery after large packets were lost.
const NARROW_FOR: Duration = Duration::from_secs(600);

/// Size of the IPv4 and UDP headers.
const HEADERS_V4: u16 = 28;

/// Tracks which peer addresses have a reduced path MTU.
#[derive(Debug)]
pub(super) struct Widths {
    /// The pod MTU.
    mtu: u16,
    /// When large packets were last lost, by address.
    narrow: Mutex<HashMap<IpAddr, Instant>>,
}

impl Widths {
    pub(super) fn new(mtu: u16) -> Self {
        Self { mtu, narrow: Mutex::default() }
    }

    /// Returns the transport settings for a connection to one of these addresses.
    pub(super) fn transport(&self, addresses: &[SocketAddr], narrow: bool) -> Arc<TransportConfig> {
        let first = addresses.iter().filter_map(|address| first_device(*address)).min().unwrap_or(u16::MAX);
        let narrow = narrow || addresses.iter().any(|one| self.is_narrow(one.ip()));
        transport::config(transport::outer(self.mtu).min(first), narrow)
    }

    /// Returns whether full-size pod packets fit in `limit`.
    pub(super) fn fit(&self, limit: usize) -> bool {
        usize::from(self.mtu) <= limit
    }

    /// Records that large packets to this address were lost.
    pub(super) fn lost(&self, address: IpAddr) {
        self.narrow.lock().insert(address.to_canonical(), Instant::now());
    }

    fn is_narrow(&self, address: IpAddr) -> bool {
        let mut narrow = self.narrow.lock();
        narrow.retain(|_, at| at.elapsed() < NARROW_FOR);
        narrow.contains_key(&address.to_canonical())
    }
}

/// Returns the largest UDP payload that the kernel's route allows, or `None` for IPv6. Connecting a UDP socket sends
/// nothing.
fn first_device(address: SocketAddr) -> Option<u16> {
    let address = SocketAddr::new(address.ip().to_canonical(), address.port());
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok().filter(|_| address.is_ipv4())?;
    socket.connect(address).ok()?;
    let packet = u16::try_from(getsockopt(&socket, sockopt::IpMtu).ok()?).unwrap_or(u16::MAX);
    Some(packet.saturating_sub(HEADERS_V4).max(transport::SHORTEST))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_marks_path_mtu_as_reduced() {
        let widths = Widths::new(1280);
        let [one, other] = ["192.0.2.1", "192.0.2.2"].map(|address| address.parse().expect("an address"));
        widths.lost("::ffff:192.0.2.1".parse().expect("an address"));
        assert_eq!([widths.is_narrow(one), widths.is_narrow(other)], [true, false]);
        assert!(first_device(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 9)).is_some_and(|payload| payload > 1400));
    }
}
