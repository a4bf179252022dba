//! Groups client addresses into the parties that get equal shares.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// An IPv4 address or an IPv6 prefix. The default stands for an unknown address.
///
/// It holds the upper half of an IPv6 address, or an IPv4 address within the reserved `::/32`, so that it fits an atomic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Source(pub(crate) u64);

impl Source {
    /// The first byte of a [preamble](Self::preamble). No TLS record starts with it.
    pub const PREAMBLE_TAG: u8 = 0xf1;

    /// Returns the source that an address belongs to.
    #[must_use]
    pub fn of(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V4(address) => Self(address.to_bits().into()),
            IpAddr::V6(address) => {
                let network = (address.to_bits() >> 64) as u64;
                Self(network & (u64::MAX << (64 - prefix_length(network))))
            }
        }
    }

    /// Returns the bytes with which a member names its client before it relays the client's TLS stream.
    #[must_use]
    pub fn preamble(self) -> [u8; 9] {
        let mut preamble = [Self::PREAMBLE_TAG; 9];
        preamble[1..].copy_from_slice(&self.0.to_be_bytes());
        preamble
    }

    /// Decodes the bytes that follow [`Self::PREAMBLE_TAG`].
    #[must_use]
    pub fn from_preamble(bytes: [u8; 8]) -> Self {
        Self(u64::from_be_bytes(bytes))
    }
}

/// Providers usually give a customer a /56 of the global range, `2000::/3`. Elsewhere a host can pick any address of
/// its /64.
fn prefix_length(network: u64) -> u32 {
    if network >> 61 == 1 { 56 } else { 64 }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match u32::try_from(self.0) {
            Ok(bits) => Ipv4Addr::from_bits(bits).fmt(f),
            Err(_) => write!(f, "{}/{}", Ipv6Addr::from_bits(u128::from(self.0) << 64), prefix_length(self.0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_ipv6_by_prefix() {
        for (address, expected) in [
            ("192.0.2.7", "192.0.2.7"),
            ("::ffff:192.0.2.7", "192.0.2.7"),
            ("2001:db8:1:2ff:a:b:c:d", "2001:db8:1:200::/56"),
            ("fd00:1:2:3::9", "fd00:1:2:3::/64"),
        ] {
            assert_eq!(Source::of(address.parse().unwrap()).to_string(), expected);
        }
    }

    #[test]
    fn preamble_matches_the_stored_sample() {
        let source = Source::of([192, 0, 2, 7].into());
        assert_eq!(source.preamble(), [0xf1, 0, 0, 0, 0, 192, 0, 2, 7]);
        assert_eq!(Source::from_preamble([0, 0, 0, 0, 192, 0, 2, 7]), source);
    }
}
