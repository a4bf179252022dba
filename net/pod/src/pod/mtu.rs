//! Computes the pod MTU.

use std::fs;
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// Overlay overhead of IPv6, UDP and QUIC, in bytes.
const OVERHEAD: u16 = 40 + 8 + 38;

/// The AES block size. A partial block costs as much as several full ones.
const BLOCK: u16 = 16;

/// From the minimum IPv6 MTU to the largest that fits a jumbo frame.
const SIZES: RangeInclusive<u16> = 1280..=(9000 - OVERHEAD) / BLOCK * BLOCK;

/// Returns the pod MTU for the device that has the node's addresses. The overlay discovers smaller path MTUs itself.
#[must_use]
pub fn pod_mtu(addresses: &[IpAddr]) -> u16 {
    let links = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let own_links = links.filter(|link| {
        let address = link.address.as_ref();
        let v4 = address.and_then(|address| Some(IpAddr::from(address.as_sockaddr_in()?.ip())));
        let v6 = || address.and_then(|address| Some(IpAddr::from(address.as_sockaddr_in6()?.ip())));
        v4.or_else(v6).is_some_and(|address| addresses.contains(&address))
    });

    let read_mtu =
        |name: String| fs::read_to_string(format!("/sys/class/net/{name}/mtu")).ok()?.trim().parse::<u32>().ok();
    let device = own_links.filter_map(|link| read_mtu(link.interface_name)).min();
    device.map_or(*SIZES.start(), for_device)
}

/// Returns the pod MTU for a device MTU.
fn for_device(device: u32) -> u16 {
    let fits = u16::try_from(device).unwrap_or(u16::MAX).saturating_sub(OVERHEAD);
    (fits / BLOCK * BLOCK).clamp(*SIZES.start(), *SIZES.end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_mtu_fits_device() {
        assert_eq!([1280, 1500, 9000, 65_536].map(for_device), [1280, 1408, 8912, 8912]);
        assert_eq!(pod_mtu(&["127.0.0.1".parse().expect("an address")]), 8912);
        assert_eq!(pod_mtu(&["192.0.2.77".parse().expect("an address")]), 1280, "nobody's");
    }
}
