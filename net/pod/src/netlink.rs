//! Manages links, addresses, routes and neighbours over route netlink (RFC 3549, rtnetlink(7)).
//!
//! Requests are synchronous and run one at a time on the calling thread. The kernel responds within the call, so there
//! is nothing to await. A socket stays bound to the network namespace that it was opened in.

mod listing;
mod message;
mod monitor;

use std::io;
use std::net::IpAddr;

use ipnet::Ipv4Net;
pub(crate) use message::{Route, Target, Veth};
pub(crate) use monitor::RouteMonitor;
use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkBuffer,
    NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::address::AddressAttribute;
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use netlink_sys::{Socket, SocketAddr};
use nix::libc::NETLINK_ROUTE;

/// Maximum datagrams read per request. A dump has a few dozen messages in each.
const MAX_DATAGRAMS: usize = 65_536;

/// `lo` is the first link of every network namespace.
pub(crate) const LOOPBACK: u32 = 1;

/// An Ethernet address.
pub(crate) type Mac = [u8; 6];

/// A route netlink socket.
pub(crate) struct Netlink {
    socket: Socket,
    sequence: u32,
}

impl Netlink {
    /// Opens a socket in the calling thread's network namespace.
    pub(crate) fn open() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        Ok(Self { socket, sequence: 0 })
    }

    /// Returns the index of the named link, if it exists.
    pub(crate) fn link(&mut self, name: &str) -> io::Result<Option<u32>> {
        let mut request = LinkMessage::default();
        request.attributes.push(LinkAttribute::IfName(name.into()));

        match self.call(Message::GetLink(request), 0) {
            Ok(responses) => Ok(responses.into_iter().find_map(|response| match response {
                Message::NewLink(link) => Some(link.header.index),
                _ => None,
            })),
            Err(error) if is_no_device(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates a veth pair.
    pub(crate) fn add_veth(&mut self, veth: &Veth<'_>) -> io::Result<()> {
        self.call(Message::NewLink(veth.message()), NLM_F_CREATE | NLM_F_EXCL).map(drop)
    }

    /// Brings a link up and optionally sets its MTU.
    pub(crate) fn set_up(&mut self, link: u32, mtu: Option<u32>) -> io::Result<()> {
        self.call(Message::SetLink(message::up(link, mtu)), 0).map(drop)
    }

    /// Sets the maximum number of segments in a link's GSO packets.
    pub(crate) fn set_gso_max_segments(&mut self, link: u32, max_segments: u32) -> io::Result<()> {
        self.call(Message::SetLink(message::segments(link, max_segments)), 0).map(drop)
    }

    /// Deletes a link and its veth peer. Succeeds if the link does not exist.
    pub(crate) fn delete_link(&mut self, link: u32) -> io::Result<()> {
        let mut request = LinkMessage::default();
        request.header.index = link;
        ignore_not_found(self.call(Message::DelLink(request), 0).map(drop))
    }

    /// Adds a host address to a link, without a subnet route, unless the link has it. The kernel announces a replaced
    /// address as a change, which would wake every program that follows the machine's addresses.
    pub(crate) fn add_address(&mut self, link: u32, address: IpAddr) -> io::Result<()> {
        self.create(Message::NewAddress(message::address(link, address)))
    }

    /// Adds an address with its subnet. The subnet's first address is an ordinary host.
    pub(crate) fn add_subnet_address(&mut self, link: u32, address: Ipv4Net) -> io::Result<()> {
        self.call(Message::NewAddress(message::subnet_address(link, address)), NLM_F_CREATE | NLM_F_REPLACE)?;

        // Linux before 5.14 makes it a second broadcast address.
        ignore_not_found(self.call(Message::DelRoute(message::broadcast_route(address.network())), 0).map(drop))
    }

    /// Adds an address that only sockets bound to it use.
    pub(crate) fn add_deprecated_address(&mut self, link: u32, address: IpAddr) -> io::Result<()> {
        self.call(Message::NewAddress(message::deprecated_address(link, address)), NLM_F_CREATE | NLM_F_REPLACE)
            .map(drop)
    }

    /// Removes an address from a link. Succeeds if the link does not have it.
    pub(crate) fn delete_address(&mut self, link: u32, address: IpAddr) -> io::Result<()> {
        match ignore_not_found(self.call(Message::DelAddress(message::address(link, address)), 0).map(drop)) {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(()),
            outcome => outcome,
        }
    }

    /// Returns a link's global-scope addresses.
    pub(crate) fn addresses(&mut self, link: u32) -> io::Result<Vec<IpAddr>> {
        let responses = self.call(Message::GetAddress(message::any_address()), NLM_F_DUMP)?;
        let of_link = responses.into_iter().filter_map(|response| match response {
            Message::NewAddress(address) if message::is_global(&address, link) => Some(address.attributes),
            _ => None,
        });

        Ok(of_link
            .flatten()
            .filter_map(|attribute| match attribute {
                AddressAttribute::Address(address) => Some(address),
                _ => None,
            })
            .collect())
    }

    /// Adds a route to the main table, replacing one with the same destination.
    pub(crate) fn set_route(&mut self, route: &Route) -> io::Result<()> {
        self.call(Message::NewRoute(route.message()), NLM_F_CREATE | NLM_F_REPLACE).map(drop)
    }

    /// Adds a route to the main table, unless it exists. Another program's route to the same destination is kept, so it
    /// works again once this one is deleted.
    pub(crate) fn add_route(&mut self, route: &Route) -> io::Result<()> {
        self.create(Message::NewRoute(route.message()))
    }

    /// Deletes the route with this destination and target from the main table. Succeeds if it does not exist.
    pub(crate) fn delete_route(&mut self, route: &Route) -> io::Result<()> {
        ignore_not_found(self.call(Message::DelRoute(route.deletion()), 0).map(drop))
    }

    /// Adds a permanent neighbour entry, so that the address needs no resolution.
    pub(crate) fn set_neighbour(&mut self, link: u32, address: IpAddr, mac: Mac) -> io::Result<()> {
        let neighbour = message::neighbour(link, address, mac);
        self.call(Message::NewNeighbour(neighbour), NLM_F_CREATE | NLM_F_REPLACE).map(drop)
    }

    /// Creates an object, or leaves it unchanged if it exists.
    fn create(&mut self, request: Message) -> io::Result<()> {
        match self.call(request, NLM_F_CREATE) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            outcome => outcome.map(drop),
        }
    }

    /// Sends a request and returns all its responses.
    fn call(&mut self, request: Message, flags: u16) -> io::Result<Vec<Message>> {
        let mut responses = Vec::new();
        self.call_with(request, flags, &mut |response| responses.push(response))?;
        Ok(responses)
    }

    /// Sends a request and passes each response to `visit`.
    fn call_with(&mut self, request: Message, flags: u16, visit: &mut dyn FnMut(Message)) -> io::Result<()> {
        self.sequence = self.sequence.wrapping_add(1);
        let mut packet = NetlinkMessage::from(request);
        packet.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
        packet.header.sequence_number = self.sequence;

        let mut bytes = Vec::new();
        packet.emit(&mut bytes).map_err(io::Error::other)?;
        self.socket.send(&bytes, 0)?;

        for _ in 0..MAX_DATAGRAMS {
            let (datagram, _) = self.socket.recv_from_full()?;
            if self.read(&datagram, visit)? {
                return Ok(());
            }
        }
        Err(io::Error::other("the netlink response is too long"))
    }

    /// Parses one datagram of the current response. Returns whether it was the last.
    fn read(&self, mut datagram: &[u8], visit: &mut dyn FnMut(Message)) -> io::Result<bool> {
        while !datagram.is_empty() {
            let header = NetlinkBuffer::new(datagram).map_err(io::Error::other)?;
            let parsed = NetlinkMessage::<Message>::deserialize(datagram);
            // Messages are aligned to four bytes.
            let length = (header.length() as usize).next_multiple_of(4).clamp(1, datagram.len());
            datagram = &datagram[length..];

            let packet = match parsed {
                // Other programs' routes may have attributes that cannot be parsed.
                Err(_) if header.message_type() == nix::libc::RTM_NEWROUTE => continue,
                parsed => parsed.map_err(io::Error::other)?,
            };
            // An earlier request may have failed before it read all of its responses.
            if packet.header.sequence_number != self.sequence {
                continue;
            }

            match packet.payload {
                NetlinkPayload::InnerMessage(response) => visit(response),
                NetlinkPayload::Error(error) if !error.is_ack() => return Err(error.to_io()),
                // An error message without a code is the acknowledgement.
                NetlinkPayload::Error(_) | NetlinkPayload::Done(_) => return Ok(true),
                _ => {}
            }
        }
        Ok(false)
    }
}

/// Treats `ENODEV` and `ESRCH` (no such link or route) as success.
pub(crate) fn ignore_not_found(outcome: io::Result<()>) -> io::Result<()> {
    match outcome {
        Err(error) if is_no_device(&error) || error.raw_os_error() == Some(nix::errno::Errno::ESRCH as i32) => Ok(()),
        outcome => outcome,
    }
}

fn is_no_device(error: &io::Error) -> bool {
    error.raw_os_error() == Some(nix::errno::Errno::ENODEV as i32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::lab::{Machine, parse};

    /// `RTMGRP_IPV4_IFADDR` and `RTMGRP_IPV6_IFADDR` of rtnetlink(7).
    const ADDRESS_GROUPS: u32 = 0x10 | 0x100;

    #[test]
    fn adding_an_address_again_notifies_nobody_as_root() {
        Machine::new().run(|| {
            let mut netlink = Netlink::open().unwrap();
            let subscriber = Socket::new(NETLINK_ROUTE).unwrap();
            subscriber.bind(&SocketAddr::new(0, ADDRESS_GROUPS)).unwrap();

            for address in ["10.43.0.10", "fd43::a"].map(parse) {
                netlink.add_address(LOOPBACK, address).unwrap();
                subscriber.set_nonblocking(false).unwrap();
                subscriber.recv_from_full().unwrap();

                // A replacement would be announced before the request returns.
                netlink.add_address(LOOPBACK, address).unwrap();
                subscriber.set_nonblocking(true).unwrap();
                let received = subscriber.recv_from_full().map(drop).map_err(|error| error.kind());
                assert_eq!(received, Err(io::ErrorKind::WouldBlock), "{address}");
                assert!(netlink.addresses(LOOPBACK).unwrap().contains(&address));
            }
        });
    }
}
