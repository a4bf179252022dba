//! Decides from the kernel's socket tables whether a pod listens on a port. **Stable wire format**: JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// The target ports on which one node's pods accept nothing, by the pod's UID.
pub type ClosedPorts = BTreeMap<String, BTreeSet<ClosedPort>>;

/// A target port on which a pod accepts nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClosedPort {
    /// The protocol.
    pub transport: Transport,
    /// The port's number in the pod.
    pub port: u16,
    /// The finding, which is never [`Listener::Open`].
    pub listener: Listener,
}

/// A protocol whose sockets can be checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl Transport {
    /// Reads the `protocol` field of a port. Returns `None` for SCTP.
    pub fn of(protocol: &str) -> Option<Self> {
        match protocol {
            "" | "TCP" => Some(Self::Tcp),
            "UDP" => Some(Self::Udp),
            _ => None,
        }
    }
}

/// Whether a port accepts traffic from outside its pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Listener {
    /// A socket accepts it.
    Open,
    /// A socket has the port, but only on a loopback address.
    LoopbackOnly,
    /// No socket has the port on the pod's address.
    Closed,
}

impl Listener {
    /// Finds the listener for a port on any of a pod's addresses.
    pub fn find(sockets: &[SocketAddr], addresses: &[IpAddr], port: u16) -> Self {
        let mut bound = sockets.iter().filter(|socket| socket.port() == port).map(|socket| socket.ip().to_canonical());

        // The tables do not show IPV6_V6ONLY, so `::` counts for both families.
        let accepts = |ip: IpAddr| {
            let covers_family = ip.is_ipv6() || addresses.iter().any(IpAddr::is_ipv4);
            addresses.contains(&ip) || (ip.is_unspecified() && covers_family)
        };

        if bound.clone().any(accepts) {
            Self::Open
        } else if bound.any(|ip| ip.is_loopback()) {
            Self::LoopbackOnly
        } else {
            Self::Closed
        }
    }

    /// Returns the finding as a clause.
    pub fn describe(self, transport: Transport, port: u16) -> String {
        let protocol = if transport == Transport::Tcp { "TCP" } else { "UDP" };

        match self {
            Self::Open => format!("{protocol} port {port} is open"),
            Self::LoopbackOnly => format!("the listener on {protocol} port {port} is bound only to localhost"),
            Self::Closed => format!("nothing listens on {protocol} port {port}"),
        }
    }
}

/// Parses a row of `/proc/net/tcp`, `tcp6`, `udp` or `udp6`. Returns the local address if the socket has no peer.
pub fn parse_listener(row: &str) -> Option<SocketAddr> {
    const HEX_DIGITS_PER_WORD: usize = 8;

    // The first column is the row's number.
    let mut columns = row.split_whitespace().skip(1);
    let (address, port) = columns.next()?.split_once(':')?;
    // The next column is the remote address, whose port is 0 if there is no peer.
    if !columns.next()?.ends_with(":0000") {
        return None;
    }

    // The kernel prints each 32-bit word of the address as a number in the host's byte order.
    let mut octets = Vec::new();
    for word in address.as_bytes().chunks(HEX_DIGITS_PER_WORD) {
        octets.extend(u32::from_str_radix(std::str::from_utf8(word).ok()?, 16).ok()?.to_ne_bytes());
    }

    let ip = match <[u8; 4]>::try_from(octets.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(octets).ok()?),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_listener_in_a_row() {
        for (local, peer_port, pod, expected) in [
            ("00000000:0050", "0000", "10.42.0.2", Listener::Open),
            ("02002A0A:0050", "0000", "10.42.0.2", Listener::Open),
            ("02002A0A:0050", "C001", "10.42.0.2", Listener::Closed),
            ("00000000:1F90", "0000", "10.42.0.2", Listener::Closed),
            ("00000000:0050", "0000", "fd00::2", Listener::Closed),
            ("0100007F:0050", "0000", "10.42.0.2", Listener::LoopbackOnly),
            ("00000000000000000000000000000000:0050", "0000", "10.42.0.2", Listener::Open),
            ("00000000000000000000000001000000:0050", "0000", "10.42.0.2", Listener::LoopbackOnly),
            ("0000000000000000FFFF00000100007F:0050", "0000", "10.42.0.2", Listener::LoopbackOnly),
            ("local_address", "0000", "10.42.0.2", Listener::Closed),
        ] {
            let sockets = Vec::from_iter(parse_listener(&format!("   0: {local} 00000000:{peer_port} 0A")));
            assert_eq!(Listener::find(&sockets, &[pod.parse().unwrap()], 80), expected, "{local} {pod}");
        }
    }
}
