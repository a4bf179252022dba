//! Answers ARP requests and neighbour solicitations, and announces addresses that move to this node.
//!
//! Unicast solicitations (IPv6 neighbour unreachability detection) are not answered. The neighbour then falls back to
//! multicast.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::sys::socket::{LinkAddr, MsgFlags, SockaddrIn6, SockaddrLike, recvfrom, sendto};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, warn};

use super::election::Assignment;
use super::frames::{self, Request};
use super::link::Link;

/// How many times a new address is announced, in case a packet is lost.
const ANNOUNCE_COUNT: u32 = 3;

/// Interval between announcements.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

/// Receive buffer size in bytes. ARP frames and solicitations are smaller.
const REQUEST_LIMIT: usize = 256;

/// The link-local all-nodes multicast address.
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// The addresses that this node announces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignments {
    /// The links that the addresses refer to.
    pub links: Vec<Link>,
    /// Each address with its link.
    pub addresses: BTreeSet<Assignment>,
    /// When this changes, all addresses are announced again, because other nodes may have claimed them.
    pub generation: u64,
}

/// Answers ARP and neighbour discovery until dropped.
#[derive(Debug)]
pub struct Responder {
    assignments: watch::Sender<Assignments>,
    _tasks: JoinSet<()>,
}

impl Responder {
    /// Starts a responder with no addresses in the calling thread's network namespace. Handles only IPv4 if the machine
    /// has no IPv6.
    ///
    /// # Errors
    /// Fails if a raw socket cannot be opened, which requires `CAP_NET_RAW`.
    pub fn start() -> io::Result<Self> {
        let (assignments, mut tasks) = (watch::Sender::new(Assignments::default()), JoinSet::new());
        let arp = Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(i32::from(frames::ARP.to_be()))))?;
        tasks.spawn(run(Arp, open(arp)?, assignments.subscribe()));
        match ndp() {
            Ok(socket) => drop(tasks.spawn(run(Ndp::default(), open(socket)?, assignments.subscribe()))),
            Err(error) => debug!(%error, "IPv6 addresses will not be announced"),
        }
        Ok(Self { assignments, _tasks: tasks })
    }

    /// Replaces the set of announced addresses.
    pub fn set_assignments(&self, assignments: Assignments) {
        self.assignments.send_if_modified(|before| {
            let changed = *before != assignments;
            *before = assignments;
            changed
        });
    }
}

#[expect(deprecated, reason = "the replacement is unsafe, which is forbidden here; a Socket owns its descriptor")]
fn open(socket: Socket) -> io::Result<AsyncFd<Socket>> {
    socket.set_nonblocking(true)?;
    AsyncFd::new(socket)
}

fn ndp() -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
    // Receivers drop neighbour discovery packets with a lower hop limit, which may be from off-link.
    socket.set_multicast_hops_v6(255)?;
    socket.set_unicast_hops_v6(255)?;
    socket.set_multicast_loop_v6(false)?;
    Ok(socket)
}

/// An address resolution protocol for one IP family.
trait NeighbourProtocol: Send + 'static {
    /// The socket address type of a message's source or destination.
    type Address: SockaddrLike + Send + Sync;

    /// Returns whether `address` belongs to this IP family.
    fn handles(&self, address: IpAddr) -> bool;

    /// Called on each change, before any announcement is sent.
    fn prepare(&mut self, _: &Socket, _: &Assignments) {}

    /// Returns the reply to a request, if it is for an assigned address.
    fn reply(&self, packet: &[u8], from: &Self::Address, assignments: &Assignments) -> Option<Message<Self::Address>>;

    /// Returns the unsolicited announcement for an address.
    fn announcement(&self, link: &Link, address: IpAddr) -> Option<Message<Self::Address>>;
}

/// A payload and its destination.
type Message<A> = (Vec<u8>, A);

async fn run<S: NeighbourProtocol>(
    mut protocol: S,
    socket: AsyncFd<Socket>,
    mut updates: watch::Receiver<Assignments>,
) {
    let mut assignments = Assignments::default();
    // Remaining announcements per address.
    let (mut pending, mut next) = (BTreeMap::<Assignment, u32>::new(), Instant::now());
    loop {
        tokio::select! {
            changed = updates.changed() => {
                if changed.is_err() {
                    return;
                }
                let now = updates.borrow_and_update().clone();
                protocol.prepare(socket.get_ref(), &now);
                pending.retain(|assignment, _| now.addresses.contains(assignment));
                let is_new = |assignment: &&Assignment| now.generation != assignments.generation || !assignments.addresses.contains(assignment);
                let new = now.addresses.iter().filter(|assignment| protocol.handles(assignment.address)).filter(is_new);
                pending.extend(new.map(|assignment| (*assignment, ANNOUNCE_COUNT)));
                (assignments, next) = (now, Instant::now());
            }
            () = sleep_until(next), if !pending.is_empty() => {
                for assignment in pending.keys() {
                    let link = assignments.links.iter().find(|link| link.index == assignment.link);
                    if let Some(message) = link.and_then(|link| protocol.announcement(link, assignment.address)) {
                        send(socket.get_ref(), &message);
                    }
                }
                pending.values_mut().for_each(|left| *left -= 1);
                pending.retain(|_, left| *left > 0);
                next = Instant::now() + ANNOUNCE_INTERVAL;
            }
            packet = receive::<S::Address>(&socket) => match packet {
                Ok((packet, from)) => {
                    if let Some(message) = protocol.reply(&packet, &from, &assignments) {
                        send(socket.get_ref(), &message);
                    }
                }
                // The socket reports one error when a link goes down.
                Err(error) => debug!(%error, "cannot receive a neighbour request"),
            },
        }
    }
}

