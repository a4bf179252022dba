//! Host configuration that Services need besides the table: routes to the Service CIDRs and the addresses that the node
//! serves itself. Calls block and use the calling thread's network namespace.

use std::io;
use std::net::IpAddr;

use ipnet::IpNet;

use super::frontend::Family;
use crate::netlink::{LOOPBACK, Netlink, Route, Target};
use crate::overlay::OVERLAY_LINK;
use crate::pod::{enable_ipv6, ingress_address};

/// Routes the host's own Service traffic to the overlay device. DNAT then applies before the packets leave, and their
/// source is an address that pods on all nodes can reply to.
///
/// # Errors
/// Fails on a netlink error, or with `NotFound` if there is no overlay.
pub fn route_services(ranges: &[IpNet], overlay: &[IpAddr]) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let link = netlink.link(OVERLAY_LINK)?.ok_or(io::ErrorKind::NotFound)?;

    for range in ranges {
        let source = overlay.iter().copied().find(|address| Family::of(address) == Family::of(&range.addr()));
        if source.is_some() {
            netlink.add_route(&Route { target: Target::Link(link), source, ..Route::new(*range) })?;
        }
    }
    Ok(())
}

/// Adds the ingress proxy's source addresses for this node's pod CIDRs to the overlay device.
///
/// # Errors
/// Fails on a netlink error, or with `NotFound` if there is no overlay.
pub fn add_ingress_addresses(ranges: &[IpNet]) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let link = netlink.link(OVERLAY_LINK)?.ok_or(io::ErrorKind::NotFound)?;
    ranges.iter().try_for_each(|range| netlink.add_deprecated_address(link, ingress_address(*range)))
}

/// Undoes [`route_services`] for removed Service CIDRs.
///
/// # Errors
/// Fails on a netlink error.
pub fn remove_service_routes(ranges: &[IpNet]) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let Some(link) = netlink.link(OVERLAY_LINK)? else { return Ok(()) };

    ranges
        .iter()
        .try_for_each(|range| netlink.delete_route(&Route { target: Target::Link(link), ..Route::new(*range) }))
}

/// Adds addresses to `lo`, so that this machine can serve them.
///
/// # Errors
/// Fails on a netlink error.
pub fn add_local_addresses(addresses: &[IpAddr]) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    if addresses.iter().any(IpAddr::is_ipv6) {
        enable_ipv6("lo")?;
    }
    addresses.iter().try_for_each(|address| netlink.add_address(LOOPBACK, *address))
}

/// Undoes [`add_local_addresses`]. Missing addresses are ignored.
///
/// # Errors
/// Fails on a netlink error.
pub fn remove_local_addresses(addresses: &[IpAddr]) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    addresses.iter().try_for_each(|address| netlink.delete_address(LOOPBACK, *address))
}
