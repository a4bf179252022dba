//! Encodes and parses ARP packets in Ethernet frames and neighbour discovery messages in ICMPv6. Does no I/O.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::claim::{Priority, Probe};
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

/// Option types of RFC 4861 and RFC 3971.
const SOURCE_MAC: u8 = 1;
const TARGET_MAC: u8 = 2;
const NONCE: u8 = 14;

/// Flags of an advertisement.
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;

/// The first byte of a [`Probe`].
const PROBE_TAG: u8 = 0x4e;

/// The flags in the second byte of a [`Probe`].
const IS_HOLDER: u8 = 1;
const HAS_MAJORITY: u8 = 2;
const IS_SERVED: u8 = 4;

/// The offset of the EtherType, which follows two Ethernet addresses.
const ETHER_TYPE_AT: usize = 12;

/// The length of an Ethernet address and an IPv4 address in an ARP packet.
const ARP_ADDRESSES_LENGTH: usize = 10;

/// Offsets in a neighbour discovery message, which starts with its type and code.
const FLAGS_AT: usize = 4;
const TARGET_AT: usize = 8;

/// The offset of the nonce option in a message from [`solicitation`].
const NONCE_AT: usize = 32;

/// A probe takes the place of ARP's target hardware address or of a solicitation's nonce, which other machines ignore.
/// **Stable wire format.**
impl Probe {
    fn encode(self) -> [u8; 6] {
        let Priority { is_served, has_majority, rank } = self.priority;
        let flag = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        let flags = flag(self.is_holder, IS_HOLDER) | flag(has_majority, HAS_MAJORITY) | flag(is_served, IS_SERVED);

        [PROBE_TAG, flags, rank[0], rank[1], rank[2], rank[3]]
    }

    /// Returns `None` if the bytes are not a probe.
    fn decode([tag, flags, rank @ ..]: [u8; 6]) -> Option<Self> {
        let priority = Priority { is_served: flags & IS_SERVED != 0, has_majority: flags & HAS_MAJORITY != 0, rank };
        (tag == PROBE_TAG).then_some(Self { priority, is_holder: flags & IS_HOLDER != 0 })
    }
}

/// An ARP request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Request {
    mac: Mac,
    ip: Ipv4Addr,
    /// The address being resolved.
    pub(super) target: Ipv4Addr,
    pub(super) probe: Option<Probe>,
}

impl Request {
    /// Parses an Ethernet frame. Returns `None` if it is not an ARP request.
    pub(super) fn read(frame: &[u8]) -> Option<Self> {
        let [(mac, ip), (target_mac, target)] = read_arp(frame, REQUEST)?;
        let probe = Probe::decode(target_mac).filter(|_| ip.is_unspecified());

        Some(Self { mac, ip, target, probe })
    }

    /// Builds the reply that maps the target address to `own`.
    pub(super) fn reply(&self, own: Mac) -> Vec<u8> {
        arp(REPLY, (own, self.target), (self.mac, self.ip), self.mac)
    }
}

/// Returns the sender and the target of an ARP packet with this operation.
fn read_arp(frame: &[u8], operation: u8) -> Option<[(Mac, Ipv4Addr); 2]> {
    let body = frame.get(ETHER_TYPE_AT..)?.strip_prefix(&ARP.to_be_bytes())?.strip_prefix(&ARP_OVER_ETHERNET)?;
    let addresses = body.strip_prefix(&[0, operation])?;

    let pair = |offset: usize| {
        let (mac, rest) = addresses.get(offset..)?.split_first_chunk()?;
        Some((*mac, Ipv4Addr::from(*rest.first_chunk::<4>()?)))
    };
    Some([pair(0)?, pair(ARP_ADDRESSES_LENGTH)?])
}

/// Builds an ARP probe, which changes no neighbour's cache (RFC 5227, section 2.1.1).
pub(super) fn arp_probe(own: Mac, ip: Ipv4Addr, probe: Probe) -> Vec<u8> {
    arp(REQUEST, (own, Ipv4Addr::UNSPECIFIED), (probe.encode(), ip), BROADCAST)
}

