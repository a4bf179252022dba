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

use super::choose::Duty;
use super::frames::{self, Request};
use super::link::Link;

/// How many times a new address is announced, in case a packet is lost.
const TOLD: u32 = 3;

/// Interval between announcements.
const TOLD_EVERY: Duration = Duration::from_secs(1);

/// Receive buffer size in bytes. ARP frames and solicitations are smaller.
const QUESTION_LIMIT: usize = 256;

/// The link-local all-nodes multicast address.
const EVERYBODY: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// The addresses that this node announces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Duties {
    /// The links that the addresses refer to.
    pub links: Vec<Link>,
    /// Each address with its link.
    pub addresses: BTreeSet<Duty>,
    /// When this changes, all addresses are announced again, because other nodes may have claimed them.
    pub round: u64,
}

/// Answers ARP and neighbour discovery until dropped.
#[derive(Debug)]
pub struct Responder {
    duties: watch::Sender<Duties>,
    _tasks: JoinSet<()>,
}

impl Responder {
    /// Starts a responder with no addresses in the calling thread's network namespace. Handles only IPv4 if the machine
    /// has no IPv6.
    ///
    /// # Errors
    /// Fails if a raw socket cannot be opened, which requires `CAP_NET_RAW`.
    pub fn start() -> io::Result<Self> {
        let (duties, mut tasks) = (watch::Sender::new(Duties::default()), JoinSet::new());
        let arp = Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(i32::from(frames::ARP.to_be()))))?;
        tasks.spawn(run(Arp, open(arp)?, duties.subscribe()));
        match ndp() {
            Ok(socket) => drop(tasks.spawn(run(Ndp::default(), open(socket)?, duties.subscribe()))),
            Err(error) => debug!(%error, "IPv6 addresses will not be announced"),
        }
        Ok(Self { duties, _tasks: tasks })
    }

    /// Replaces the set of announced addresses.
    pub fn answer_for(&self, duties: Duties) {
        self.duties.send_if_modified(|before| {
            let changed = *before != duties;
            *before = duties;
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
trait Speaks: Send + 'static {
    /// The socket address type of a message's source or destination.
    type Address: SockaddrLike + Send + Sync;

    /// Returns whether `address` belongs to this IP family.
    fn takes(&self, address: IpAddr) -> bool;

    /// Called on each change, before any announcement is sent.
    fn prepare(&mut self, _: &Socket, _: &Duties) {}

    /// Returns the reply to a request, if it is for an assigned address.
    fn answer(&self, question: &[u8], from: &Self::Address, duties: &Duties) -> Option<Message<Self::Address>>;

    /// Returns the unsolicited announcement for an address.
    fn announcement(&self, link: &Link, address: IpAddr) -> Option<Message<Self::Address>>;
}

/// A payload and its destination.
type Message<A> = (Vec<u8>, A);

async fn run<S: Speaks>(mut speaks: S, socket: AsyncFd<Socket>, mut news: watch::Receiver<Duties>) {
    let mut duties = Duties::default();
    // Remaining announcements per address.
    let (mut untold, mut next) = (BTreeMap::<Duty, u32>::new(), Instant::now());
    loop {
        tokio::select! {
            changed = news.changed() => {
                if changed.is_err() {
                    return;
                }
                let now = news.borrow_and_update().clone();
                speaks.prepare(socket.get_ref(), &now);
                untold.retain(|duty, _| now.addresses.contains(duty));
                let is_news = |duty: &&Duty| now.round != duties.round || !duties.addresses.contains(duty);
                let new = now.addresses.iter().filter(|duty| speaks.takes(duty.address)).filter(is_news);
                untold.extend(new.map(|duty| (*duty, TOLD)));
                (duties, next) = (now, Instant::now());
            }
            () = sleep_until(next), if !untold.is_empty() => {
                for duty in untold.keys() {
                    let link = duties.links.iter().find(|link| link.index == duty.link);
                    if let Some(message) = link.and_then(|link| speaks.announcement(link, duty.address)) {
                        send(socket.get_ref(), &message);
                    }
                }
                untold.values_mut().for_each(|left| *left -= 1);
                untold.retain(|_, left| *left > 0);
                next = Instant::now() + TOLD_EVERY;
            }
            question = receive::<S::Address>(&socket) => match question {
                Ok((question, from)) => {
                    if let Some(message) = speaks.answer(&question, &from, &duties) {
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
        let mut buffer = vec![0; QUESTION_LIMIT];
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

impl Speaks for Arp {
    type Address = LinkAddr;

    fn takes(&self, address: IpAddr) -> bool {
        address.is_ipv4()
    }

    fn answer(&self, question: &[u8], from: &LinkAddr, duties: &Duties) -> Option<Message<LinkAddr>> {
        let request = Request::read(question)?;
        let link = duties.links.iter().find(|link| link.index as usize == from.ifindex())?;
        let duty = Duty { link: link.index, address: request.target.into() };
        duties.addresses.contains(&duty).then_some((request.answer(link.mac), link.address?))
    }

    fn announcement(&self, link: &Link, address: IpAddr) -> Option<Message<LinkAddr>> {
        let IpAddr::V4(address) = address else { return None };
        Some((frames::announcement(link.mac, address), link.address?))
    }
}

/// Neighbour discovery. Tracks the joined multicast groups by link index and address.
#[derive(Default)]
struct Ndp(BTreeSet<(u32, Ipv6Addr)>);

impl Speaks for Ndp {
    type Address = SockaddrIn6;

    fn takes(&self, address: IpAddr) -> bool {
        address.is_ipv6()
    }

    fn prepare(&mut self, socket: &Socket, duties: &Duties) {
        let group = |duty: &Duty| match duty.address {
            IpAddr::V6(ip) => Some((duty.link, frames::solicited_group(ip))),
            IpAddr::V4(_) => None,
        };
        let wanted: BTreeSet<_> = duties.addresses.iter().filter_map(group).collect();
        for (link, group) in self.0.difference(&wanted) {
            // The link may have been deleted, which also removes the membership.
            let _ = socket.leave_multicast_v6(group, *link);
        }
        for (link, group) in wanted.difference(&self.0) {
            if let Err(error) = socket.join_multicast_v6(group, *link) {
                warn!(%error, %group, "cannot join the solicited-node multicast group; neighbour solicitations will not be received");
            }
        }
        self.0 = wanted;
    }

    fn answer(&self, question: &[u8], from: &SockaddrIn6, duties: &Duties) -> Option<Message<SockaddrIn6>> {
        let target = frames::solicited(question)?;
        let duty = duties.addresses.iter().find(|duty| duty.address == IpAddr::V6(target))?;
        let link = duties.links.iter().find(|link| link.index == duty.link)?;
        // A solicitation from the unspecified address is duplicate address detection. Reply to all nodes.
        let (to, is_answer) = if from.ip().is_unspecified() { (EVERYBODY, false) } else { (from.ip(), true) };
        Some((frames::advertisement(link.mac, target, is_answer), at(to, link)))
    }

    fn announcement(&self, link: &Link, address: IpAddr) -> Option<Message<SockaddrIn6>> {
        let IpAddr::V6(address) = address else { return None };
        Some((frames::advertisement(link.mac, address, false), at(EVERYBODY, link)))
    }
}

fn at(ip: Ipv6Addr, link: &Link) -> SockaddrIn6 {
    SocketAddrV6::new(ip, 0, 0, link.index).into()
}
