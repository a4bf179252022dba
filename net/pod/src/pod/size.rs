//! How long a pod's packets may be. Main function: [`packet_size`].

use std::{fs, net::IpAddr, ops::RangeInclusive};

/// What IPv6, UDP and QUIC put around a pod's packet on its way to another node, in bytes.
const AROUND: u16 = 40 + 8 + 38;

/// AES works on so many bytes at a time; a rest costs as much as several.
const BLOCK: u16 = 16;

/// From what every IPv6 link carries to what fits jumbo frames.
const SIZES: RangeInclusive<u16> = 1280..=(9000 - AROUND) / BLOCK * BLOCK;

/// As long as the network device takes that has the node's addresses, in bytes. A way that takes less is found by the tunnel.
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

/// What fits a device.
fn within(device: u32) -> u16 {
    let fits = u16::try_from(device).unwrap_or(u16::MAX).saturating_sub(AROUND);
    (fits / BLOCK * BLOCK).clamp(*SIZES.start(), *SIZES.end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_packets_fit_the_device_they_leave_by() {
        assert_eq!([1280, 1500, 9000, 65_536].map(within), [1280, 1408, 8912, 8912]);
        assert_eq!(packet_size(&["127.0.0.1".parse().expect("an address")]), 8912);
        assert_eq!(packet_size(&["192.0.2.77".parse().expect("an address")]), 1280, "nobody's");
    }
}
