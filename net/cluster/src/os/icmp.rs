//! Sends one ICMP echo request (ping) and measures the round-trip time. See RFC 792 and RFC 4443 §4.1.
//!
//! A ping to another node's overlay address passes through the overlay in both directions, like pod traffic. Requires
//! `CAP_NET_RAW`. ICMP errors are ignored, so an unreachable address results in a timeout.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use nix::sys::socket::sockopt::ReceiveTimeout;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, connect, recv, send, setsockopt, socket,
};
use nix::sys::time::{TimeVal, TimeValLike};

/// Payload size, as in ping(8). The payload is random so that a reply cannot be guessed.
const PAYLOAD: usize = 56;

/// Receive buffer size in bytes. Fits an IPv4 header with options, the ICMP header and the payload.
const REPLY_LIMIT: usize = 256;

/// The ICMP types of echo request and echo reply.
const TYPES: fn(bool) -> (u8, u8) = |ipv4| if ipv4 { (8, 0) } else { (128, 129) };

/// Pings `to` and returns the round-trip time. Blocks the calling thread.
///
/// # Errors
/// Fails on a socket error, or with [`io::ErrorKind::TimedOut`] if no reply arrives in time.
pub fn echo(to: IpAddr, limit: Duration) -> io::Result<Duration> {
    let (family, protocol) = match to {
        IpAddr::V4(_) => (AddressFamily::Inet, SockProtocol::Icmp),
        IpAddr::V6(_) => (AddressFamily::Inet6, SockProtocol::IcmpV6),
    };
    let socket = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
    // Connecting makes the kernel deliver only packets from that address.
    connect(socket.as_raw_fd(), &SockaddrStorage::from(SocketAddr::new(to, 0)))?;
    let request = request(to.is_ipv4(), rand::random(), rand::random());
    let sent_at = Instant::now();
    send(socket.as_raw_fd(), &request, MsgFlags::empty())?;
    loop {
        let left = limit.saturating_sub(sent_at.elapsed());
        let micros = i64::try_from(left.as_micros()).unwrap_or(i64::MAX);
        if micros == 0 {
            return Err(io::ErrorKind::TimedOut.into());
        }
        setsockopt(&socket, ReceiveTimeout, &TimeVal::microseconds(micros))?;
        let mut packet = [0; REPLY_LIMIT];
        match recv(socket.as_raw_fd(), &mut packet, MsgFlags::empty()) {
            Ok(length) if is_reply(to.is_ipv4(), &packet[..length], &request) => return Ok(sent_at.elapsed()),
            // A reply to another request, a timeout or a signal. Check the deadline again.
            Ok(_) | Err(nix::Error::EAGAIN | nix::Error::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Builds an echo request: type, code, checksum, identifier, sequence number, payload.
fn request(ipv4: bool, identifier: [u8; 4], payload: [u8; PAYLOAD]) -> Vec<u8> {
    let mut request = vec![TYPES(ipv4).0, 0, 0, 0];
    request.extend(identifier);
    request.extend(payload);
    if ipv4 {
        // The ICMPv6 checksum also covers the addresses, and the kernel computes it.
        let sum = checksum(&request).to_be_bytes();
        request[2..4].copy_from_slice(&sum);
    }
    request
}

/// Returns whether `packet` is the reply to `request`. A raw IPv4 socket includes the IP header.
fn is_reply(ipv4: bool, packet: &[u8], request: &[u8]) -> bool {
    let header = if ipv4 { packet.first().map_or(0, |first| usize::from(first & 0xf) * 4) } else { 0 };
    let Some(reply) = packet.get(header..) else { return false };
    reply.first() == Some(&TYPES(ipv4).1) && reply.get(4..) == request.get(4..)
}

/// Computes the Internet checksum (RFC 1071).
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair.get(1).copied().unwrap_or(0)));
    let sum: u32 = words.sum();
    let folded = (sum >> 16) + (sum & 0xffff);
    // After folding twice, the sum fits in 16 bits.
    let sum = (folded + (folded >> 16)) as u16;
    !sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_has_valid_checksum_and_matches_only_its_reply() {
        let request = request(true, [1, 2, 3, 4], [7; PAYLOAD]);
        assert_eq!((checksum(&request), request[0]), (0, 8));
        let packet = |kind: u8, change: usize| {
            let mut packet = [&[0x45; 20], request.as_slice()].concat();
            packet[20] = kind;
            packet[change] ^= 1;
            packet
        };
        assert!(is_reply(true, &packet(0, 22), &request), "the checksum differs");
        assert!(!is_reply(true, &packet(8, 22), &request), "a request is not a reply");
        assert!(!is_reply(true, &packet(0, 27), &request), "another sequence number");
        assert!(!is_reply(true, &packet(0, 60), &request), "another payload");
        assert!(!is_reply(true, &[0x4f; 8], &request) && !is_reply(true, &[], &request), "truncated");
    }

    #[test]
    fn pings_loopback_if_permitted() {
        for to in [IpAddr::from([127, 0, 0, 1]), "::1".parse().unwrap()] {
            match echo(to, Duration::from_secs(5)) {
                Ok(took) => assert!(took < Duration::from_secs(5)),
                Err(error) => assert_ne!(error.kind(), io::ErrorKind::TimedOut, "{to}"),
            }
        }
    }
}
