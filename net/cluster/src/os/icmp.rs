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

/// ICMP message types.
const ECHO_REQUEST_V4: u8 = 8;
const ECHO_REPLY_V4: u8 = 0;
const ECHO_REQUEST_V6: u8 = 128;
const ECHO_REPLY_V6: u8 = 129;

/// A reply repeats its request from this offset on, after the type, code and checksum.
const ECHOED_FROM: usize = 4;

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
    let kind = if ipv4 { ECHO_REQUEST_V4 } else { ECHO_REQUEST_V6 };
    let mut request = vec![kind, 0, 0, 0];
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
    let Some(first) = packet.first() else { return false };

    // The low four bits count the IPv4 header's 32-bit words.
    let header_size = if ipv4 { usize::from(first & 0xf) * 4 } else { 0 };
    let Some(reply) = packet.get(header_size..) else { return false };

    let kind = if ipv4 { ECHO_REPLY_V4 } else { ECHO_REPLY_V6 };
    reply.first() == Some(&kind) && reply.get(ECHOED_FROM..) == request.get(ECHOED_FROM..)
}

/// Computes the Internet checksum (RFC 1071).
fn checksum(bytes: &[u8]) -> u16 {
    let mut sum = 0_u32;
    for pair in bytes.chunks(2) {
        let low = pair.get(1).copied().unwrap_or(0);
        sum += u32::from(u16::from_be_bytes([pair[0], low]));
    }

    // After folding twice, the sum fits in 16 bits.
    let folded = (sum >> 16) + (sum & 0xffff);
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
    fn loopback_replies_in_both_families_as_root() {
        const LIMIT: Duration = Duration::from_secs(5);

        for to in [IpAddr::from([127, 0, 0, 1]), "::1".parse().unwrap()] {
            let round_trip = echo(to, LIMIT).unwrap_or_else(|error| panic!("{to}: {error}"));
            assert!(round_trip < LIMIT, "{to}: {round_trip:?}");

            let too_late = echo(to, Duration::ZERO).unwrap_err();
            assert_eq!(too_late.kind(), io::ErrorKind::TimedOut, "{to}");
        }
    }
}
