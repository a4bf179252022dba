//! Reports deleted routes, so that those that another program removed can be restored.

use std::io;

use ipnet::IpNet;
use net_cluster::socket::udp::register_fd;
use netlink_packet_core::{NetlinkMessage, NetlinkPayload};
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_sys::{Socket, SocketAddr};
use nix::errno::Errno;
use nix::libc::NETLINK_ROUTE;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::message;

/// `RTMGRP_IPV4_ROUTE` and `RTMGRP_IPV6_ROUTE` of rtnetlink(7).
const GROUPS: u32 = 0x40 | 0x400;

/// A subscription to route changes. It costs nothing while no route changes.
pub(crate) struct RouteMonitor(AsyncFd<Socket>);

impl RouteMonitor {
    /// Subscribes in the calling thread's network namespace. Must run within a tokio runtime.
    pub(crate) fn open() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind(&SocketAddr::new(0, GROUPS))?;
        socket.set_nonblocking(true)?;
        register_fd(socket, Interest::READABLE).map(Self)
    }

    /// Waits until a route is deleted and returns its destination, or `None` if notifications were lost. Cancel safe.
    pub(crate) async fn deleted(&self) -> io::Result<Option<IpNet>> {
        loop {
            let datagram = match self.0.async_io(Interest::READABLE, Socket::recv_from_full).await {
                Err(error) if error.raw_os_error() == Some(Errno::ENOBUFS as i32) => return Ok(None),
                received => received?.0,
            };
            // Other programs' routes may have attributes that cannot be parsed.
            if let Ok(packet) = NetlinkMessage::<Message>::deserialize(&datagram)
                && let NetlinkPayload::InnerMessage(Message::DelRoute(route)) = packet.payload
                && let Some(destination) = message::destination(&route)
            {
                return Ok(Some(destination));
            }
        }
    }
}
