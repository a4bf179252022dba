//! Manages links, addresses, routes and neighbours over route netlink (RFC 3549, rtnetlink(7)).
//!
//! Requests are synchronous and run one at a time on the calling thread. The kernel responds within the call, so there
//! is nothing to await. A socket stays bound to the network namespace that it was opened in.

mod message;

use std::{io, net::IpAddr};

use ipnet::IpNet;
pub(crate) use message::{Route, Target, Veth};
use netlink_packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::{
    RouteNetlinkMessage as Message,
    address::AddressAttribute,
    link::{LinkAttribute, LinkMessage},
};
use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_ROUTE};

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
        let mut socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        Ok(Self { socket, sequence: 0 })
    }

    /// Returns the index of the named link, if it exists.
    pub(crate) fn link(&mut self, name: &str) -> io::Result<Option<u32>> {
        let mut question = LinkMessage::default();
        question.attributes.push(LinkAttribute::IfName(name.into()));
        match self.ask(Message::GetLink(question), 0) {
            Ok(answers) => Ok(answers.into_iter().find_map(|answer| match answer {
                Message::NewLink(link) => Some(link.header.index),
                _ => None,
            })),
            Err(error) if is_no_device(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates a veth pair.
    pub(crate) fn add_veth(&mut self, veth: &Veth<'_>) -> io::Result<()> {
        self.ask(Message::NewLink(veth.message()), NLM_F_CREATE | NLM_F_EXCL).map(drop)
    }

    /// Brings a link up and optionally sets its MTU.
    pub(crate) fn set_up(&mut self, link: u32, mtu: Option<u32>) -> io::Result<()> {
        self.ask(Message::SetLink(message::up(link, mtu)), 0).map(drop)
    }

    /// Sets the maximum number of segments in a link's GSO packets.
    pub(crate) fn set_segments(&mut self, link: u32, most: u32) -> io::Result<()> {
        self.ask(Message::SetLink(message::segments(link, most)), 0).map(drop)
    }

    /// Deletes a link and its veth peer. Succeeds if the link does not exist.
    pub(crate) fn delete_link(&mut self, link: u32) -> io::Result<()> {
        let mut question = LinkMessage::default();
        question.header.index = link;
        absent_is_fine(self.ask(Message::DelLink(question), 0).map(drop))
    }

    /// Adds a host address to a link, without a subnet route.
    pub(crate) fn add_address(&mut self, link: u32, address: IpAddr) -> io::Result<()> {
        self.ask(Message::NewAddress(message::address(link, address)), NLM_F_CREATE | NLM_F_REPLACE).map(drop)
    }

    /// Removes an address from a link. Succeeds if the link does not have it.
    pub(crate) fn delete_address(&mut self, link: u32, address: IpAddr) -> io::Result<()> {
        match absent_is_fine(self.ask(Message::DelAddress(message::address(link, address)), 0).map(drop)) {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(()),
            outcome => outcome,
        }
    }

    /// Returns a link's global-scope addresses.
    pub(crate) fn addresses(&mut self, link: u32) -> io::Result<Vec<IpAddr>> {
        let answers = self.ask(Message::GetAddress(message::any_address()), NLM_F_DUMP)?;
        let of_link = answers.into_iter().filter_map(|answer| match answer {
            Message::NewAddress(found) if message::is_global(&found, link) => Some(found.attributes),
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
        self.ask(Message::NewRoute(route.message()), NLM_F_CREATE | NLM_F_REPLACE).map(drop)
    }

    /// Deletes a route from the main table. Succeeds if it does not exist.
    pub(crate) fn delete_route(&mut self, to: IpNet) -> io::Result<()> {
        absent_is_fine(self.ask(Message::DelRoute(message::route_to(to)), 0).map(drop))
    }

    /// Adds a permanent neighbour entry, so that the address needs no resolution.
    pub(crate) fn set_neighbour(&mut self, link: u32, address: IpAddr, mac: Mac) -> io::Result<()> {
        let neighbour = message::neighbour(link, address, mac);
        self.ask(Message::NewNeighbour(neighbour), NLM_F_CREATE | NLM_F_REPLACE).map(drop)
    }

    /// Sends a request and returns all its responses.
    fn ask(&mut self, question: Message, flags: u16) -> io::Result<Vec<Message>> {
        self.sequence = self.sequence.wrapping_add(1);
        let mut packet = NetlinkMessage::from(question);
        packet.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
        packet.header.sequence_number = self.sequence;
        packet.finalize();
        let mut bytes = vec![0; packet.buffer_len()];
        packet.serialize(&mut bytes);
        self.socket.send(&bytes, 0)?;
        let mut answers = Vec::new();
        for _ in 0..MAX_DATAGRAMS {
            let (datagram, _) = self.socket.recv_from_full()?;
            if self.read(&datagram, &mut answers)? {
                return Ok(answers);
            }
        }
        Err(io::Error::other("the netlink response is too long"))
    }

    /// Parses one datagram of the current response. Returns whether it was the last.
    fn read(&self, mut datagram: &[u8], answers: &mut Vec<Message>) -> io::Result<bool> {
        while !datagram.is_empty() {
            let packet = NetlinkMessage::<Message>::deserialize(datagram).map_err(io::Error::other)?;
            let length = (packet.header.length as usize).next_multiple_of(4).clamp(1, datagram.len());
            datagram = &datagram[length..];
            if packet.header.sequence_number != self.sequence {
                continue;
            }
            match packet.payload {
                NetlinkPayload::InnerMessage(answer) => answers.push(answer),
                NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
                NetlinkPayload::Error(_) | NetlinkPayload::Done(_) => return Ok(true),
                _ => {}
            }
        }
        Ok(false)
    }
}

/// Treats `ENODEV` and `ESRCH` (no such link or route) as success.
fn absent_is_fine(outcome: io::Result<()>) -> io::Result<()> {
    match outcome {
        Err(error) if is_no_device(&error) || error.raw_os_error() == Some(nix::errno::Errno::ESRCH as i32) => Ok(()),
        outcome => outcome,
    }
}

fn is_no_device(error: &io::Error) -> bool {
    error.raw_os_error() == Some(nix::errno::Errno::ENODEV as i32)
}