/// Returns the sender of a reply to an ARP probe from `own`.
pub(super) fn arp_probe_reply(frame: &[u8], own: Mac) -> Option<(Mac, Ipv4Addr)> {
    let [sender, target] = read_arp(frame, REPLY)?;
    (target == (own, Ipv4Addr::UNSPECIFIED)).then_some(sender)
}

/// Builds a gratuitous ARP announcement (RFC 5227, section 3).
pub(super) fn announcement(own: Mac, ip: Ipv4Addr) -> Vec<u8> {
    arp(REQUEST, (own, ip), ([0; 6], ip), BROADCAST)
}

/// Builds an Ethernet frame for `receiver` with an ARP packet. `from` and `to` are the packet's sender and target.
fn arp(operation: u8, from: (Mac, Ipv4Addr), to: (Mac, Ipv4Addr), receiver: Mac) -> Vec<u8> {
    let (from_mac, from_ip) = from;
    let (to_mac, to_ip) = to;

    let parts: [&[u8]; 9] = [
        &receiver,
        &from_mac,
        &ARP.to_be_bytes(),
        &ARP_OVER_ETHERNET,
        &[0, operation],
        &from_mac,
        &from_ip.octets(),
        &to_mac,
        &to_ip.octets(),
    ];
    parts.concat()
}

/// Returns the target of a neighbour solicitation, or `None` for any other ICMPv6 message.
pub(super) fn solicited(message: &[u8]) -> Option<Ipv6Addr> {
    let target = message.get(TARGET_AT..)?.first_chunk::<16>()?;
    (message[..2] == [SOLICITATION, 0]).then(|| Ipv6Addr::from(*target))
}

/// Builds a solicitation that carries a probe. The kernel adds the checksum.
pub(super) fn solicitation(own: Mac, target: Ipv6Addr, probe: Probe) -> Vec<u8> {
    // Each option starts with its type and its length in units of 8 bytes.
    let parts: [&[u8]; 6] =
        [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0], &target.octets(), &[SOURCE_MAC, 1], &own, &[NONCE, 1], &probe.encode()];
    parts.concat()
}

/// Returns the probe in a message from [`solicitation`].
pub(super) fn solicitation_probe(message: &[u8]) -> Option<Probe> {
    Probe::decode(*message.get(NONCE_AT..)?.strip_prefix(&[NONCE, 1])?.first_chunk()?)
}

/// Returns the addresses in a solicited advertisement.
pub(super) fn advertised(message: &[u8]) -> Option<(Mac, Ipv6Addr)> {
    let (target, options) = message.get(TARGET_AT..)?.split_first_chunk::<16>()?;
    let mac = options.strip_prefix(&[TARGET_MAC, 1])?.first_chunk()?;

    (message[..2] == [ADVERTISEMENT, 0] && message[FLAGS_AT] & SOLICITED != 0)
        .then_some((*mac, Ipv6Addr::from(*target)))
}

/// Runs every parser, for the fuzz target.
pub(crate) fn parse_all(bytes: &[u8]) {
    Request::read(bytes);
    arp_probe_reply(bytes, BROADCAST);
    solicited(bytes);
    solicitation_probe(bytes);
    advertised(bytes);
}

/// Builds a solicited or unsolicited neighbour advertisement. The kernel adds the checksum.
pub(super) fn advertisement(own: Mac, target: Ipv6Addr, is_reply: bool) -> Vec<u8> {
    let flags = if is_reply { SOLICITED | OVERRIDE } else { OVERRIDE };
    let parts: [&[u8]; 4] = [&[ADVERTISEMENT, 0, 0, 0, flags, 0, 0, 0], &target.octets(), &[TARGET_MAC, 1], &own];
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
    fn probe_format_is_stable() {
        let priority = Priority { is_served: true, has_majority: false, rank: [1, 2, 3, 4] };
        let probe = Probe { priority, is_holder: true };
        assert_eq!(probe.encode(), [0x4e, 5, 1, 2, 3, 4]);

        assert_eq!(Request::read(&arp_probe([2; 6], Ipv4Addr::LOCALHOST, probe)).unwrap().probe, Some(probe));
        assert_eq!(solicitation_probe(&solicitation([2; 6], Ipv6Addr::LOCALHOST, probe)), Some(probe));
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
