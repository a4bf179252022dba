//! The TUN device between the kernel's routing and the tunnels.
//!
//! With `vnet_hdr`, the device exchanges GSO packets of up to 64 KiB, so the kernel's network stack runs once per
//! batch.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::net::IpAddr;
use std::num::NonZero;
use std::os::fd::AsFd;

use ipnet::IpNet;
use net_cluster::socket::udp::register_fd;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tun_rs::DeviceBuilder;

use super::gro::{Coalesced, MAX_SEGMENTS, Piece, coalesce};
use super::offload::Offload;
use super::packet::flow;
use crate::netlink::{Netlink, Route, Target};
use crate::pod::enable_ipv6;

/// The device name. There is one per network namespace, owned by the node.
pub const OVERLAY_LINK: &str = "mesh0";

/// Bounds on the number of device queues, each with its own thread. There is one per core, but small machines also get
/// several so that light flows do not wait behind heavy ones.
const QUEUES_MIN: usize = 4;
const QUEUES_MAX: usize = 16;

/// A multi-queue TUN device.
#[derive(Debug)]
pub(super) struct Device {
    /// One file per queue. The kernel sends a flow to the queue that its replies were written to, which spreads the
    /// flows.
    queues: Vec<File>,
    /// Whether the kernel supports UDP GSO on the device.
    udp_gso: bool,
}

impl Device {
    /// Creates the device in the calling thread's network namespace. It is removed when this process exits.
    pub(super) fn open(mtu: u16, addresses: &[IpAddr]) -> io::Result<Self> {
        let mut netlink = Netlink::open()?;
        // The kernel would otherwise let a second process attach a queue to the existing device.
        if netlink.link(OVERLAY_LINK)?.is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }

        let device = DeviceBuilder::new().name(OVERLAY_LINK).mtu(mtu).offload(true).multi_queue(true);
        let mut queues = vec![device.enable(false).build_sync()?];

        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        while queues.len() < cores.clamp(QUEUES_MIN, QUEUES_MAX) {
            queues.push(queues[0].try_clone()?);
        }
        queues.iter().try_for_each(|queue| queue.set_nonblocking(true))?;

        let link = link(&mut netlink)?;
        if addresses.iter().any(IpAddr::is_ipv6) {
            enable_ipv6(OVERLAY_LINK)?;
        }
        addresses.iter().try_for_each(|address| netlink.add_address(link, *address))?;
        netlink.set_up(link, Some(u32::from(mtu)))?;

        let udp_gso = queues[0].udp_gso();
        let queues = queues.iter().map(|queue| Ok(queue.as_fd().try_clone_to_owned()?.into()));
        Ok(Self { queues: queues.collect::<io::Result<_>>()?, udp_gso })
    }

    pub(super) fn queues(&self) -> usize {
        self.queues.len()
    }

    /// Returns a reader for a queue. Each packet is prefixed with an [`Offload`] header. Call this on the runtime that
    /// awaits it.
    pub(super) fn reader(&self, queue: usize) -> io::Result<AsyncFd<File>> {
        register_fd(self.queues[queue].try_clone()?, Interest::READABLE)
    }

    /// Writes packets to the kernel, coalescing consecutive packets of a flow. Returns the number written and the first
    /// error.
    pub(super) fn write(&self, buffer: &mut [u8], mut pieces: &[Piece]) -> (usize, Option<io::Error>) {
        let mut written = 0;
        let mut first_error = None;

        while !pieces.is_empty() {
            let coalesced = coalesce(buffer, pieces, self.udp_gso);
            let (batch, rest) = pieces.split_at(coalesced.count);
            match self.write_coalesced(buffer, batch, &coalesced) {
                Ok(()) => written += batch.len(),
                Err(error) => first_error = first_error.or(Some(error)),
            }
            pieces = rest;
        }
        (written, first_error)
    }

    /// Writes `pieces` as one GSO packet, to the queue that their flow hashes to.
    fn write_coalesced(&self, buffer: &[u8], pieces: &[Piece], coalesced: &Coalesced) -> io::Result<()> {
        let vnet_header = coalesced.offload.to_bytes();
        let head = usize::from(coalesced.offload.head);

        let mut parts = [IoSlice::new(&[]); 1 + MAX_SEGMENTS];
        parts[0] = IoSlice::new(&vnet_header);
        for (index, (part, piece)) in parts[1..].iter_mut().zip(pieces).enumerate() {
            // Only the first packet contributes its headers.
            let skipped = if index == 0 { 0 } else { head };
            *part = IoSlice::new(&piece.of(buffer)[skipped..]);
        }

        let queue = flow(pieces[0].of(buffer)) as usize % self.queues.len();
        (&self.queues[queue]).write_vectored(&parts[..=pieces.len()]).map(drop)
    }

    /// Writes a locally generated packet.
    pub(super) fn write_one(&self, packet: &[u8]) -> io::Result<()> {
        let vnet_header = Offload::default().to_bytes();
        (&self.queues[0]).write_vectored(&[IoSlice::new(&vnet_header), IoSlice::new(packet)]).map(drop)
    }
}

/// Returns the interface index of the device.
fn link(netlink: &mut Netlink) -> io::Result<u32> {
    netlink.link(OVERLAY_LINK)?.ok_or_else(|| io::Error::other("the TUN device was removed by another process"))
}

/// Updates the routes over the device from `present` to `desired`.
pub(super) fn set_routes(present: &BTreeSet<IpNet>, desired: &BTreeSet<IpNet>, addresses: &[IpAddr]) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let link = link(&mut netlink)?;

    for gone in present.difference(desired) {
        remove_routes(&mut netlink, *gone)?;
    }

    for range in desired.difference(present) {
        // The range may have belonged to an earlier node on this machine.
        netlink.delete_route(&Route::new(*range))?;
        routes(*range, link, addresses).iter().try_for_each(|route| netlink.add_route(route))?;
    }
    Ok(())
}

/// Adds those routes to `ranges` that are missing.
pub(super) fn restore_routes<'a>(ranges: impl Iterator<Item = &'a IpNet>, addresses: &[IpAddr]) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let link = link(&mut netlink)?;
    ranges.flat_map(|range| routes(*range, link, addresses)).try_for_each(|route| netlink.add_route(&route))
}

/// Returns the blackhole route and the route over the device for a peer's pod CIDR.
fn routes(range: IpNet, link: u32, addresses: &[IpAddr]) -> Vec<Route> {
    let source = addresses.iter().copied().find(|address| address.is_ipv4() == range.addr().is_ipv4());
    // This node has no address of that IP family, so the kernel may reject the route.
    if source.is_none() {
        return Vec::new();
    }

    // The blackhole route outlives the device, so that pod traffic never leaves unencrypted by the default route.
    vec![Route::blackhole(range), Route { target: Target::Link(link), source, ..Route::new(range) }]
}

/// Removes these routes and their blackhole routes.
pub(super) fn clear_routes(present: &BTreeSet<IpNet>) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    present.iter().try_for_each(|range| remove_routes(&mut netlink, *range))
}

fn remove_routes(netlink: &mut Netlink, range: IpNet) -> io::Result<()> {
    if let Some(link) = netlink.link(OVERLAY_LINK)? {
        netlink.delete_route(&Route { target: Target::Link(link), ..Route::new(range) })?;
    }
    netlink.delete_route(&Route::blackhole(range))
}