async fn receive<A: SockaddrLike>(socket: &AsyncFd<Socket>) -> io::Result<(Vec<u8>, A)> {
    loop {
        let mut buffer = vec![0; REQUEST_LIMIT];
        let mut ready = socket.readable().await?;
        let received = ready.try_io(|socket| Ok(recvfrom::<A>(socket.as_raw_fd(), &mut buffer)?));
        if let Ok(received) = received {
            let (length, from) = received?;
            buffer.truncate(length);
            return Ok((buffer, from.ok_or(io::ErrorKind::InvalidData)?));
        }
    }
}

/// Send errors are only logged, because requests and announcements are repeated.
fn send<A: SockaddrLike>(socket: &Socket, (bytes, to): &Message<A>) {
    if let Err(error) = sendto(socket.as_raw_fd(), bytes, to, MsgFlags::MSG_DONTWAIT) {
        debug!(%error, "cannot send an address announcement or reply");
    }
}

struct Arp;

impl NeighbourProtocol for Arp {
    type Address = LinkAddr;

    fn handles(&self, address: IpAddr) -> bool {
        address.is_ipv4()
    }

    fn reply(&self, packet: &[u8], from: &LinkAddr, assignments: &Assignments) -> Option<Message<LinkAddr>> {
        let request = Request::read(packet)?;
        let link = assignments.links.iter().find(|link| link.index as usize == from.ifindex())?;
        let assignment = Assignment { link: link.index, address: request.target.into() };
        assignments.addresses.contains(&assignment).then_some((request.reply(link.mac), link.address?))
    }

    fn announcement(&self, link: &Link, address: IpAddr) -> Option<Message<LinkAddr>> {
        let IpAddr::V4(address) = address else { return None };
        Some((frames::announcement(link.mac, address), link.address?))
    }
}

/// Neighbour discovery. Tracks the joined multicast groups by link index and address.
#[derive(Default)]
struct Ndp(BTreeSet<(u32, Ipv6Addr)>);

impl NeighbourProtocol for Ndp {
    type Address = SockaddrIn6;

    fn handles(&self, address: IpAddr) -> bool {
        address.is_ipv6()
    }

    fn prepare(&mut self, socket: &Socket, assignments: &Assignments) {
        let group = |assignment: &Assignment| match assignment.address {
            IpAddr::V6(ip) => Some((assignment.link, frames::solicited_group(ip))),
            IpAddr::V4(_) => None,
        };
        let desired: BTreeSet<_> = assignments.addresses.iter().filter_map(group).collect();
        for (link, group) in self.0.difference(&desired) {
            // The link may have been deleted, which also removes the membership.
            let _ = socket.leave_multicast_v6(group, *link);
        }
        for (link, group) in desired.difference(&self.0) {
            if let Err(error) = socket.join_multicast_v6(group, *link) {
                warn!(%error, %group, "cannot join the solicited-node multicast group; neighbour solicitations will not be received");
            }
        }
        self.0 = desired;
    }

    fn reply(&self, packet: &[u8], from: &SockaddrIn6, assignments: &Assignments) -> Option<Message<SockaddrIn6>> {
        let target = frames::solicited(packet)?;
        let assignment = assignments.addresses.iter().find(|assignment| assignment.address == IpAddr::V6(target))?;
        let link = assignments.links.iter().find(|link| link.index == assignment.link)?;
        // A solicitation from the unspecified address is duplicate address detection. Reply to all nodes.
        let (to, is_reply) = if from.ip().is_unspecified() { (ALL_NODES, false) } else { (from.ip(), true) };
        Some((frames::advertisement(link.mac, target, is_reply), at(to, link)))
    }

    fn announcement(&self, link: &Link, address: IpAddr) -> Option<Message<SockaddrIn6>> {
        let IpAddr::V6(address) = address else { return None };
        Some((frames::advertisement(link.mac, address, false), at(ALL_NODES, link)))
    }
}

fn at(ip: Ipv6Addr, link: &Link) -> SockaddrIn6 {
    SocketAddrV6::new(ip, 0, 0, link.index).into()
}
