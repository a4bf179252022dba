//! The address and node port ranges to allocate from. Within an IP family, the first range with a free value is used.
//!
//! Each range has a lower band for explicitly requested values, so that random allocations rarely collide with them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Minimum size of the lower band. Ranges of this size or smaller have no lower band.
const BAND_MIN: u128 = 16;

/// The size of a range's lower band.
#[derive(Clone, Copy)]
struct Band {
    max: u128,
    /// The band has at most this fraction of the range.
    divisor: u128,
}

const ADDRESS_BAND: Band = Band { max: 256, divisor: 16 };

const PORT_BAND: Band = Band { max: 128, divisor: 32 };

/// How many host bits an address range may have.
const HOST_BITS: std::ops::RangeInclusive<u32> = 2..=64;

/// Number of values to try in a band before it is considered full.
const MAX_PROBES: u128 = 65_536;

/// The Service address ranges and the node port range.
#[derive(Clone, Debug)]
pub struct Pools {
    addresses: Vec<Range>,
    ports: Range,
    /// The node port range as shown in error messages.
    pub(super) ports_text: String,
}

/// A configured range is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{value} is not a usable range: {why}")]
pub struct PoolError {
    /// The configured value.
    pub value: String,
    /// The reason that it is invalid.
    pub why: &'static str,
}

/// A range of consecutive values. The first `band` values are allocated at random only if the rest are in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Range {
    /// True for IPv4 addresses and for ports.
    is_ipv4: bool,
    first: u128,
    count: u128,
    band: u128,
}

impl Pools {
    /// Parses CIDR ranges (primary family first) and a port range such as `30000-32767`.
    ///
    /// # Errors
    /// Fails on the first invalid range.
    pub fn new(ranges: &[String], ports: &str) -> Result<Self, PoolError> {
        let addresses = ranges.iter().map(|range| Range::of_addresses(range)).collect::<Result<Vec<_>, _>>()?;

        let error = |why| PoolError { value: ports.to_owned(), why };
        let (first, last) = ports.split_once('-').ok_or_else(|| error("expected two ports separated by a dash"))?;
        let port = |text: &str| text.parse::<u16>().ok().filter(|port| *port != 0).map(u128::from);
        let (first, last) = port(first).zip(port(last)).ok_or_else(|| error("ports must be between 1 and 65535"))?;
        if last < first {
            return Err(error("the first port is greater than the last"));
        }

        let ipv4_ranges = addresses.iter().filter(|range| range.is_ipv4).count();
        if addresses.is_empty() || ipv4_ranges > 1 || addresses.len() - ipv4_ranges > 1 {
            return Err(PoolError {
                value: ranges.join(","),
                why: "specify at least one range, and at most one per IP family",
            });
        }

        Ok(Self {
            addresses,
            ports: Range::new(true, first, last - first + 1, PORT_BAND),
            ports_text: ports.to_owned(),
        })
    }

    /// Returns a copy with additional address ranges. Invalid ranges are skipped.
    pub(super) fn with(&self, more: &[String]) -> Self {
        let mut pools = self.clone();
        for range in more.iter().filter_map(|range| Range::of_addresses(range).ok()) {
            if !pools.addresses.contains(&range) {
                pools.addresses.push(range);
            }
        }
        pools
    }

    /// Returns the IP families of the ranges, primary family first.
    #[must_use]
    pub fn families(&self) -> Vec<&'static str> {
        let mut families: Vec<_> =
            self.addresses.iter().map(|range| if range.is_ipv4 { "IPv4" } else { "IPv6" }).collect();
        let first = families.first().copied();
        families.sort_by_key(|family| Some(*family) != first);
        families.dedup();
        families
    }

    pub(super) fn has_address(&self, ip: IpAddr) -> bool {
        self.addresses.iter().any(|range| range.is_ipv4 == ip.is_ipv4() && range.has(number(ip)))
    }

    pub(super) fn has_port(&self, port: i64) -> bool {
        u128::try_from(port).is_ok_and(|port| self.ports.has(port))
    }

    /// Returns a free address, starting the search at `random`.
    pub(super) fn allocate_address(&self, is_ipv4: bool, random: u64, free: impl Fn(IpAddr) -> bool) -> Option<IpAddr> {
        let address = |value: u128| match is_ipv4 {
            true => IpAddr::V4(Ipv4Addr::from(u32::try_from(value).unwrap_or_default())),
            false => IpAddr::V6(Ipv6Addr::from(value)),
        };
        let mut ranges = self.addresses.iter().filter(|range| range.is_ipv4 == is_ipv4);
        ranges.find_map(|range| range.find_free(random, |value| free(address(value)))).map(address)
    }

    /// Returns a free port, starting the search at `random`.
    pub(super) fn allocate_port(&self, random: u64, free: impl Fn(i64) -> bool) -> Option<i64> {
        let port = |value: u128| i64::try_from(value).unwrap_or_default();
        self.ports.find_free(random, |value| free(port(value))).map(port)
    }
}

fn number(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(v4) => u128::from(u32::from(v4)),
        IpAddr::V6(v6) => u128::from(v6),
    }
}

