//! Validation of IP addresses and CIDRs in API fields, with upstream's error messages.
//!
//! Parsing is strict: leading zeros are rejected. Address allocation is not handled here.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::field::{Errors, Path};

/// Parses an IP address.
///
/// # Errors
/// Returns the message for a field error.
pub fn ip(text: &str) -> Result<IpAddr, &'static str> {
    text.parse().map_err(|_| "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)")
}

/// Parses a CIDR into its address, as written, and its prefix length in bits.
///
/// # Errors
/// Returns the message for a field error.
pub fn range(text: &str) -> Result<(IpAddr, u8), &'static str> {
    const WHY: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";
    let (address, length) = text.split_once('/').ok_or(WHY)?;
    let address: IpAddr = address.parse().map_err(|_| WHY)?;

    // Rust's parser also accepts a leading `+`.
    let is_decimal = !length.is_empty() && length.bytes().all(|byte| byte.is_ascii_digit());
    let bits: u8 = length.parse().ok().filter(|_| is_decimal).ok_or(WHY)?;

    let max_bits = if address.is_ipv4() { 32 } else { 128 };
    if bits > max_bits { Err(WHY) } else { Ok((address, bits)) }
}

/// Reports a valid CIDR that programs interpret differently: as its network, or as the one address. Earlier releases
/// accepted these, so call this from a ratcheted check.
pub(crate) fn check_unambiguous(text: &str, path: &Path<'_>, errors: &mut Errors) {
    let Ok((address, length)) = range(text) else { return };
    // Left-aligned in 128 bits, so that shifting out the prefix leaves the host bits in either family.
    let bits = match address {
        IpAddr::V4(four) => u128::from(four.to_bits()) << 96,
        IpAddr::V6(six) => six.to_bits(),
    };

    if address.to_canonical() != address {
        errors.invalid(path, text, "must not have an IPv4-mapped IPv6 address");
    } else if bits.checked_shl(length.into()).is_some_and(|host| host != 0) {
        errors.invalid(path, text, "must not have bits set beyond the prefix length");
    }
}

/// Returns the address at `offset` from a network address. The `kubernetes` Service uses offset 1 and DNS uses offset
/// 10.
#[must_use]
pub fn nth(first: IpAddr, offset: u32) -> IpAddr {
    match first {
        IpAddr::V4(first) => Ipv4Addr::from(u32::from(first).saturating_add(offset)).into(),
        IpAddr::V6(first) => Ipv6Addr::from(u128::from(first).saturating_add(offset.into())).into(),
    }
}

/// Returns a warning if a valid IPv6 address is not in canonical form. Such addresses can make controllers that compare
/// strings loop.
#[must_use]
pub fn non_canonical_warning(text: &str) -> Option<String> {
    let canonical = text.parse::<Ipv6Addr>().ok()?.to_string();
    (canonical != text).then(|| format!("IPv6 address {text:?} should be in RFC 5952 canonical format ({canonical:?})"))
}

/// Like [`non_canonical_warning`], for a CIDR.
#[must_use]
pub fn non_canonical_cidr_warning(text: &str) -> Option<String> {
    let (address, length) = text.split_once('/')?;
    let canonical = format!("{}/{length}", address.parse::<Ipv6Addr>().ok()?);
    (canonical != text)
        .then(|| format!("IPv6 CIDR value {text:?} should be in RFC 5952 canonical format ({canonical:?})"))
}

/// Returns why a user-supplied address must not receive traffic, or `None` if it may. See the special-purpose ranges of
/// [IPv4](https://www.iana.org/assignments/iana-ipv4-special-registry/) and
/// [IPv6](https://www.iana.org/assignments/iana-ipv6-special-registry/).
#[must_use]
pub fn special(address: IpAddr) -> Option<String> {
    let why = match address {
        _ if address.is_unspecified() => return Some(format!("may not be unspecified ({address})")),
        _ if address.is_loopback() => "may not be in the loopback range (127.0.0.0/8, ::1/128)",
        _ if is_link_local(address) => "may not be in the link-local range (169.254.0.0/16, fe80::/10)",
        _ if is_link_local_multicast(address) => {
            "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)"
        }
        _ => return None,
    };
    Some(why.to_owned())
}

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(four) => four.is_link_local(),
        IpAddr::V6(six) => six.is_unicast_link_local(),
    }
}

fn is_link_local_multicast(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(four) => four.octets()[..3] == [224, 0, 0],
        // Multicast (`ff`) with any flags and link-local scope (`2`).
        IpAddr::V6(six) => first_segment(six) & 0xff0f == 0xff02,
    }
}

const fn first_segment(six: Ipv6Addr) -> u16 {
    six.segments()[0]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_addresses_and_cidrs() {
        for (text, good) in
            [("10.0.0.1", true), ("::1", true), ("010.0.0.1", false), ("a", false), ("1.2.3.4/8", false)]
        {
            assert_eq!(ip(text).is_ok(), good, "{text}");
        }
        for (text, good) in [("10.0.0.0/8", true), ("fd00::/64", true), ("10.0.0.0/33", false), ("10.0.0.0", false)] {
            assert_eq!(range(text).is_ok(), good, "{text}");
        }
        assert!(range("10.0.0.0/+8").is_err());
    }

    #[test]
    fn reports_ambiguous_cidrs() {
        let is_reported = |text: &&str| {
            let mut errors = Errors::new();
            check_unambiguous(text, &Path::new("cidr"), &mut errors);
            !errors.is_empty()
        };
        assert!(["10.0.0.1/24", "1.0.0.0/0", "fd00::1/127", "::ffff:10.0.0.0/120"].iter().all(is_reported));
        assert!(!["10.0.0.0/24", "10.0.0.1/32", "0.0.0.0/0", "fd00::1/128", "malformed"].iter().any(is_reported));
    }

    #[test]
    fn nth_works_for_ipv4_and_ipv6() {
        for (first, tenth) in [("10.43.0.0", "10.43.0.10"), ("fd00:43::", "fd00:43::a")] {
            assert_eq!(nth(first.parse().expect("an address"), 10).to_string(), tenth);
        }
    }

    #[test]
    fn reports_special_addresses() {
        let check = |address: &str, word: Option<&str>| {
            let why = special(address.parse().expect("an address"));
            assert_eq!(why.as_deref().map(|why| word.is_some_and(|word| why.contains(word))), word.map(|_| true));
        };

        check("10.1.2.3", None);
        check("0.0.0.0", Some("unspecified (0.0.0.0)"));
        check("127.0.0.9", Some("loopback"));
        check("169.254.1.1", Some("link-local range"));
        check("fe80::1", Some("link-local range"));
        check("224.0.0.5", Some("multicast"));
        check("ff02::1", Some("multicast"));
    }
}
