//! Lists the kernel's routes and neighbours.

use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteType};

use super::message::{self, BLACKHOLE_METRIC};
use super::{Mac, Netlink, Route};

/// The most routes that are listed. A BGP router has a million.
const ROUTES_MAX: usize = 1 << 16;

/// A unicast route of any table.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ListedRoute {
    /// `None` for a default route.
    pub(crate) to: Option<IpNet>,
    /// The index of its link, or 0 if it has several.
    pub(crate) link: u32,
    pub(crate) gateway: Option<IpAddr>,
}

/// A resolved entry of the ARP or neighbour discovery cache.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Neighbour {
    pub(crate) link: u32,
    pub(crate) address: IpAddr,
    pub(crate) mac: Mac,
    pub(crate) is_permanent: bool,
}

impl Netlink {
    /// Lists the unicast routes of all tables, because VPNs often use their own.
    pub(crate) fn routes(&mut self) -> io::Result<Vec<ListedRoute>> {
        self.list_routes(unicast)
    }

    /// Lists the routes that look like [`Route::new`] and [`Route::blackhole`].
    pub(crate) fn rejecting_routes(&mut self) -> io::Result<Vec<Route>> {
        self.list_routes(|route| {
            let to = message::destination(route)?;
            match route.header.kind {
                RouteType::Unreachable if route.header.protocol == RouteProtocol::Kernel => Some(Route::new(to)),
                RouteType::BlackHole if route.attributes.contains(&RouteAttribute::Priority(BLACKHOLE_METRIC)) => {
                    Some(Route::blackhole(to))
                }
                _ => None,
            }
        })
    }

    pub(crate) fn neighbours(&mut self) -> io::Result<Vec<Neighbour>> {
        let responses = self.call(Message::GetNeighbour(NeighbourMessage::default()), NLM_F_DUMP)?;
        Ok(responses.into_iter().filter_map(neighbour).collect())
    }

    /// Dumps all routes, and returns up to [`ROUTES_MAX`] of those that `convert` accepts.
    fn list_routes<T>(&mut self, convert: impl Fn(&RouteMessage) -> Option<T>) -> io::Result<Vec<T>> {
        let mut routes = Vec::new();
        self.call_with(Message::GetRoute(RouteMessage::default()), NLM_F_DUMP, &mut |response| {
            if let Message::NewRoute(route) = response
                && routes.len() < ROUTES_MAX
            {
                routes.extend(convert(&route));
            }
        })?;

        Ok(routes)
    }
}

/// Converts a route, or returns `None` if it is not a unicast route.
fn unicast(route: &RouteMessage) -> Option<ListedRoute> {
    let mut listed = ListedRoute { to: message::destination(route), ..ListedRoute::default() };
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Oif(link) => listed.link = *link,
            RouteAttribute::Gateway(RouteAddress::Inet(address)) => listed.gateway = Some((*address).into()),
            RouteAttribute::Gateway(RouteAddress::Inet6(address)) => listed.gateway = Some((*address).into()),
            _ => {}
        }
    }

    (route.header.kind == RouteType::Unicast).then_some(listed)
}

/// Converts an entry of a neighbour dump, or returns `None` if it lacks an IP address or an Ethernet address.
fn neighbour(response: Message) -> Option<Neighbour> {
    let Message::NewNeighbour(entry) = response else { return None };

    let mut address = None;
    let mut mac = None;
    for attribute in entry.attributes {
        match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) => address = Some(ip.into()),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip)) => address = Some(ip.into()),
            NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.try_into().ok(),
            _ => {}
        }
    }

    let is_permanent = entry.header.state == NeighbourState::Permanent;
    Some(Neighbour { link: entry.header.ifindex, address: address?, mac: mac?, is_permanent })
}
