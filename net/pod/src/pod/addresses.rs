//! The addresses of one pod CIDR.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// Offset of the node's own address. Offset 0 is the network address or the subnet-router anycast address (RFC 4291
/// §2.6.1).
const OVERLAY: u128 = 1;

/// Returns the node's overlay address, which is the first usable address of its pod CIDR and is never given to a pod.
/// Returns `None` if the CIDR cannot hold it and one pod, as with prefixes longer than `/30` (IPv4) or `/126` (IPv6).
pub fn overlay_address(range: IpNet) -> Option<IpAddr> {
    (last(range) > OVERLAY).then(|| at(range, OVERLAY))
}

/// Returns the address from which the node's ingress proxy connects to pods. The overlay address would not identify the
/// proxy, because NodePort traffic is translated to it.
pub fn ingress_address(range: IpNet) -> IpAddr {
    range.network()
}

/// Returns the address of the forwarding probe, or `None` if a pod may get it, as in a small IPv6 range.
pub(crate) fn probe_address(range: IpNet) -> Option<IpAddr> {
    (range.addr().is_ipv4() || Pool::new(range).is_inexhaustible()).then(|| range.broadcast())
}

/// A pool with more addresses never hands one out twice. An IPv6 `/64` is such a pool.
const EXHAUSTIBLE_MAX: u128 = 1 << 20;

/// The addresses of one CIDR that pods may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pool(IpNet);

impl Pool {
    pub(super) fn new(range: IpNet) -> Self {
        Self(range.trunc())
    }

    pub(super) fn range(self) -> IpNet {
        self.0
    }

    pub(super) fn contains(self, address: IpAddr) -> bool {
        self.0.contains(&address) && (OVERLAY + 1..=last(self.0)).contains(&offset(self.0, address))
    }

    pub(super) fn is_inexhaustible(self) -> bool {
        last(self.0) > EXHAUSTIBLE_MAX
    }

    /// Lists every address once, beginning after `latest` and wrapping around.
    pub(super) fn after(self, latest: Option<IpAddr>) -> impl Iterator<Item = IpAddr> {
        let range = self.0;
        let latest = latest.filter(|latest| self.contains(*latest)).map_or(OVERLAY, |latest| offset(range, latest));

        (latest + 1..=last(range)).chain(OVERLAY + 1..=latest).map(move |offset| at(range, offset))
    }

    /// Returns an address of an inexhaustible pool that is far from its beginning, and from those of other seeds.
    pub(super) fn distant_address(self, seed: u32) -> IpAddr {
        at(self.0, (u128::from(seed) + 1) * EXHAUSTIBLE_MAX % last(self.0))
    }
}

/// Returns the offset of the last address that a pod may have. This excludes the IPv4 broadcast address.
fn last(range: IpNet) -> u128 {
    match range {
        IpNet::V4(range) => u128::from(u32::from(range.broadcast()) - u32::from(range.network())).saturating_sub(1),
        IpNet::V6(range) => u128::from(range.broadcast()) - u128::from(range.network()),
    }
}

/// Returns the address at an offset from the start of the CIDR.
fn at(range: IpNet, offset: u128) -> IpAddr {
    match range {
        // Offsets are smaller than the CIDR's size, so they fit.
        IpNet::V4(range) => Ipv4Addr::from(u32::from(range.network()).wrapping_add(offset as u32)).into(),
        IpNet::V6(range) => Ipv6Addr::from(u128::from(range.network()).wrapping_add(offset)).into(),
    }
}

/// The inverse of [`at`], for an address within the CIDR.
fn offset(range: IpNet, address: IpAddr) -> u128 {
    match (range, address) {
        (IpNet::V4(range), IpAddr::V4(address)) => u128::from(u32::from(address) - u32::from(range.network())),
        (IpNet::V6(range), IpAddr::V6(address)) => u128::from(address) - u128::from(range.network()),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(text: &str) -> IpNet {
        text.parse().unwrap()
    }

    #[test]
    fn lists_pod_addresses_round_robin() {
        let rows = [
            ("10.42.1.0/24", "", "10.42.1.2 10.42.1.3 10.42.1.4"),
            ("10.42.1.0/29", "10.42.1.5", "10.42.1.6 10.42.1.2 10.42.1.3"),
            ("10.42.1.0/30", "10.42.1.2", "10.42.1.2"),
            ("10.42.1.0/30", "10.9.9.9", "10.42.1.2"),
            ("10.42.1.0/31", "", ""),
            ("10.42.1.0/32", "", ""),
            ("fd00::/64", "", "fd00::2 fd00::3 fd00::4"),
            ("fd00::/126", "", "fd00::2 fd00::3"),
            ("fd00::/128", "", ""),
        ];

        for (cidr, latest, expected) in rows {
            let addresses = Pool::new(range(cidr)).after(latest.parse().ok()).take(3);
            assert_eq!(addresses.map(|address| address.to_string()).collect::<Vec<_>>().join(" "), expected);
        }
    }

    #[test]
    fn the_overlay_address_is_the_first_usable_one() {
        for (text, expect) in
            [("10.42.1.0/24", Some("10.42.1.1")), ("fd00:1::/64", Some("fd00:1::1")), ("10.0.0.0/31", None)]
        {
            assert_eq!(overlay_address(range(text)), expect.map(|address| address.parse().unwrap()), "{text}");
        }
    }
}
