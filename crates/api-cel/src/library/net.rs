//! IP addresses and CIDR ranges. Spec: <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-ip-address-library>.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::meter::{Error, Meter, Outcome};
use crate::value::Value::{self, Bool, Cidr, Int, Ip, String as Text};

pub(super) const FUNCTIONS: &str = "cidr containsCIDR containsIP family ip ip.isCanonical isCIDR isCIDRv4
    isCIDRv6 isGlobalUnicast isIP isIPv4 isIPv6 isLinkLocalMulticast isLinkLocalUnicast isLoopback isUnspecified
    masked prefixLength";

pub(super) fn call(_: &Meter<'_>, name: &str, arguments: &[Value]) -> Outcome {
    // A name without the suffix `v4` or `v6` accepts both families.
    let is_of_family = |address: IpAddr| !name.ends_with(if address.is_ipv4() { "v6" } else { "v4" });
    Ok(match (name, arguments) {
        ("ip", [Cidr(address, _)]) => Ip(*address),
        ("ip", [value]) => Ip(address(value)?),
        ("cidr", [value]) => range(value).map(|(address, bits)| Cidr(address, bits))?,
        ("isIP" | "isIPv4" | "isIPv6", [Text(text)]) => Bool(parse_address(text).is_some_and(is_of_family)),
        ("isCIDR" | "isCIDRv4" | "isCIDRv6", [Text(text)]) => {
            Bool(parse_range(text).is_some_and(|(address, _)| is_of_family(address)))
        }
        ("ip.isCanonical", [value @ Text(text)]) => Bool(address(value)?.to_string() == **text),
        ("family", [Ip(address)]) => Int(if address.is_ipv4() { 4 } else { 6 }),
        ("isUnspecified", [Ip(address)]) => Bool(address.is_unspecified()),
        ("isLoopback", [Ip(address)]) => Bool(address.is_loopback()),
        ("isLinkLocalUnicast", [Ip(address)]) => Bool(is_link_local(*address)),
        ("isLinkLocalMulticast", [Ip(IpAddr::V4(address))]) => Bool(matches!(address.octets(), [224, 0, 0, _])),
        // Multicast (`ff`) with any flags and link-local scope (`2`).
        ("isLinkLocalMulticast", [Ip(IpAddr::V6(address))]) => Bool(address.segments()[0] & 0xff0f == 0xff02),
        ("isGlobalUnicast", [Ip(address)]) => {
            let is_special = address.is_unspecified() || address.is_loopback() || *address == Ipv4Addr::BROADCAST;
            Bool(!is_special && !address.is_multicast() && !is_link_local(*address))
        }
        ("prefixLength", [Cidr(_, bits)]) => Int((*bits).into()),
        ("masked", [Cidr(address, bits)]) => Cidr(masked(*address, *bits), *bits),
        ("containsIP", [Cidr(network, bits), other]) => Bool(masked(*network, *bits) == masked(address(other)?, *bits)),
        ("containsCIDR", [Cidr(network, bits), other]) => {
            let (other, other_bits) = range(other)?;
            Bool(other_bits >= *bits && masked(*network, *bits) == masked(other, *bits))
        }
        _ => return Err(Error::NoOverload),
    })
}

fn address(value: &Value) -> Outcome<IpAddr> {
    match value {
        Ip(address) => Ok(*address),
        Text(text) => parse_address(text).ok_or_else(|| match text.parse::<IpAddr>() {
            Ok(_) => format!("IPv4-mapped IPv6 address \"{text}\" is not allowed").into(),
            Err(_) => format!("IP Address \"{text:.100}\" parse error during conversion from string").into(),
        }),
        _ => Err(Error::NoOverload),
    }
}

fn range(value: &Value) -> Outcome<(IpAddr, u8)> {
    match value {
        Cidr(address, bits) => Ok((*address, *bits)),
        Text(text) => parse_range(text).ok_or_else(|| {
            format!("network address parse error during conversion from string: \"{text:.100}\"").into()
        }),
        _ => Err(Error::NoOverload),
    }
}

/// IPv4-mapped IPv6 addresses and zones are not allowed.
fn parse_address(text: &str) -> Option<IpAddr> {
    text.parse().ok().filter(|address: &IpAddr| address.to_canonical() == *address)
}

/// Parses a CIDR into its address and prefix length. The length may have neither a sign nor leading zeros.
fn parse_range(text: &str) -> Option<(IpAddr, u8)> {
    let (address, length) = text.split_once('/')?;
    let address = parse_address(address)?;
    let bits = length.parse::<u8>().ok()?;
    (bits <= if address.is_ipv4() { 32 } else { 128 } && bits.to_string() == length).then_some((address, bits))
}

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

fn masked(address: IpAddr, bits: u8) -> IpAddr {
    match address {
        IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits() & !u32::MAX.unbounded_shr(bits.into())).into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & !u128::MAX.unbounded_shr(bits.into())).into(),
    }
}
