//! Makes a TCP client send an ACK, even if it only listens.
//!
//! A client accepts a reset only with the exact sequence number that it expects (RFC 5961, section 3.2), which
//! conntrack does not reveal. It responds to an unexpected SYN with an ACK that holds this number (section 4.2).

use std::io;
use std::net::{IpAddr, SocketAddr};

use bytes::BufMut;
use nix::libc::IPPROTO_RAW;
use socket2::{Domain, Socket, Type};

use super::Flow;
use crate::overlay::packet::{fold, pseudo, sum};
use crate::services::Protocol;

const TCP_HEADER_BYTES: u8 = 20;
const TCP_CHECKSUM_OFFSET: usize = 16;
const HOP_LIMIT: u8 = 64;

/// Conntrack, here and in the client's firewall, passes a SYN-ACK in an established flow without checking its numbers.
/// Any other segment outside the window is invalid, and is not translated.
const SYN_ACK: u8 = 0x12;

/// Sends a segment in the endpoint's name. The flow's NAT leads it to the client. The connection is unharmed.
///
/// # Errors
/// Fails without `CAP_NET_RAW`, or if there is no route to the client.
pub fn challenge(flow: &Flow) -> io::Result<()> {
    let packet = encode(flow.reply_src, flow.reply_dst, rand::random());

    // With a shared socket, packets for an unreachable client would fill the send buffer.
    let socket = Socket::new(Domain::for_address(flow.reply_dst), Type::RAW, Some(IPPROTO_RAW.into()))?;
    socket.send_to(&packet, &SocketAddr::new(flow.reply_dst.ip(), 0).into()).map(drop)
}

/// Builds an IP packet with a SYN-ACK segment and no payload.
fn encode(from: SocketAddr, to: SocketAddr, sequence: u32) -> Vec<u8> {
    let tcp = Protocol::Tcp.number();
    let mut packet = if to.is_ipv4() {
        // The kernel fills in the length, the ID and the checksum.
        vec![0x45, 0, 0, 0, 0, 0, 0, 0, HOP_LIMIT, tcp, 0, 0]
    } else {
        // Version, traffic class and flow label, then the payload length, the next header and the hop limit.
        vec![0x60, 0, 0, 0, 0, TCP_HEADER_BYTES, tcp, HOP_LIMIT]
    };
    for address in [from.ip(), to.ip()] {
        match address {
            IpAddr::V4(address) => packet.put_u32(address.to_bits()),
            IpAddr::V6(address) => packet.put_u128(address.to_bits()),
        }
    }

    // The acknowledgement number, the window and the urgent pointer are zero.
    let start = packet.len();
    packet.put_u16(from.port());
    packet.put_u16(to.port());
    packet.put_u32(sequence);
    packet.put_u32(0);
    packet.put_slice(&[(TCP_HEADER_BYTES / 4) << 4, SYN_ACK]);
    packet.resize(start + usize::from(TCP_HEADER_BYTES), 0);

    let checksum = fold(pseudo(&packet, tcp, TCP_HEADER_BYTES.into()) + sum(&packet[start..]));
    packet[start + TCP_CHECKSUM_OFFSET..][..2].copy_from_slice(&checksum.to_be_bytes());
    packet
}
