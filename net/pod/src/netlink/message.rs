//! Builds the messages that [`Netlink`](super::Netlink) sends. Fields that the kernel fills in are omitted.

use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, BorrowedFd};

use ipnet::{IpNet, Ipv4Net};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressHeaderFlags, AddressMessage, AddressScope,
};
use netlink_packet_route::link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use netlink_packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteMetric, RouteProtocol, RouteScope, RouteType,
};

use super::{LOOPBACK, Mac};

/// Metric of the blackhole routes that stop pod traffic from leaving unencrypted via the default route while the overlay
/// device is gone.
pub(super) const BLACKHOLE_METRIC: u32 = 8_192;

/// `RT_TABLE_LOCAL`, in which the kernel keeps local and broadcast addresses.
const LOCAL_TABLE: u8 = 255;

/// A veth pair with one end in another network namespace.
pub(crate) struct Veth<'a> {
    /// Name and MAC address of the local end.
    pub(crate) local: (&'a str, Mac),
    /// Name and MAC address of the peer end.
    pub(crate) peer: (&'a str, Mac),
    /// The peer end's namespace.
    pub(crate) namespace: BorrowedFd<'a>,
    /// The MTU of both ends.
    pub(crate) mtu: u32,
}

impl Veth<'_> {
    pub(super) fn message(&self) -> LinkMessage {
        let mut peer_end = end(self.peer, self.mtu);
        peer_end.attributes.push(LinkAttribute::NetNsFd(self.namespace.as_raw_fd()));
        let data = LinkInfo::Data(InfoData::Veth(vec![InfoVeth::Peer(peer_end)]));

        let mut local_end = end(self.local, self.mtu);
        local_end.attributes.push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Veth), data]));
        local_end
    }
}

/// Describes one end of a veth pair.
fn end((name, mac): (&str, Mac), mtu: u32) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.attributes =
        vec![LinkAttribute::IfName(name.into()), LinkAttribute::Mtu(mtu), LinkAttribute::Address(mac.to_vec())];
    message
}

/// Builds the request that brings a link up.
pub(super) fn up(link: u32, mtu: Option<u32>) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = link;
    message.header.flags = LinkFlags::Up;
    message.header.change_mask = LinkFlags::Up;
    message.attributes.extend(mtu.map(LinkAttribute::Mtu));
    message
}

/// Builds the request that limits the segments in a link's GSO packets.
pub(super) fn segments(link: u32, max_segments: u32) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = link;
    message.attributes.push(LinkAttribute::GsoMaxSegs(max_segments));
    message
}

/// Describes a host address (/32 or /128) on a link.
pub(super) fn address(link: u32, address: IpAddr) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.index = link;
    message.header.family = family(address);
    message.header.prefix_len = bits(address);
    if address.is_loopback() {
        message.header.scope = AddressScope::Host;
    }

    // The address is unique, and duplicate address detection would make it unusable for a second.
    message.header.flags = AddressHeaderFlags::NoDad;
    message.attributes = vec![AddressAttribute::Local(address), AddressAttribute::Address(address)];
    message
}

pub(super) fn subnet_address(link: u32, own: Ipv4Net) -> AddressMessage {
    let mut message = address(link, own.addr().into());
    message.header.prefix_len = own.prefix_len();
    message.attributes.push(AddressAttribute::Broadcast(own.broadcast()));
    message
}

/// Matches the kernel's broadcast route for an address, in order to delete it.
pub(super) fn broadcast_route(address: Ipv4Addr) -> RouteMessage {
    let mut message = route_to(IpAddr::V4(address).into());
    message.header.table = LOCAL_TABLE;
    message.header.kind = RouteType::Broadcast;
    message
}

/// An address that the kernel never chooses as a source by itself, unless it has no other.
pub(super) fn deprecated_address(link: u32, own: IpAddr) -> AddressMessage {
    // The preferred lifetime stays zero, which deprecates the address. The valid lifetime is infinite.
    let mut lifetimes = AddressCacheInfo::default();
    lifetimes.ifa_valid = u32::MAX;

    let mut message = address(link, own);
    message.attributes.push(AddressAttribute::CacheInfo(lifetimes));
    message
}

pub(super) fn any_address() -> AddressMessage {
    AddressMessage::default()
}

pub(super) fn is_global(message: &AddressMessage, link: u32) -> bool {
    message.header.index == link && message.header.scope == AddressScope::Universe
}

pub(super) fn neighbour(link: u32, address: IpAddr, mac: Mac) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = family(address);
    message.header.ifindex = link;
    message.header.state = NeighbourState::Permanent;

    let destination = match address {
        IpAddr::V4(address) => NeighbourAddress::Inet(address),
        IpAddr::V6(address) => NeighbourAddress::Inet6(address),
    };
    message.attributes =
        vec![NeighbourAttribute::Destination(destination), NeighbourAttribute::LinkLayerAddress(mac.to_vec())];
    message
}

