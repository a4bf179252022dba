//! Computes the pod MTU.

use std::{fs, net::IpAddr, ops::RangeInclusive};

/// Overlay overhead of IPv6, UDP and QUIC, in bytes.
const AROUND: u16 = 40 + 8 + 38;

/// The AES block size. A partial block costs as much as several full ones.
const BLOCK: u16 = 16;

/// From the minimum IPv6 MTU to the largest that fits a jumbo frame.
const SIZES: RangeInclusive<u16> = 1280..=(9000 - AROUND) / BLOCK * BLOCK;

/// Returns the pod MTU for the device that has the node's addresses. The overlay discovers smaller path MTUs itself.
#[must_use]
pub fn packet_size(addresses: &[IpAddr]) -> u16 {
    let links = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let own = links.filter(|link| {
        let address = link.address.as_ref();
        let v4 = address.and_then(|address| Some(IpAddr::from(address.as_sockaddr_in()?.ip())));
        let v6 = || address.and_then(|address| Some(IpAddr::from(address.as_sockaddr_in6()?.ip())));
        v4.or_else(v6).is_some_and(|address| addresses.contains(&address))
    });
    let read = |name: String| fs::read_to_string(format!("/sys/class/net/{name}/mtu")).ok()?.trim().parse::<u32>().ok();
    let device = own.filter_map(|link| read(link.interface_name)).min();
    device.map_or(*SIZES.start(), within)
}

/// Returns the pod MTU for a device MTU.
fn within(device: u32) -> u16 {
    let fits = u16::try_from(device).unwrap_or(u16::MAX).saturating_sub(AROUND);
    (fits / BLOCK * BLOCK).clamp(*SIZES.start(), *SIZES.end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_mtu_fits_device() {
        assert_eq!([1280, 1500, 9000, 65_536].map(within), [1280, 1408, 8912, 8912]);
        assert_eq!(packet_size(&["127.0.0.1".parse().expect("an address")]), 8912);
        assert_eq!(packet_size(&["192.0.2.77".parse().expect("an address")]), 1280, "nobody's");
    }
}
