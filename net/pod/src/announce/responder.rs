//! Answers ARP requests and neighbour solicitations, and announces addresses that move to this node.
//!
//! Unicast solicitations (IPv6 neighbour unreachability detection) are not answered. The neighbour then falls back to
//! multicast.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd;
use std::sync::Arc;

use nix::sys::socket::{LinkAddr, MsgFlags, SockaddrIn6, SockaddrLike, recvfrom, sendto};
use parking_lot::Mutex;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};

use super::claim::{Claim, Claimant, Probe};
use super::election::Assignment;
use super::frames::{self, Request};
use super::link::Link;

/// Receive buffer size in bytes. ARP frames and solicitations are smaller.
const REQUEST_LIMIT: usize = 256;

/// The link-local all-nodes multicast address.
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// The addresses that this node claims.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignments {
    /// The links that the addresses refer to.
    pub links: Vec<Link>,
    /// Each address with its link.
    pub addresses: BTreeMap<Assignment, Claim>,
    /// When this changes, all addresses are announced again, because other nodes may have claimed them.
    pub generation: u64,
}

impl Assignments {
    fn link(&self, index: u32) -> Option<&Link> {
        self.links.iter().find(|link| link.index == index)
    }

    fn link_of(&self, address: IpAddr) -> Option<&Link> {
        self.link(self.addresses.keys().find(|assignment| assignment.address == address)?.link)
    }
}

/// The claimed addresses that a responder has not left to another machine.
#[derive(Clone, Debug, Default)]
pub struct HeldAddresses(Arc<Mutex<BTreeSet<IpAddr>>>);

impl HeldAddresses {
    /// Returns the addresses, without the link-local ones that only serve as next hops.
    pub fn list(&self) -> Vec<IpAddr> {
        let is_next_hop = |address: &IpAddr| matches!(address, IpAddr::V6(ip) if ip.is_unicast_link_local());
        self.0.lock().iter().copied().filter(|address| !is_next_hop(address)).collect()
    }

    /// Replaces the addresses of one protocol's IP family with those that its claimants hold.
    fn update(&self, protocol: &impl NeighbourProtocol, claimants: &Claimants) {
        let holders = claimants.iter().filter(|(_, claimant)| claimant.is_holder());

        let mut held = self.0.lock();
        held.retain(|address| !protocol.handles(*address));
        held.extend(holders.map(|(assignment, _)| assignment.address));
    }
}

/// Answers ARP and neighbour discovery until dropped.
#[derive(Debug)]
pub struct Responder {
    assignments: watch::Sender<Assignments>,
    held: HeldAddresses,
    _tasks: JoinSet<()>,
}

impl Responder {
    /// Starts a responder with no addresses in the calling thread's network namespace. Handles only IPv4 if the machine
    /// has no IPv6.
    ///
    /// # Errors
    /// Fails if a raw socket cannot be opened, which requires `CAP_NET_RAW`.
    pub fn start() -> io::Result<Self> {
        let assignments = watch::Sender::new(Assignments::default());
        let held = HeldAddresses::default();
        let mut tasks = JoinSet::new();

        let arp = Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(i32::from(frames::ARP.to_be()))))?;
        tasks.spawn(run(Arp, open(arp)?, assignments.subscribe(), held.clone()));
        match ndp() {
            Ok(socket) => drop(tasks.spawn(run(Ndp::default(), open(socket)?, assignments.subscribe(), held.clone()))),
            Err(error) => debug!(%error, "IPv6 addresses will not be announced"),
        }
        Ok(Self { assignments, held, _tasks: tasks })
    }

    /// Returns a live view of the addresses that this node responds for.
    pub fn held(&self) -> HeldAddresses {
        self.held.clone()
    }

    /// Replaces the set of claimed addresses.
    pub fn set_assignments(&self, assignments: Assignments) {
        self.assignments.send_if_modified(|current| {
            let changed = *current != assignments;
            *current = assignments;
            changed
        });
    }
}

