//! Virtual addresses, which let QUIC use paths that are not plain UDP.
//!
//! They come from 0.0.0.0/8, which no member may have. Datagrams that arrive from that range are dropped.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};

use crate::NodeId;

/// The port of every virtual address. QUIC rejects port 0.
const PORT: u16 = 1;

/// This bit distinguishes the address of a TCP stream from that of a member.
const STREAM: u32 = 1 << 23;

/// The IPv6 scope that marks a [`through_relay`] address. No interface has this index.
const RELAYED: u32 = u32::MAX;

/// Returns whether an address stands for a member or a TCP stream.
pub fn is_virtual(address: SocketAddr) -> bool {
    matches!(address.ip().to_canonical(), IpAddr::V4(ip) if ip.octets()[0] == 0)
}

/// Returns the address of the nth member that this process has used.
pub(super) fn of_member(index: u32) -> SocketAddr {
    // The result lies between 0.0.0.0 and the first address of a stream, and is neither.
    (Ipv4Addr::from(index % (STREAM - 1) + 1), PORT).into()
}

/// Returns the address of the nth TCP stream.
pub(super) fn of_stream(index: u32) -> SocketAddr {
    (Ipv4Addr::from(STREAM | (index % STREAM)), PORT).into()
}

pub(super) fn is_stream(address: SocketAddr) -> bool {
    matches!(address.ip().to_canonical(), IpAddr::V4(ip) if (STREAM..2 * STREAM).contains(&ip.to_bits()))
}

/// Returns the address at which a handshake reaches `peer` through one particular relay.
pub(super) fn through_relay(peer: NodeId, relay: NodeId) -> SocketAddr {
    let ip = Ipv6Addr::from((u128::from(peer.0) << 64) | u128::from(relay.0));
    SocketAddrV6::new(ip, PORT, 0, RELAYED).into()
}

/// Returns the peer and the relay of a [`through_relay`] address.
pub(super) fn peer_and_relay(address: SocketAddr) -> Option<(NodeId, NodeId)> {
    let SocketAddr::V6(address) = address else { return None };
    if address.scope_id() != RELAYED {
        return None;
    }

    let bits = address.ip().to_bits();
    let peer = NodeId((bits >> 64) as u64);
    let relay = NodeId(bits as u64);
    Some((peer, relay))
}

/// Returns the form in which an IPv6 socket reports an address.
pub(super) fn mapped(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(v4) => (v4.ip().to_ipv6_mapped(), v4.port()).into(),
        SocketAddr::V6(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_of_addresses_never_overlap() {
        for index in [0, 1, STREAM - 2, STREAM - 1, STREAM, u32::MAX] {
            let member = of_member(index);
            let stream = mapped(of_stream(index));
            assert!(is_virtual(member) && is_virtual(stream) && !member.ip().is_unspecified(), "{index}");
            assert_eq!((is_stream(member), is_stream(stream)), (false, true), "{index}");
        }

        let ids = (NodeId(u64::MAX), NodeId(7));
        assert_eq!(peer_and_relay(through_relay(ids.0, ids.1)), Some(ids));
        assert_eq!(peer_and_relay("[2001:db8::1]:1".parse().unwrap()), None);
    }
}
