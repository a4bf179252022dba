//! Encodes and parses ARP packets in Ethernet frames and neighbour discovery messages in ICMPv6. Does no I/O.

use std::net::{Ipv4Addr, Ipv6Addr};

use crate::netlink::Mac;

/// The EtherType of ARP.
pub(super) const ARP: u16 = 0x0806;

/// The Ethernet broadcast address.
const BROADCAST: Mac = [0xff; 6];

/// ARP header prefix for IPv4 over Ethernet: hardware type, protocol type and their address lengths.
const ARP_OVER_ETHERNET: [u8; 6] = [0, 1, 0x08, 0x00, 6, 4];

/// ARP operation codes.
const REQUEST: u8 = 1;
const REPLY: u8 = 2;

/// ICMPv6 types of RFC 4861.
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;

/// An ARP request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Request {
    mac: Mac,
    ip: Ipv4Addr,
    /// The address being resolved.
    pub(super) target: Ipv4Addr,
}

impl Request {
    /// Parses an Ethernet frame. Returns `None` if it is not an ARP request.
    pub(super) fn read(frame: &[u8]) -> Option<Self> {
        let arp = frame.get(14..42)?;
        let (begin, rest) = arp.split_at(6);
        let (operation, rest) = rest.split_at(2);
        if frame[12..14] != ARP.to_be_bytes() || begin != ARP_OVER_ETHERNET || operation != [0, REQUEST] {
            return None;
        }
        let ip = |at: usize| rest.get(at..at + 4)?.first_chunk::<4>().copied().map(Ipv4Addr::from);
        Some(Self { mac: *rest.first_chunk()?, ip: ip(6)?, target: ip(16)? })
    }

    /// Builds the reply that maps the target address to `own`.
    pub(super) fn reply(&self, own: Mac) -> Vec<u8> {
        arp(REPLY, (own, self.target), (self.mac, self.ip), self.mac)
    }
}

/// Builds a gratuitous ARP announcement (RFC 5227, section 3).
pub(super) fn announcement(own: Mac, ip: Ipv4Addr) -> Vec<u8> {
    arp(REQUEST, (own, ip), ([0; 6], ip), BROADCAST)
}

fn arp(operation: u8, from: (Mac, Ipv4Addr), to: (Mac, Ipv4Addr), receiver: Mac) -> Vec<u8> {
    let (from_ip, to_ip) = (from.1.octets(), to.1.octets());
    let parts: [&[u8]; 9] =
        [&receiver, &from.0, &ARP.to_be_bytes(), &ARP_OVER_ETHERNET, &[0, operation], &from.0, &from_ip, &to.0, &to_ip];
    parts.concat()
}

/// Returns the target of a neighbour solicitation, or `None` for any other ICMPv6 message.
pub(super) fn solicited(message: &[u8]) -> Option<Ipv6Addr> {
    let target = message.get(8..24)?.first_chunk::<16>()?;
    (message[..2] == [SOLICITATION, 0]).then(|| Ipv6Addr::from(*target))
}

/// Builds a solicited or unsolicited neighbour advertisement. The kernel adds the checksum.
pub(super) fn advertisement(own: Mac, target: Ipv6Addr, is_reply: bool) -> Vec<u8> {
    // The Override flag is always set. The Solicited flag is set for replies.
    let flags = if is_reply { 0x60 } else { 0x20 };
    let parts: [&[u8]; 4] = [&[ADVERTISEMENT, 0, 0, 0, flags, 0, 0, 0], &target.octets(), &[2, 1], &own];
    parts.concat()
}

/// Returns the solicited-node multicast group of an address (RFC 4291, section 2.7.1).
pub(super) fn solicited_group(ip: Ipv6Addr) -> Ipv6Addr {
    let [.., high, low] = ip.segments();
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | (high & 0xff), low)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_only_to_arp_requests() {
        let asker = ([9; 6], Ipv4Addr::new(10, 0, 0, 9));
        let target = Ipv4Addr::new(10, 0, 0, 240);
        let request_frame = arp(REQUEST, asker, ([0; 6], target), BROADCAST);
        let request = Request::read(&request_frame).unwrap();
        assert_eq!(request.target, target);
        let reply_frame = request.reply([2; 6]);
        assert_eq!(
            (reply_frame.len(), &reply_frame[..12], &reply_frame[20..22]),
            (42, &[[9; 6], [2; 6]].concat()[..], &[0, REPLY][..])
        );
        assert_eq!(Request::read(&reply_frame), None);
        for length in 0..request_frame.len() {
            assert_eq!(Request::read(&request_frame[..length]), None, "{length} bytes");
        }
    }

    #[test]
    fn parses_solicitation_target() {
        let target: Ipv6Addr = "fd00::12:3456".parse().unwrap();
        let mut request_frame = vec![0; 24];
        request_frame[0] = SOLICITATION;
        request_frame[8..].copy_from_slice(&target.octets());
        assert_eq!(solicited(&request_frame), Some(target));
        assert_eq!((solicited(&request_frame[..23]), solicited(&advertisement([2; 6], target, true))), (None, None));
        assert_eq!(solicited_group(target), "ff02::1:ff12:3456".parse::<Ipv6Addr>().unwrap());
    }
}