/// Returns how many of `count` values form the lower band.
fn band_size(count: u128, band: Band) -> u128 {
    if count <= BAND_MIN { 0 } else { (count / band.divisor).clamp(BAND_MIN, band.max) }
}

impl Range {
    fn new(is_ipv4: bool, first: u128, count: u128, band: Band) -> Self {
        Self { is_ipv4, first, count, band: band_size(count, band) }
    }

    /// Parses a CIDR range. Excludes the first address, and for IPv4 also the last.
    fn of_addresses(text: &str) -> Result<Self, PoolError> {
        let error = |why| PoolError { value: text.to_owned(), why };
        let (address, bits) = api::address::range(text).map_err(error)?;

        let is_ipv4 = address.is_ipv4();
        let width = if address.is_ipv4() { 32 } else { 128 };
        let host_bits = width - u32::from(bits);
        if !HOST_BITS.contains(&host_bits) {
            return Err(error("its prefix must be at most /30 for IPv4, and from /64 to /126 for IPv6"));
        }

        let size = 1u128 << host_bits;
        let base = number(address) & !(size - 1);

        // The band's size follows from the whole CIDR, including the excluded addresses.
        let band = band_size(size, ADDRESS_BAND);
        Ok(Self { is_ipv4, first: base + 1, count: size - 1 - u128::from(is_ipv4), band })
    }

    const fn has(&self, value: u128) -> bool {
        value >= self.first && value - self.first < self.count
    }

    /// Searches the upper band from a random offset, then the lower band.
    fn find_free(&self, random: u64, free: impl Fn(u128) -> bool) -> Option<u128> {
        let bands = [(self.first + self.band, self.count - self.band), (self.first, self.band)];
        bands.into_iter().filter(|(_, count)| *count > 0).find_map(|(first, count)| {
            let start = u128::from(random) % count;
            (0..count.min(MAX_PROBES)).map(|step| first + (start + step) % count).find(|value| free(*value))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pools(range: &str, ports: &str) -> Result<Pools, PoolError> {
        Pools::new(&[range.to_owned()], ports)
    }

    #[test]
    fn bands_match_kubernetes() {
        let check = |range: &str, first: &str, count: u128, band: u128| {
            let range = Range::of_addresses(range).expect("a range");
            let expect = number(first.parse().expect("an address"));
            assert_eq!((range.first, range.count, range.band), (expect, count, band));
        };
        check("10.43.0.0/16", "10.43.0.1", 65_534, 256);
        check("10.0.0.0/20", "10.0.0.1", 4094, 256);
        check("10.0.0.0/24", "10.0.0.1", 254, 16);
        check("10.0.0.0/28", "10.0.0.1", 14, 0);
        check("fd00::/108", "fd00::1", (1 << 20) - 1, 256);
        let ports = pools("10.0.0.0/24", "30000-32767").expect("ranges").ports;
        assert_eq!((ports.first, ports.count, ports.band), (30_000, 2768, 86));
    }

    #[test]
    fn allocates_from_upper_band_first() {
        let pools = pools("10.0.0.0/24", "30000-30099").expect("ranges");
        let text = |ip: Option<IpAddr>| ip.map(|ip| ip.to_string()).unwrap_or_default();
        assert_eq!(text(pools.allocate_address(true, 0, |_| true)), "10.0.0.17");
        assert_eq!(text(pools.allocate_address(true, 237, |_| true)), "10.0.0.254");
        let lower = |ip: IpAddr| number(ip) & 0xff <= 16;
        assert_eq!(text(pools.allocate_address(true, 3, lower)), "10.0.0.4");
        assert_eq!(pools.allocate_address(true, 3, |_| false), None);
        assert_eq!(pools.allocate_address(false, 3, |_| true), None);
        assert_eq!(pools.allocate_port(0, |_| true), Some(30_016));
    }

    #[test]
    fn falls_back_to_next_range_of_family() {
        let more = ["fd00::/112", "10.1.0.0/30", "10.0.0.0/30", "nonsense"].map(str::to_owned);
        let pools = pools("10.0.0.0/30", "1-2").expect("ranges").with(&more);
        assert_eq!((pools.families(), pools.addresses.len()), (vec!["IPv4", "IPv6"], 3));
        let above = |ip: IpAddr| number(ip) > number("10.0.255.255".parse().expect("an address"));
        assert_eq!(pools.allocate_address(true, 0, above).map(|ip| ip.to_string()).as_deref(), Some("10.1.0.1"));
        assert!(pools.has_address("fd00::7".parse().expect("an address")));
    }

    #[test]
    fn rejects_invalid_ranges() {
        for (range, ports) in
            [("10.0.0.0", "1-2"), ("10.0.0.0/32", "1-2"), ("10.0.0.0/24", "2-1"), ("10.0.0.0/24", "x")]
        {
            assert!(pools(range, ports).is_err(), "{range} {ports}");
        }
        assert!(Pools::new(&["10.0.0.0/24".into(), "10.1.0.0/24".into()], "1-2").is_err());
    }
}
