//! One TCP connection or UDP flow to an `echo-server`, in the network namespace of the thread that opens it.

use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

/// After this long a SYN or a datagram counts as dropped.
pub(super) const DROP_TIMEOUT: Duration = Duration::from_millis(1500);

/// The time that a server on a busy machine has to respond on an open connection.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

const RESPONSE_BYTES_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Tcp,
    Udp,
}

pub(super) struct Flow(Socket);

impl Flow {
    pub(super) fn open(protocol: Protocol, address: SocketAddr) -> io::Result<Self> {
        let (kind, timeout) = match protocol {
            Protocol::Tcp => (Type::STREAM, RESPONSE_TIMEOUT),
            Protocol::Udp => (Type::DGRAM, DROP_TIMEOUT),
        };

        let socket = Socket::new(Domain::IPV4, kind, None)?;
        // Closing with a reset keeps the machine's tables free of connections in TIME_WAIT.
        socket.set_linger(Some(Duration::ZERO))?;
        socket.set_read_timeout(Some(timeout))?;
        socket.connect_timeout(&address.into(), DROP_TIMEOUT)?;
        Ok(Self(socket))
    }

    /// Sends a request, and returns the response.
    pub(super) fn query(&self) -> io::Result<String> {
        let mut socket = &self.0;
        match socket.write_all(b"?") {
            // The sender's own firewall stopped the datagram. If it also sent a rejection, the read reports that.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
            result => result?,
        }

        let mut response = [0; RESPONSE_BYTES_MAX];
        match socket.read(&mut response)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            length => Ok(String::from_utf8_lossy(&response[..length]).into_owned()),
        }
    }
}

pub(super) fn describe_failure(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "dropped".into(),
        ErrorKind::ConnectionRefused => "refused".into(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => "closed".into(),
        kind => kind.to_string(),
    }
}
