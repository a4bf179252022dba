//! Creates listening sockets with `SO_REUSEPORT` (socket(7)), so that a new server process of the same user can take
//! over without a gap.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;

/// The listen backlog, the same as tokio and the standard library use.
const BACKLOG: i32 = 1024;

/// Returns a blocking socket.
pub(super) fn udp(address: SocketAddr) -> io::Result<UdpSocket> {
    Ok(bound(address, Type::DGRAM, Protocol::UDP)?.into())
}

pub(super) fn tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = bound(address, Type::STREAM, Protocol::TCP)?;
    socket.set_nonblocking(true)?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

fn bound(address: SocketAddr, kind: Type, protocol: Protocol) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, Some(protocol))?;
    if protocol == Protocol::TCP {
        socket.set_reuse_address(true)?; // A stopped server leaves connections in TIME_WAIT for a minute.
    }
    socket.set_reuse_port(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}
