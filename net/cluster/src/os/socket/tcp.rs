//! Limits the segment size of TCP connections between nodes, which would hang if the path MTU shrank without an ICMP
//! error.

use std::io;
use std::os::fd::AsFd;

use nix::sys::socket::{setsockopt, sockopt};

/// The minimum IPv6 MTU, less the IPv6 and TCP headers.
const SEGMENT_SIZE: u32 = 1280 - 40 - 20;

/// Makes the future connections of a listener or an unconnected socket use segments that fit any path. The handshake
/// announces the size, so it applies in both directions.
///
/// # Errors
/// Fails if the socket is not a TCP socket.
pub fn limit_segment_size(socket: &impl AsFd) -> io::Result<()> {
    Ok(setsockopt(socket, sockopt::TcpMaxSeg, &SEGMENT_SIZE)?)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use nix::sys::socket::getsockopt;

    use super::*;

    #[test]
    fn limit_applies_to_both_ends() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        limit_segment_size(&listener).unwrap();

        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, _) = listener.accept().unwrap();
        for end in [client, server] {
            assert!(getsockopt(&end, sockopt::TcpMaxSeg).unwrap() <= SEGMENT_SIZE);
        }
    }
}
