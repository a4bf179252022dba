//! How long packets to a peer may be: as long as the first device on the way takes, and shorter where such were lost further on.
//! Main type: [`Widths`].
//!
//! A wide way has one size for good: to look for a better one all the time takes a burst of losses for a black hole. A way
//! whose long packets were lost begins with the shortest that QUIC allows, and feels its way up from there.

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

/// How long a way is taken for narrow by new connections.
const NARROW_FOR: Duration = Duration::from_secs(600);

/// Headers of IPv4 and UDP.
const HEADERS_V4: u16 = 28;

/// See the module.
#[derive(Debug)]
pub(super) struct Widths {
    /// Longest packet of a pod.
    mtu: u16,
    /// Where long packets were lost, and when.
    narrow: Mutex<HashMap<IpAddr, Instant>>,
}

impl Widths {
    pub(super) fn new(mtu: u16) -> Self {
        Self { mtu, narrow: Mutex::default() }
    }

    /// Settings of a connection that goes by one of these addresses.
    pub(super) fn transport(&self, addresses: &[SocketAddr], narrow: bool) -> Arc<TransportConfig> {
        let first = addresses.iter().filter_map(|address| first_device(*address)).min().unwrap_or(u16::MAX);
        let narrow = narrow || addresses.iter().any(|one| self.is_narrow(one.ip()));
        transport::config(transport::outer(self.mtu).min(first), narrow)
    }

    /// Whether all packets fit this limit.
    pub(super) fn fit(&self, limit: usize) -> bool {
        usize::from(self.mtu) <= limit
    }

    /// Long packets did not come through.
    pub(super) fn lost(&self, address: IpAddr) {
        self.narrow.lock().insert(address.to_canonical(), Instant::now());
    }

    fn is_narrow(&self, address: IpAddr) -> bool {
        let mut narrow = self.narrow.lock();
        narrow.retain(|_, at| at.elapsed() < NARROW_FOR);
        narrow.contains_key(&address.to_canonical())
    }
}

/// The longest UDP payload that the kernel knows to pass; of IPv6 it is not asked. Connecting sends nothing.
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
    fn a_way_is_narrow_once_something_was_lost_on_it() {
        let widths = Widths::new(1280);
        let [one, other] = ["192.0.2.1", "192.0.2.2"].map(|address| address.parse().expect("an address"));
        widths.lost("::ffff:192.0.2.1".parse().expect("an address"));
        assert_eq!([widths.is_narrow(one), widths.is_narrow(other)], [true, false]);
        assert!(first_device(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 9)).is_some_and(|payload| payload > 1400));
    }
}
