//! An in-memory internet with NATs that behave like Linux routers. None of them hairpins.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};

use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::os::socket::Datagrams;

/// Routers between a host and another site's router: its own, and one on the internet.
const HOPS_BETWEEN_SITES: u8 = 2;

/// A kind of router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Nat {
    /// Keeps the source port if it can, and drops unsolicited packets.
    Home,
    /// The same, but tracks unsolicited packets as its own, which takes the port for that peer.
    NoFirewall,
    /// Uses a new port for each destination.
    Strict,
}

/// A host's site, or `None` on the internet, and its address there.
type Location = (Option<u8>, SocketAddr);

#[derive(Debug)]
struct Site {
    nat: Nat,
    /// The inside address for each outside port and remote address.
    flows: HashMap<(u16, SocketAddr), SocketAddr>,
    taken: HashSet<(u16, SocketAddr)>,
}

#[derive(Debug, Default)]
struct State {
    hosts: HashMap<Location, mpsc::Sender<(SocketAddr, Vec<u8>)>>,
    sites: HashMap<u8, Site>,
    last_port: u16,
    /// The sources and destinations between which datagrams are lost.
    cuts: HashSet<(SocketAddr, SocketAddr)>,
    /// Bytes delivered, by site.
    delivered: HashMap<Option<u8>, usize>,
}

#[derive(Debug, Default)]
pub(super) struct Internet(Mutex<State>);

#[derive(Debug)]
struct Host {
    location: Location,
    internet: Arc<Internet>,
    arrived: Mutex<mpsc::Receiver<(SocketAddr, Vec<u8>)>>,
}

fn public_ip(site: u8) -> IpAddr {
    [203, 0, 113, site].into()
}

impl Internet {
    pub(super) fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Adds a host. All sites use the same private subnet.
    pub(super) fn host(self: &Arc<Self>, place: Option<(u8, Nat)>) -> Arc<dyn Datagrams> {
        let mut state = self.0.lock();
        let site = place.map(|(site, _)| site);
        if let Some((site, nat)) = place {
            state.sites.insert(site, Site { nat, flows: HashMap::new(), taken: HashSet::new() });
        }

        let number = 1 + state.hosts.keys().filter(|(other, _)| *other == site).count() as u8;
        let ip = if site.is_some() { [192, 168, 1, number] } else { [198, 51, 100, number] };
        let location = (site, (ip, 7443).into());
        let (sender, arrived) = mpsc::channel(4096);

        state.hosts.insert(location, sender);
        Arc::new(Host { location, internet: self.clone(), arrived: Mutex::new(arrived) })
    }

    pub(super) fn bytes_into(&self, site: u8) -> usize {
        self.0.lock().delivered.get(&Some(site)).copied().unwrap_or_default()
    }

    /// Disconnects a host on the internet.
    pub(super) fn unplug(&self, address: SocketAddr) {
        self.0.lock().hosts.remove(&(None, address));
    }

    /// Drops the datagrams in one direction, until [`Self::repair`].
    pub(super) fn cut(&self, from: SocketAddr, to: SocketAddr) {
        self.0.lock().cuts.insert((from, to));
    }

    pub(super) fn repair(&self) {
        self.0.lock().cuts.clear();
    }

    /// Makes a site's router forget its mappings.
    pub(super) fn reset(&self, site: u8) {
        self.0.lock().sites.get_mut(&site).unwrap().flows.clear();
    }
}

impl State {
    /// Returns where a datagram arrives, and from which address.
    fn route(&mut self, (site, mut from): Location, to: SocketAddr, hops: u8) -> Option<(Location, SocketAddr)> {
        self.hosts.get(&(site, from))?;
        if self.cuts.contains(&(from, to)) {
            return None;
        }

        if membership_core::reachability::is_private(to.ip()) {
            return Some(((site, to), from));
        }

        if let Some(site) = site {
            from = SocketAddr::new(public_ip(site), self.translate(site, from, to));
        }
        let Some((number, router)) = self.sites.iter_mut().find(|(number, _)| public_ip(**number) == to.ip()) else {
            return Some(((None, to), from));
        };
        if hops <= HOPS_BETWEEN_SITES || site == Some(*number) {
            return None;
        }

        let inside = router.flows.get(&(to.port(), from)).copied();
        if inside.is_none() && router.nat == Nat::NoFirewall {
            router.taken.insert((to.port(), from));
        }
        Some(((Some(*number), inside?), from))
    }

    fn translate(&mut self, site: u8, from: SocketAddr, to: SocketAddr) -> u16 {
        let router = self.sites.get_mut(&site).unwrap();
        if let Some(((port, _), _)) =
            router.flows.iter().find(|((_, remote), inside)| (*remote, **inside) == (to, from))
        {
            return *port;
        }

        let same = (from.port(), to);
        let keeps_port =
            router.nat != Nat::Strict && !router.taken.contains(&same) && !router.flows.contains_key(&same);
        self.last_port += 1;
        let port = if keeps_port { from.port() } else { 30_000 + self.last_port };

        router.flows.insert((port, to), from);
        port
    }
}

impl Host {
    fn transmit(&self, datagram: &[u8], to: SocketAddr, hops: u8) {
        let mut state = self.internet.0.lock();
        if let Some((location, from)) = state.route(self.location, to, hops)
            && let Some(host) = state.hosts.get(&location)
        {
            let _ = host.try_send((from, datagram.to_vec()));
            *state.delivered.entry(location.0).or_default() += datagram.len();
        }
    }
}

impl Datagrams for Host {
    fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        self.transmit(datagram, to, u8::MAX);
        Ok(())
    }

    fn send_with_hop_limit(&self, to: SocketAddr, hops: u8) {
        self.transmit(&[0], to, hops);
    }

    fn poll_receive(&self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
        let Poll::Ready(Some((from, datagram))) = self.arrived.lock().poll_recv(context) else { return Poll::Pending };
        buffer[..datagram.len()].copy_from_slice(&datagram);
        Poll::Ready(Ok((datagram.len(), from)))
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(self.location.1)
    }

    fn local_networks(&self) -> Vec<IpNet> {
        let (site, address) = self.location;
        vec![IpNet::new_assert(address.ip(), if site.is_some() { 24 } else { 32 })]
    }
}