#[expect(deprecated, reason = "the replacement is unsafe, which is forbidden here; a Socket owns its descriptor")]
fn open(socket: Socket) -> io::Result<AsyncFd<Socket>> {
    socket.set_nonblocking(true)?;
    AsyncFd::new(socket)
}

/// Opens the socket for IPv6 neighbour discovery.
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

    /// Parses a packet, and returns it with the address that it is about.
    fn read(
        &self,
        packet: &[u8],
        from: &Self::Address,
        assignments: &Assignments,
    ) -> Option<(Assignment, Received<Self::Address>)>;

    /// Returns the request that finds another holder of an address.
    fn probe(&self, link: &Link, address: IpAddr, probe: Probe) -> Option<Message<Self::Address>>;

    /// Returns the unsolicited announcement for an address.
    fn announcement(&self, link: &Link, address: IpAddr) -> Option<Message<Self::Address>>;
}

/// A payload and its destination.
type Message<A> = (Vec<u8>, A);

enum Received<A> {
    /// A request, with the reply that a holder sends.
    Request { probe: Option<Probe>, reply: Message<A> },
    /// Another machine's response to a probe.
    Response,
}

type Claimants = BTreeMap<Assignment, Claimant>;

/// Claims and defends the assigned addresses of one IP family, until the [`Responder`] is dropped.
async fn run<S: NeighbourProtocol>(
    mut protocol: S,
    socket: AsyncFd<Socket>,
    mut updates: watch::Receiver<Assignments>,
    held: HeldAddresses,
) {
    let mut assignments = Assignments::default();
    let mut claimants = Claimants::new();

    loop {
        let next_step = claimants.values().filter_map(Claimant::next_step).min();
        tokio::select! {
            changed = updates.changed() => {
                if changed.is_err() {
                    return;
                }

                let previous = std::mem::replace(&mut assignments, updates.borrow_and_update().clone());
                assignments.addresses.retain(|assignment, _| protocol.handles(assignment.address));
                protocol.prepare(socket.get_ref(), &assignments);
                update(&mut claimants, &assignments, previous.generation);
                held.update(&protocol, &claimants);
            }
            () = sleep_until(next_step.unwrap_or_else(Instant::now)), if next_step.is_some() => {
                send_due(&protocol, socket.get_ref(), &assignments, &mut claimants);
                held.update(&protocol, &claimants);
            }
            packet = receive::<S::Address>(&socket) => match packet {
                Ok((packet, from)) => {
                    if let Some((assignment, received)) = protocol.read(&packet, &from, &assignments)
                        && let Some(claimant) = claimants.get_mut(&assignment)
                    {
                        handle(socket.get_ref(), assignment.address, claimant, received);
                    }
                }
                // The socket reports one error when a link goes down.
                Err(error) => debug!(%error, "cannot receive a neighbour request"),
            },
        }
    }
}

/// Makes the claimants match the assignments. A new generation makes all of them announce again.
fn update(claimants: &mut Claimants, assignments: &Assignments, previous_generation: u64) {
    let now = Instant::now();
    claimants.retain(|assignment, _| assignments.addresses.contains_key(assignment));
    if assignments.generation != previous_generation {
        claimants.values_mut().for_each(|claimant| claimant.announce_again(now));
    }

    for (assignment, claim) in &assignments.addresses {
        claimants.entry(*assignment).or_insert_with(|| Claimant::new(*claim, now)).set_claim(*claim, now);
    }
}

fn send_due(protocol: &impl NeighbourProtocol, socket: &Socket, assignments: &Assignments, claimants: &mut Claimants) {
    let now = Instant::now();
    for (assignment, claimant) in claimants {
        let step = claimant.step(now);
        let Some(link) = assignments.link(assignment.link) else { continue };

        if step.announce
            && let Some(message) = protocol.announcement(link, assignment.address)
        {
            send(socket, &message);
        }
        if let Some(message) = step.probe.and_then(|probe| protocol.probe(link, assignment.address, probe)) {
            send(socket, &message);
        }
    }
}