/// A route's target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// Directly connected on this link.
    Link(u32),
    /// Via this gateway on this link.
    Gateway(u32, IpAddr),
    /// Rejected as unreachable.
    Unreachable,
    /// Dropped silently (blackhole).
    Discard,
}

/// A route of the main table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    /// The destination prefix.
    pub(crate) to: IpNet,
    pub(crate) target: Target,
    /// The preferred source address for locally generated packets.
    pub(crate) source: Option<IpAddr>,
    /// The lowest metric wins among routes to the same destination. 0 uses the kernel's default.
    pub(crate) metric: u32,
    /// The name of the TCP congestion control algorithm for this route.
    pub(crate) congestion: Option<String>,
}

impl Route {
    /// Creates an unreachable route.
    pub(crate) fn new(to: IpNet) -> Self {
        Self { to, target: Target::Unreachable, source: None, metric: 0, congestion: None }
    }

    /// Creates the route that takes over if the overlay's route to `to` disappears.
    pub(crate) fn blackhole(to: IpNet) -> Self {
        Self { target: Target::Discard, metric: BLACKHOLE_METRIC, ..Self::new(to) }
    }

    /// Builds a message that matches this route, and no route to the same destination over another link.
    pub(super) fn deletion(&self) -> RouteMessage {
        let mut message = self.message();
        message.header.protocol = RouteProtocol::Unspec;

        // IPv6 ignores the type when it deletes, but puts the routes that reject packets on `lo`.
        if self.to.addr().is_ipv6() && matches!(self.target, Target::Unreachable | Target::Discard) {
            message.attributes.push(RouteAttribute::Oif(LOOPBACK));
        }
        message
    }

    /// Builds the message that adds this route.
    pub(super) fn message(&self) -> RouteMessage {
        let mut message = route_to(self.to);
        message.header.protocol = match self.target {
            Target::Link(_) => RouteProtocol::Static,
            // Scripts in pods parse the output of `ip route`, and expect the columns that other pod networks have.
            Target::Gateway(..) => RouteProtocol::Boot,
            // systemd-networkd deletes all routes without a link that it did not add, except for the kernel's.
            Target::Unreachable | Target::Discard => RouteProtocol::Kernel,
        };

        message.header.kind = RouteType::Unicast;
        message.header.scope = RouteScope::Universe;
        let attributes = &mut message.attributes;
        match self.target {
            Target::Link(link) => {
                message.header.scope = RouteScope::Link;
                attributes.push(RouteAttribute::Oif(link));
            }
            Target::Gateway(link, gateway) => {
                attributes.extend([RouteAttribute::Oif(link), RouteAttribute::Gateway(route_address(gateway))]);
            }
            Target::Unreachable => message.header.kind = RouteType::Unreachable,
            Target::Discard => message.header.kind = RouteType::BlackHole,
        }

        if self.metric > 0 {
            attributes.push(RouteAttribute::Priority(self.metric));
        }
        attributes.extend(self.source.map(|source| RouteAttribute::PrefSource(route_address(source))));
        let metrics = |name| RouteAttribute::Metrics(vec![RouteMetric::CcAlgo(name)]);
        attributes.extend(self.congestion.clone().map(metrics));
        message
    }
}

/// Builds a message that matches any main-table route to this destination.
fn route_to(to: IpNet) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(to.addr());
    message.header.destination_prefix_length = to.prefix_len();
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.scope = RouteScope::Nowhere;
    if to.prefix_len() > 0 {
        message.attributes.push(RouteAttribute::Destination(route_address(to.network())));
    }
    message
}

/// Returns a route's destination, unless it is a default route.
pub(super) fn destination(route: &RouteMessage) -> Option<IpNet> {
    let address = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(address)) => Some(IpAddr::V4(*address)),
        RouteAttribute::Destination(RouteAddress::Inet6(address)) => Some(IpAddr::V6(*address)),
        _ => None,
    });
    IpNet::new(address?, route.header.destination_prefix_length).ok()
}

fn route_address(address: IpAddr) -> RouteAddress {
    match address {
        IpAddr::V4(address) => RouteAddress::Inet(address),
        IpAddr::V6(address) => RouteAddress::Inet6(address),
    }
}

fn family(address: IpAddr) -> AddressFamily {
    match address {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    }
}

fn bits(address: IpAddr) -> u8 {
    match address {
        IpAddr::V4(_) => 32,
        IpAddr::V6(_) => 128,
    }
}
