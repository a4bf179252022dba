//! Lists the networks that the machine uses apart from Mesh's own. Calls block, send no packets, and use the calling
//! thread's network namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use membership_core::ranges::host::{HostNetwork, Usage};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::{InterfaceFlags, if_nameindex};
use nix::sys::socket::SockaddrStorage;
use serde::{Deserialize, Serialize};

use crate::netlink::Netlink;
use crate::overlay::OVERLAY_LINK;
use crate::pod::HOST_LINK_PREFIX;

/// Name prefixes of the interfaces that other container tools create. k3s leaves some behind, in Mesh's default ranges.
const CONTAINER_LINKS: [&str; 8] = ["cni", "flannel", "docker", "podman", "cilium", "kube-", "nodelocaldns", "virbr"];

/// The router of a default route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gateway {
    /// Its IP address.
    pub address: IpAddr,
    /// Its Ethernet address.
    pub mac: [u8; 6],
}

/// Returns the machine's subnets, addresses, gateways and routes, in that order.
///
/// # Errors
/// Fails on a netlink error.
pub fn all() -> io::Result<Vec<HostNetwork>> {
    let mut networks = BTreeSet::new();
    let mut add = |usage, network: IpNet, interface: &str| {
        let is_link_local = matches!(network.addr(), IpAddr::V6(address) if address.is_unicast_link_local());
        if !is_link_local && !is_pod_link(interface) && !["lo", OVERLAY_LINK].contains(&interface) {
            networks.insert(HostNetwork { usage, network, interface: interface.to_owned() });
        }
    };

    for entry in getifaddrs()?.filter(|entry| entry.flags.contains(InterfaceFlags::IFF_UP)) {
        let Some(subnet) = subnet(&entry) else { continue };
        add(Usage::Subnet, subnet.trunc(), &entry.interface_name);
        add(Usage::Address, subnet.addr().into(), &entry.interface_name);
    }

    let routes = Netlink::open()?.routes()?;
    let names = link_names()?;
    for route in routes {
        let interface = match names.get(&route.link) {
            Some(name) => name.as_str(),
            // A multipath route has no single link.
            None if route.link == 0 => "",
            // The link has just been deleted.
            None => continue,
        };

        match (route.to, route.gateway) {
            (Some(destination), _) => add(Usage::Route, destination, interface),
            (None, Some(gateway)) => add(Usage::Gateway, gateway.into(), interface),
            (None, None) => {}
        }
    }

    Ok(networks.into_iter().collect())
}

/// Returns those of [`all`] that connect the machine to other machines.
///
/// # Errors
/// Fails on a netlink error.
pub fn lans() -> io::Result<Vec<HostNetwork>> {
    Ok(all()?.into_iter().filter(is_lan).collect())
}

/// Returns whether the machine could be cut off without this network.
pub fn is_lan(network: &HostNetwork) -> bool {
    let is_for_containers = CONTAINER_LINKS.iter().any(|prefix| network.interface.starts_with(prefix));
    matches!(network.usage, Usage::Subnet | Usage::Address | Usage::Gateway) && !is_for_containers
}

/// Returns the default gateways whose Ethernet address the kernel knows.
///
/// # Errors
/// Fails on a netlink error.
pub fn gateways() -> io::Result<Vec<Gateway>> {
    let mut netlink = Netlink::open()?;
    let mut defaults = netlink.routes()?;
    defaults.retain(|route| route.to.is_none());

    let mut routers = netlink.neighbours()?;
    routers.retain(|router| {
        defaults.iter().any(|route| route.link == router.link && route.gateway == Some(router.address))
    });

    Ok(routers.iter().map(|router| Gateway { address: router.address, mac: router.mac }).collect())
}

/// Returns the name of each link by its index.
pub(crate) fn link_names() -> io::Result<BTreeMap<u32, String>> {
    Ok(if_nameindex()?.iter().map(|link| (link.index(), link.name().to_string_lossy().into_owned())).collect())
}

/// Returns whether this is the host end of a pod's veth pair. Podman's bridges have the same prefix.
pub(crate) fn is_pod_link(name: &str) -> bool {
    name.strip_prefix(HOST_LINK_PREFIX).is_some_and(|hash| hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Returns an interface's address with its prefix length.
pub(crate) fn subnet(entry: &InterfaceAddress) -> Option<IpNet> {
    let address = ip(entry.address.as_ref()?)?;
    IpNet::with_netmask(address, ip(entry.netmask.as_ref()?)?).ok()
}

fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    let ipv4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
    ipv4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
}
