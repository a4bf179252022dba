//! Address hints: where a member may be when its recorded address does not answer (ADR 134).
//!
//! Changing a member's record needs a quorum, and the quorum may depend on that change. Hints break the cycle. A hint is
//! only ever dialed: the handshake proves the member's key, so a wrong hint costs one failed connection attempt.

pub mod discovery;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use membership_core::addresses::{ADDRESSES_MAX, AddressPolicy};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::{NodeId, Peer, PeerTable};

/// Maximum number of hints per member and source: one per address family.
const PER_SOURCE: usize = 2;

/// Maximum number of hints that are dialed for one member.
const PER_MEMBER: usize = 6;

/// Minimum interval between changes to one member's hints from one source.
const CHANGE_INTERVAL: Duration = Duration::from_millis(500);

/// Where a hint came from. Each source has its own slot, so that an announcement cannot evict an authenticated address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The source address of an authenticated connection from the member.
    Observed,
    /// The source address of an announcement on the local subnet.
    Announced,
    /// The member's record had it before its last change. A replica that replays its log passes through old records.
    Previous,
    /// It was read from disk at startup.
    Stored,
}

#[derive(Debug)]
struct Slot {
    source: Source,
    addresses: Vec<SocketAddr>,
    changed: Instant,
}

#[derive(Debug, Default)]
struct State {
    /// Pod and Service ranges.
    reserved: Vec<IpNet>,
    /// Newest slot first.
    members: BTreeMap<NodeId, Vec<Slot>>,
    /// The addresses in each member's gossip record. They stay until it signs others.
    published: BTreeMap<NodeId, Vec<SocketAddr>>,
}

/// The hints that one endpoint has for the other members.
#[derive(Debug)]
pub struct Hints {
    peers: Arc<PeerTable>,
    state: Mutex<State>,
    changes: watch::Sender<()>,
}

impl Hints {
    pub(crate) fn new(peers: Arc<PeerTable>) -> Arc<Self> {
        Arc::new(Self { peers, state: Mutex::default(), changes: watch::Sender::default() })
    }

    /// Sets the pod and Service ranges, which new hints must not point into.
    pub fn set_reserved(&self, ranges: Vec<IpNet>) {
        self.state.lock().reserved = ranges;
    }

    /// Whether a member of this cluster could have this address.
    fn is_valid(&self, address: SocketAddr) -> bool {
        // Only voters' records count: a worker must not be able to aim others at their own loopback.
        let peers = self.peers.load();
        let allow_loopback =
            peers.voters().flat_map(|voter| &voter.addresses).any(|recorded| recorded.ip().is_loopback());

        AddressPolicy { reserved: &self.state.lock().reserved, allow_loopback }.check(address).is_ok()
    }

    /// Replaces a member's hints from one source. Invalid addresses, recorded addresses, unknown members and changes that
    /// follow each other too quickly are ignored.
    pub fn add(&self, node: NodeId, source: Source, addresses: &[SocketAddr]) {
        let Some(peer) = self.peers.load().get(node).cloned() else { return };
        let addresses = self.useful(&peer, addresses);
        if addresses.is_empty() {
            return;
        }

        let mut state = self.state.lock();
        let slots = state.members.entry(node).or_default();
        if let Some(slot) = slots.iter().find(|slot| slot.source == source)
            && (slot.addresses == addresses || slot.changed.elapsed() < CHANGE_INTERVAL)
        {
            return;
        }

        slots.retain(|slot| slot.source != source);
        slots.insert(0, Slot { source, addresses, changed: Instant::now() });
        drop(state);

        self.changes.send_replace(());
    }

    /// Sets the addresses from a member's gossip record. Returns whether they show that the member has moved.
    pub fn set_published(&self, node: NodeId, addresses: &[SocketAddr]) -> bool {
        let Some(peer) = self.peers.load().get(node).cloned() else { return false };
        let addresses = &addresses[..addresses.len().min(ADDRESSES_MAX)];

        let before = self.state.lock().published.insert(node, addresses.to_vec());
        let has_moved = !addresses.is_empty() && before.as_ref().unwrap_or(&peer.addresses) != addresses;
        if has_moved {
            self.changes.send_replace(());
        }
        has_moved
    }

    /// Returns a member's hints: the published ones, and then the others, newest first.
    pub fn of(&self, node: NodeId) -> Vec<SocketAddr> {
        let Some(peer) = self.peers.load().get(node).cloned() else { return Vec::new() };
        let published = self.state.lock().published.get(&node).cloned().unwrap_or_default();
        let published = self.useful(&peer, &published);

        flatten(published, self.state.lock().members.get(&node).map_or(&[], Vec::as_slice))
    }

    /// Returns the first few addresses that are valid and not recorded.
    fn useful(&self, peer: &Peer, addresses: &[SocketAddr]) -> Vec<SocketAddr> {
        let is_useful = |address: &SocketAddr| !peer.addresses.contains(address) && self.is_valid(*address);
        addresses.iter().copied().map(canonical).filter(is_useful).take(PER_SOURCE).collect()
    }

    /// Returns the hints to persist. Published ones are persisted with their records.
    pub fn all(&self) -> BTreeMap<NodeId, Vec<SocketAddr>> {
        self.state.lock().members.iter().map(|(node, slots)| (*node, flatten(Vec::new(), slots))).collect()
    }

    /// Returns a receiver that is notified of every change.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Forgets a member's hints, because its recorded address works.
    pub(crate) fn clear(&self, node: NodeId) {
        if self.state.lock().members.remove(&node).is_some() {
            self.changes.send_replace(());
        }
    }

    /// Forgets the hints of former members.
    pub(crate) fn sweep(&self) {
        let peers = self.peers.load();
        let mut state = self.state.lock();
        state.members.retain(|node, _| peers.get(*node).is_some());
        state.published.retain(|node, _| peers.get(*node).is_some());
    }
}

/// Appends the slots' addresses to `addresses`, without duplicates and up to the limit.
fn flatten(mut addresses: Vec<SocketAddr>, slots: &[Slot]) -> Vec<SocketAddr> {
    for address in slots.iter().flat_map(|slot| &slot.addresses) {
        if addresses.len() < PER_MEMBER && !addresses.contains(address) {
            addresses.push(*address);
        }
    }
    addresses
}

/// A dual-stack socket reports IPv4 peers as `::ffff:a.b.c.d`; records have the plain form.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests;
