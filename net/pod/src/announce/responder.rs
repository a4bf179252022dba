//! Answers neighbours' questions about addresses, and tells everybody of those that are new here. Main type: [`Responder`].
//!
//! Not answered: questions that an IPv6 neighbour asks of one machine alone, to see whether it is there still. It asks everybody next.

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

/// How often an address is told when it comes here: one word may be lost.
const TOLD: u32 = 3;

/// Time between two of them.
const TOLD_EVERY: Duration = Duration::from_secs(1);

/// Longest question that is read, in bytes: a frame with ARP or a solicitation has less.
const QUESTION_LIMIT: usize = 256;

/// All nodes on a link.
const EVERYBODY: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// What is to be answered for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Duties {
    /// The links named in them.
    pub links: Vec<Link>,
    /// The addresses.
    pub addresses: BTreeSet<Duty>,
    /// Changed, all addresses are told anew: others may have answered for them.
    pub round: u64,
}

/// Answers until it is dropped.
#[derive(Debug)]
pub struct Responder {
    duties: watch::Sender<Duties>,
    _tasks: JoinSet<()>,
}

impl Responder {
    /// Answers for nothing yet, in the network namespace of the calling thread. A machine without IPv6 answers for IPv4 only.
    ///
    /// # Errors
    /// What the kernel says: this takes CAP_NET_RAW.
    pub fn start() -> io::Result<Self> {
        let (duties, mut tasks) = (watch::Sender::new(Duties::default()), JoinSet::new());
        let arp = Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(i32::from(frames::ARP.to_be()))))?;
        tasks.spawn(run(Arp, open(arp)?, duties.subscribe()));
        match ndp() {
            Ok(socket) => drop(tasks.spawn(run(Ndp::default(), open(socket)?, duties.subscribe()))),
            Err(error) => debug!(%error, "no IPv6 addresses are answered for"),
        }
        Ok(Self { duties, _tasks: tasks })
    }

    /// Answers for these, and for no others any more.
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
    // Others drop what may have come from beyond the link.
    socket.set_multicast_hops_v6(255)?;
    socket.set_unicast_hops_v6(255)?;
    socket.set_multicast_loop_v6(false)?;
    Ok(socket)
}

/// A family's way to speak with neighbours.
trait Speaks: Send + 'static {
    /// Whom a message is from or for.
    type Address: SockaddrLike + Send + Sync;

    /// Whether an address is of this family.
    fn takes(&self, address: IpAddr) -> bool;

    /// Called with each change, before anything is told.
    fn prepare(&mut self, _: &Socket, _: &Duties) {}

    /// The answer to a question, where it is about one of the duties.
    fn answer(&self, question: &[u8], from: &Self::Address, duties: &Duties) -> Option<Message<Self::Address>>;

    /// What everybody is told of an address that is here.
    fn announcement(&self, link: &Link, address: IpAddr) -> Option<Message<Self::Address>>;
}

/// Bytes, and for whom.
type Message<A> = (Vec<u8>, A);

async fn run<S: Speaks>(mut speaks: S, socket: AsyncFd<Socket>, mut news: watch::Receiver<Duties>) {
    let mut duties = Duties::default();
    // How often each is yet to be told.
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
                // A link that goes down says so once.
                Err(error) => debug!(%error, "a neighbour was not understood"),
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

/// What is lost is asked for, or told, again.
fn send<A: SockaddrLike>(socket: &Socket, (bytes, to): &Message<A>) {
    if let Err(error) = sendto(socket.as_raw_fd(), bytes, to, MsgFlags::MSG_DONTWAIT) {
        debug!(%error, "a neighbour was not told of an address");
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

/// Knows the groups that it listens to: link and address.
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
            // The link may be gone, and the group with it.
            let _ = socket.leave_multicast_v6(group, *link);
        }
        for (link, group) in wanted.difference(&self.0) {
            if let Err(error) = socket.join_multicast_v6(group, *link) {
                warn!(%error, %group, "neighbours are not heard who ask for an address");
            }
        }
        self.0 = wanted;
    }

    fn answer(&self, question: &[u8], from: &SockaddrIn6, duties: &Duties) -> Option<Message<SockaddrIn6>> {
        let target = frames::solicited(question)?;
        let duty = duties.addresses.iter().find(|duty| duty.address == IpAddr::V6(target))?;
        let link = duties.links.iter().find(|link| link.index == duty.link)?;
        // Who has no address yet asks whether one is free: everybody hears that it is not.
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
