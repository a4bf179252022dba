//! The TUN device between the kernel's routes and the tunnels. Main type: [`Device`].
//!
//! The kernel hands over super-packets of up to 64 KiB and takes them back (`vnet_hdr`), so that it runs once per batch.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, IoSlice, Write},
    net::IpAddr,
    num::NonZero,
    os::fd::AsFd,
};

use ipnet::IpNet;
use tokio::io::{Interest, unix::AsyncFd};
use tun_rs::DeviceBuilder;

use super::{
    join::{JOINED_MAX, Joined, Piece, join},
    offload::Offload,
    packet::flow,
};
use crate::{
    netlink::{Netlink, Route, Target},
    pod::let_speak_ipv6,
};
use net_cluster::socket::udp::awaited;

/// Name of the device. One per network namespace: it belongs to the node.
pub const OVERLAY_LINK: &str = "mesh0";

/// Routes of this metric hold what would otherwise leave in clear by a default route while the device is gone.
const GUARD_METRIC: u32 = 8_192;

/// Queues of the device, each with a thread: one a core, and some on small machines, too, for the sake of those who do not send much.
const QUEUES_MIN: usize = 4;
const QUEUES_MAX: usize = 16;

/// See the module.
#[derive(Debug)]
pub(super) struct Device {
    /// A queue each. The kernel keeps a flow in the one in which its answers were written, so that no flow waits behind all others.
    queues: Vec<File>,
    /// Whether the kernel takes several datagrams as one packet.
    joins_udp: bool,
}

impl Device {
    /// Makes the device in the calling thread's network namespace; it ends with this process.
    pub(super) fn open(mtu: u16, addresses: &[IpAddr]) -> io::Result<Self> {
        let mut netlink = Netlink::open()?;
        // The kernel would let a second process have a queue of it.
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
            let_speak_ipv6(OVERLAY_LINK)?;
        }
        addresses.iter().try_for_each(|address| netlink.add_address(link, *address))?;
        netlink.set_up(link, Some(u32::from(mtu)))?;
        let joins_udp = queues[0].udp_gso();
        let queues = queues.iter().map(|queue| Ok(queue.as_fd().try_clone_to_owned()?.into()));
        Ok(Self { queues: queues.collect::<io::Result<_>>()?, joins_udp })
    }

    /// How many queues there are.
    pub(super) fn queues(&self) -> usize {
        self.queues.len()
    }

    /// To read packets from, each after what the kernel says of it ([`Offload`]); to be made where it is awaited.
    pub(super) fn reader(&self, queue: usize) -> io::Result<AsyncFd<File>> {
        awaited(self.queues[queue].try_clone()?, Interest::READABLE)
    }

    /// Gives the kernel packets that lie in a buffer; those of one flow that follow each other as one. Tells how many it took, and the
    /// first reason for others.
    pub(super) fn write(&self, buffer: &mut [u8], mut pieces: &[Piece]) -> (usize, Option<io::Error>) {
        let (mut taken, mut why) = (0, None);
        while !pieces.is_empty() {
            let joined = join(buffer, pieces, self.joins_udp);
            let (now, later) = pieces.split_at(joined.count);
            match self.write_joined(buffer, now, &joined) {
                Ok(()) => taken += now.len(),
                Err(error) => why = why.or(Some(error)),
            }
            pieces = later;
        }
        (taken, why)
    }

    fn write_joined(&self, buffer: &[u8], pieces: &[Piece], joined: &Joined) -> io::Result<()> {
        let (about, head) = (joined.offload.to_bytes(), usize::from(joined.offload.head));
        let mut parts = [IoSlice::new(&[]); 1 + JOINED_MAX];
        parts[0] = IoSlice::new(&about);
        for (place, (part, piece)) in parts[1..].iter_mut().zip(pieces).enumerate() {
            *part = IoSlice::new(&piece.of(buffer)[if place == 0 { 0 } else { head }..]);
        }
        let queue = flow(pieces[0].of(buffer)) as usize % self.queues.len();
        (&self.queues[queue]).write_vectored(&parts[..=pieces.len()]).map(drop)
    }

    /// Gives the kernel a packet of our own.
    pub(super) fn write_one(&self, packet: &[u8]) -> io::Result<()> {
        let about = Offload::default().to_bytes();
        (&self.queues[0]).write_vectored(&[IoSlice::new(&about), IoSlice::new(packet)]).map(drop)
    }
}

fn link(netlink: &mut Netlink) -> io::Result<u32> {
    netlink.link(OVERLAY_LINK)?.ok_or_else(|| io::Error::other("the TUN device was removed by somebody else"))
}

/// Makes the kernel's routes over the device those of `wanted`, where `present` are there.
pub(super) fn set_routes(present: &BTreeSet<IpNet>, wanted: &BTreeSet<IpNet>, addresses: &[IpAddr]) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let link = link(&mut netlink)?;
    for gone in present.difference(wanted) {
        remove_routes(&mut netlink, *gone)?;
    }
    for new in wanted.difference(present) {
        let source = addresses.iter().copied().find(|address| address.is_ipv4() == new.addr().is_ipv4());
        // Of a family that nobody here has: the kernel may refuse it.
        if source.is_none() {
            continue;
        }
        netlink.set_route(&Route { target: Target::Discard, metric: GUARD_METRIC, ..Route::new(*new) })?;
        netlink.set_route(&Route { target: Target::Link(link), source, ..Route::new(*new) })?;
    }
    Ok(())
}

/// Takes all these routes away, the guarding ones too.
pub(super) fn clear_routes(present: &BTreeSet<IpNet>) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    present.iter().try_for_each(|range| remove_routes(&mut netlink, *range))
}

/// A route goes by its metric; the kernel takes the lowest that is there.
fn remove_routes(netlink: &mut Netlink, range: IpNet) -> io::Result<()> {
    netlink.delete_route(range)?;
    netlink.delete_route(range)
}