/// Passes a packet to the claimant of its address, and replies to a request if the claimant holds the address.
fn handle<A: SockaddrLike>(socket: &Socket, address: IpAddr, claimant: &mut Claimant, received: Received<A>) {
    match received {
        Received::Request { probe, reply } => {
            if claimant.on_request(probe, Instant::now()) {
                send(socket, &reply);
            }
        }
        Received::Response => {
            let was_holder = claimant.is_holder();
            claimant.on_response(Instant::now());
            if was_holder && !claimant.is_holder() {
                info!(%address, "leaving a load balancer address to another machine that responds for it");
            }
        }
    }
}

/// Waits for the next packet, and returns it with its sender.
async fn receive<A: SockaddrLike>(socket: &AsyncFd<Socket>) -> io::Result<(Vec<u8>, A)> {
    loop {
        let mut buffer = vec![0; REQUEST_LIMIT];
        let mut ready = socket.readable().await?;
        let received = ready.try_io(|socket| Ok(recvfrom::<A>(socket.as_raw_fd(), &mut buffer)?));
        // An error from `try_io` only means that the socket was not readable after all.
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

    fn read(
        &self,
        packet: &[u8],
        from: &LinkAddr,
        assignments: &Assignments,
    ) -> Option<(Assignment, Received<LinkAddr>)> {
        let link = assignments.link(from.ifindex().try_into().ok()?)?;
        if let Some((mac, address)) = frames::arp_probe_reply(packet, link.mac) {
            // An access point may respond on this node's behalf.
            return (mac != link.mac)
                .then_some((Assignment { link: link.index, address: address.into() }, Received::Response));
        }

        let request = Request::read(packet)?;
        let received = Received::Request { probe: request.probe, reply: (request.reply(link.mac), link.address?) };
        Some((Assignment { link: link.index, address: request.target.into() }, received))
    }

    fn probe(&self, link: &Link, address: IpAddr, probe: Probe) -> Option<Message<LinkAddr>> {
        let IpAddr::V4(address) = address else { return None };
        Some((frames::arp_probe(link.mac, address, probe), link.address?))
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
        let desired: BTreeSet<_> = assignments.addresses.keys().filter_map(group).collect();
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

    fn read(
        &self,
        packet: &[u8],
        from: &SockaddrIn6,
        assignments: &Assignments,
    ) -> Option<(Assignment, Received<SockaddrIn6>)> {
        if let Some((mac, target)) = frames::advertised(packet) {
            let link = assignments.link_of(target.into())?;
            let assignment = Assignment { link: link.index, address: target.into() };

            // Pods and distant machines can reach this socket too. Only link-local senders have a scope.
            let is_neighbour = match from.scope_id() {
                0 => link.is_on_link(from.ip().into()),
                scope => scope == link.index,
            };
            return (is_neighbour && mac != link.mac).then_some((assignment, Received::Response));
        }

        let target = frames::solicited(packet)?;
        let link = assignments.link_of(target.into())?;

        // A solicitation from the unspecified address is duplicate address detection. Reply to all nodes.
        let (to, is_reply) = if from.ip().is_unspecified() { (ALL_NODES, false) } else { (from.ip(), true) };
        let reply = (frames::advertisement(link.mac, target, is_reply), scoped_address(to, link));
        let received = Received::Request { probe: frames::solicitation_probe(packet), reply };
        Some((Assignment { link: link.index, address: target.into() }, received))
    }

    fn probe(&self, link: &Link, address: IpAddr, probe: Probe) -> Option<Message<SockaddrIn6>> {
        let IpAddr::V6(address) = address else { return None };
        Some((frames::solicitation(link.mac, address, probe), scoped_address(frames::solicited_group(address), link)))
    }

    fn announcement(&self, link: &Link, address: IpAddr) -> Option<Message<SockaddrIn6>> {
        let IpAddr::V6(address) = address else { return None };
        Some((frames::advertisement(link.mac, address, false), scoped_address(ALL_NODES, link)))
    }
}

/// Returns the socket address for sending to `ip` on a link.
fn scoped_address(ip: Ipv6Addr, link: &Link) -> SockaddrIn6 {
    SocketAddrV6::new(ip, 0, 0, link.index).into()
}
