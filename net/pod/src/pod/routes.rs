//! The addresses and routes inside a pod's namespace (ADR 162).
//!
//! With IPv4 a pod sees what it would on flannel's bridge: the node's pod CIDR is its subnet, and the node's overlay
//! address is its gateway. VPN clients and programs that serve only their local network depend on that. With IPv6 a pod
//! has a single address and a link-local gateway.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use socket2::{Domain, Socket, Type};
use tracing::debug;

use super::addresses::{ingress_address, overlay_address};
use crate::netlink::{Mac, Netlink, Route, Target};

/// The MAC address of every host end. Each pod sees only its own. Setting it at creation keeps udev from changing it.
pub(super) const HOST_MAC: Mac = [0xee; 6];

/// No interface has this address. The pod has a permanent neighbour entry for it.
const GATEWAY_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1));

/// The TCP congestion control that pods use towards pods and Services. See ADR 145.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Congestion {
    /// The kernel's name of the algorithm, or `None` for the host's default.
    pub control: Option<String>,
    /// The cluster CIDRs that it applies to. Pods have a route to each.
    pub within: Vec<IpNet>,
}

impl Congestion {
    /// Checks that the kernel supports the algorithm, which also loads its module.
    pub(super) fn check(&self) -> io::Result<()> {
        let Some(control) = &self.control else { return Ok(()) };
        Socket::new(Domain::IPV4, Type::STREAM, None)?.set_tcp_congestion(control.as_bytes())
    }
}

/// The pod's end of its veth pair.
pub(super) struct PodEnd<'a> {
    pub(super) netlink: &'a mut Netlink,
    pub(super) link: u32,
    /// The node's pod CIDRs.
    pub(super) ranges: &'a [IpNet],
    pub(super) congestion: &'a Congestion,
}

impl PodEnd<'_> {
    /// Adds an address and the routes of its IP family.
    pub(super) fn configure(&mut self, address: IpAddr) -> io::Result<()> {
        if let IpAddr::V4(address) = address {
            return self.configure_ipv4(address);
        }

        self.netlink.add_address(self.link, address)?;
        self.route_through(GATEWAY_V6, Ipv6Net::default().into(), address.into())
    }

    /// Adds the address with the node's pod CIDR as its subnet, and routes all traffic through the node.
    fn configure_ipv4(&mut self, address: Ipv4Addr) -> io::Result<()> {
        let pod_address = IpAddr::V4(address);
        let unusable = || io::Error::other(format!("{address} is in none of the node's pod ranges"));
        let subnet = self.ranges.iter().find(|range| range.contains(&pod_address)).ok_or_else(unusable)?.trunc();
        let gateway = overlay_address(subnet).ok_or_else(unusable)?;

        let in_subnet = Ipv4Net::new(address, subnet.prefix_len()).map_err(io::Error::other)?;
        self.netlink.add_subnet_address(self.link, in_subnet)?;
        // Releases up to 0.3.0 added the same address as a /32.
        self.netlink.delete_address(self.link, pod_address)?;

        // Proxy ARP does not cover the node's own addresses, and with `arp_ignore` the node does not answer for them.
        self.netlink.set_neighbour(self.link, ingress_address(subnet), HOST_MAC)?;

        // All namespaces share one neighbour table, which pods that scan their subnet would fill. These more specific
        // routes need no entries.
        for half in subnet.subnets(subnet.prefix_len() + 1).map_err(io::Error::other)? {
            self.set_cluster_route(Route { target: Target::Gateway(self.link, gateway), ..Route::new(half) })?;
        }

        self.route_through(gateway, Ipv4Net::default().into(), subnet)
    }

    /// Adds the default route (`everything`) and the routes to the cluster's CIDRs, except for the pod's own `subnet`.
    fn route_through(&mut self, gateway: IpAddr, everything: IpNet, subnet: IpNet) -> io::Result<()> {
        let target = Target::Gateway(self.link, gateway);
        self.netlink.set_neighbour(self.link, gateway, HOST_MAC)?;
        self.netlink.set_route(&Route { target, ..Route::new(everything) })?;

        // These routes keep the cluster reachable when a VPN takes the default route.
        for range in &self.congestion.within {
            if everything.contains(range) && *range != subnet {
                self.set_cluster_route(Route { target, ..Route::new(*range) })?;
            }
        }
        Ok(())
    }

    /// Sets the congestion control per route. The namespace's sysctl accepts only algorithms that the host allows to
    /// all users, and it would also apply outside the cluster.
    fn set_cluster_route(&mut self, route: Route) -> io::Result<()> {
        let tuned = Route { congestion: self.congestion.control.clone(), ..route.clone() };

        self.netlink.set_route(&tuned).or_else(|error| {
            debug!(%error, "the pod uses the host's congestion control");
            self.netlink.set_route(&route)
        })
    }
}
