//! This machine's own IP addresses, and notifications when they change.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::os::fd::AsRawFd;

use ipnet::IpNet;
use netlink_sys::{Socket, SocketAddr};
use nix::errno::Errno;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::libc::NETLINK_ROUTE;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use nix::sys::socket::{MsgFlags, SockaddrStorage, recv};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::os::socket::udp::register_fd;

/// `RTMGRP_IPV4_IFADDR`, `RTMGRP_IPV4_ROUTE`, `RTMGRP_IPV6_IFADDR` and `RTMGRP_IPV6_ROUTE` of rtnetlink(7).
const GROUPS: u32 = 0x10 | 0x40 | 0x100 | 0x400;

/// Maximum notifications read at once, so that a routing daemon cannot keep the thread busy.
const BATCH: usize = 4096;

/// Any port serves for a route lookup.
const DISCARD_PORT: u16 = 9;

/// An address that is assigned to an interface.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalAddress {
    /// The address with its prefix length.
    pub(crate) network: IpNet,
    /// The index of the interface, if it supports broadcast.
    pub(crate) broadcast_interface: Option<u32>,
}

pub(crate) fn local_addresses() -> Vec<LocalAddress> {
    let Ok(entries) = getifaddrs() else { return Vec::new() };
    entries.filter_map(local_address).collect()
}

/// Converts an entry of `getifaddrs`. Returns `None` unless it is an IP address that the machine really uses.
fn local_address(entry: InterfaceAddress) -> Option<LocalAddress> {
    let ip = ip_of(entry.address?)?;
    let netmask = ip_of(entry.netmask?)?;
    let network = IpNet::with_netmask(ip, netmask).ok()?;

    let can_broadcast = entry.flags.contains(InterfaceFlags::IFF_BROADCAST);
    if can_broadcast && ip.is_loopback() {
        // The link of every pod has such a placeholder.
        return None;
    }

    let broadcast_interface = if can_broadcast { if_nametoindex(entry.interface_name.as_str()).ok() } else { None };
    Some(LocalAddress { network, broadcast_interface })
}

fn ip_of(address: SockaddrStorage) -> Option<IpAddr> {
    if let Some(v4) = address.as_sockaddr_in() {
        return Some(v4.ip().into());
    }
    address.as_sockaddr_in6().map(|v6| v6.ip().into())
}

/// Returns the machine's addresses with their prefix lengths.
pub fn local_networks() -> Vec<IpNet> {
    local_addresses().into_iter().map(|address| address.network).collect()
}

/// Whether an interface of this machine has this address.
pub fn is_local(ip: IpAddr) -> bool {
    // The route lookup is much cheaper than listing all interfaces, but returns the primary address for a secondary one.
    source_towards(ip) == Some(ip) || local_addresses().iter().any(|local| local.network.addr() == ip)
}

/// The source address of packets to `destination`, or `None` without a route. Sends nothing: connecting a UDP socket only
/// looks up the route.
pub fn source_towards(destination: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = if destination.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((destination, DISCARD_PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// A netlink subscription to changes of addresses and routes. It costs nothing while nothing changes.
#[derive(Debug)]
pub struct AddressMonitor(AsyncFd<Socket>);

impl AddressMonitor {
    /// Subscribes in the calling thread's network namespace. Must run within a tokio runtime.
    ///
    /// # Errors
    /// If netlink is not available.
    pub fn open() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind(&SocketAddr::new(0, GROUPS))?;
        register_fd(socket, Interest::READABLE).map(Self)
    }

    /// Waits until an address or a route has changed since the last call. Cancel safe.
    ///
    /// # Errors
    /// If the socket fails.
    pub async fn changed(&self) -> io::Result<()> {
        loop {
            let mut ready = self.0.readable().await?;
            let count = self.discard_notifications()?;

            // Tokio's readiness is edge-triggered. Clearing it with notifications still queued would miss them.
            let is_drained = count < BATCH;
            if is_drained {
                ready.clear_ready();
            }
            if count > 0 {
                return Ok(());
            }
        }
    }

    /// Reads up to [`BATCH`] notifications, and returns how many there were.
    fn discard_notifications(&self) -> io::Result<usize> {
        for count in 0..BATCH {
            // The caller reads the current state, so the content is not needed. ENOBUFS reports lost notifications.
            match recv(self.0.as_raw_fd(), &mut [0], MsgFlags::MSG_DONTWAIT) {
                Ok(_) | Err(Errno::ENOBUFS | Errno::EINTR) => {}
                Err(Errno::EAGAIN) => return Ok(count),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(BATCH)
    }
}
