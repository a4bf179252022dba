//! Tracks the overlay's peers, their pod CIDRs and the single tunnel to each.
//!
//! Both sides may dial. If the dials race, both keep the connection from the node with the lower ID. Of two connections
//! from the same node they keep the newer, because a node redials only after it lost the old one. A new instance ID
//! shows that the peer restarted and lost all its connections. A peer that dials long after the current tunnel came up
//! has also lost that tunnel.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use ipnet::IpNet;
use net_cluster::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::warn;

use super::quality::meter::Meter;
use super::routes::Routes;
use super::tunnel::{Tunnel, code};
use super::{OverlayPeer, PathState};

/// Two racing dials complete within this time of each other, because the handshake and greeting time out sooner.
const RACE_WINDOW: Duration = Duration::from_secs(4);

/// How a tunnel was established.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    /// The node that dialed.
    pub(super) dialed_by: NodeId,
    /// The instance ID of the peer's process.
    pub(super) instance: u64,
}

/// The state of one peer.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) id: NodeId,
    /// The peer's latest configuration.
    pub(super) peer: ArcSwap<OverlayPeer>,
    /// The current tunnel, which may have closed.
    pub(super) tunnel: ArcSwapOption<Tunnel>,
    /// The current tunnel's origin and start time. Locked while the tunnel is replaced.
    origin: Mutex<Option<(Origin, Instant)>>,
    /// Incremented for each new tunnel, to wake waiting tasks.
    pub(super) adopted: watch::Sender<u64>,
    /// When the last authenticated packet arrived.
    last_received: Mutex<Instant>,
    /// Whether a pod packet was sent since then.
    awaits_response: AtomicBool,
    /// Whether a pod packet was sent since the last liveness check.
    has_sent: AtomicBool,
    pub(super) meter: Mutex<Meter>,
}

impl Slot {
    fn new(peer: OverlayPeer) -> Arc<Self> {
        Arc::new(Self {
            id: peer.id,
            peer: ArcSwap::from_pointee(peer),
            tunnel: ArcSwapOption::empty(),
            origin: Mutex::new(None),
            adopted: watch::Sender::new(0),
            last_received: Mutex::new(Instant::now()),
            awaits_response: AtomicBool::new(false),
            has_sent: AtomicBool::new(false),
            meter: Mutex::default(),
        })
    }

    /// Records that an authenticated packet just arrived.
    pub(super) fn mark_alive(&self) {
        *self.last_received.lock() = Instant::now();
        self.awaits_response.store(false, Ordering::Relaxed);
    }

    /// Records that a pod packet is being sent.
    pub(super) fn mark_sent(&self) {
        for flag in [&self.has_sent, &self.awaits_response] {
            // Reading first keeps the cache line shared between the sending threads.
            if !flag.load(Ordering::Relaxed) {
                flag.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Returns whether a pod packet was sent since the last call.
    pub(super) fn take_sent(&self) -> bool {
        self.has_sent.swap(false, Ordering::Relaxed)
    }

    pub(super) fn awaits_response(&self) -> bool {
        self.awaits_response.load(Ordering::Relaxed)
    }

    /// Returns the time since the last authenticated packet.
    pub(super) fn idle_time(&self) -> Duration {
        self.last_received.lock().elapsed()
    }

    /// Returns the tunnel if it is open.
    pub(super) fn open_tunnel(&self) -> Option<Arc<Tunnel>> {
        self.tunnel.load_full().filter(|tunnel| tunnel.is_open())
    }

    /// Returns the instance ID of the process at the other end of the current tunnel.
    #[cfg(test)]
    pub(super) fn peer_instance(&self) -> Option<u64> {
        self.origin.lock().map(|(origin, _)| origin.instance)
    }

    /// Switches to a new tunnel unless the current one is preferred. Returns the tunnel that is not used, if any.
    pub(super) fn adopt(&self, me: NodeId, origin: Origin, tunnel: Arc<Tunnel>) -> Option<Arc<Tunnel>> {
        self.mark_alive();

        let mut current = self.origin.lock();
        let old = self.open_tunnel();
        if old.is_some()
            && current
                .is_some_and(|(old_origin, since)| keeps_current(me.min(self.id), old_origin, since.elapsed(), origin))
        {
            return Some(tunnel);
        }

        *current = Some((origin, Instant::now()));
        self.meter.lock().on_new_tunnel();
        self.tunnel.store(Some(tunnel));
        self.adopted.send_modify(|count| *count += 1);
        old
    }

    /// Closes the current tunnel.
    pub(super) fn close(&self, reason: &str) {
        if let Some(tunnel) = self.tunnel.swap(None) {
            tunnel.close(code::STOPPED, reason);
        }
    }
}

/// Returns whether to keep the current tunnel when a new one arrives. Tunnels dialed by `preferred` win a race.
///
/// An old tunnel is never kept. If its address is dead, the peer's repeated dials would count as heartbeats and keep it
/// in use until QUIC's idle timeout.
fn keeps_current(preferred: NodeId, current: Origin, age: Duration, new: Origin) -> bool {
    age < RACE_WINDOW
        && current.instance == new.instance
        && current.dialed_by == preferred
        && new.dialed_by != preferred
}

/// The peer and route lookup tables for the packet path.
#[derive(Debug)]
pub(super) struct Directory {
    /// This node's pod CIDRs.
    pub(super) own: Vec<IpNet>,
    /// Maps remote pod CIDRs to peers.
    pub(super) routes: ArcSwap<Routes<Arc<Slot>>>,
    /// The peers by node ID.
    slots: Mutex<BTreeMap<NodeId, Arc<Slot>>>,
    /// The published path states.
    pub(super) paths: watch::Sender<BTreeMap<NodeId, PathState>>,
}

/// The changes that an update made to the set of peers.
pub(super) struct PeerChanges {
    /// New peers.
    pub(super) added: Vec<Arc<Slot>>,
    /// Peers whose addresses changed.
    pub(super) moved: Vec<Arc<Slot>>,
    /// Removed peers.
    pub(super) removed: Vec<NodeId>,
    /// The pod CIDRs of all current peers.
    pub(super) ranges: BTreeSet<IpNet>,
}

impl Directory {
    pub(super) fn new(own: Vec<IpNet>) -> Self {
        Self { own, routes: ArcSwap::default(), slots: Mutex::default(), paths: watch::Sender::default() }
    }

    pub(super) fn slot(&self, id: NodeId) -> Option<Arc<Slot>> {
        self.slots.lock().get(&id).cloned()
    }

    pub(super) fn slots(&self) -> Vec<Arc<Slot>> {
        self.slots.lock().values().cloned().collect()
    }

    /// Whether an address belongs to this node or its pods.
    pub(super) fn is_own(&self, address: IpAddr) -> bool {
        self.own.iter().any(|range| range.contains(&address))
    }

    /// Replaces the peer list.
    pub(super) fn replace(&self, me: NodeId, peers: Vec<OverlayPeer>) -> PeerChanges {
        let mut slots = self.slots.lock();
        let mut previous = std::mem::take(&mut *slots);
        let mut added = Vec::new();
        let mut moved = Vec::new();

        for peer in peers.into_iter().filter(|peer| peer.id != me) {
            let slot = match previous.remove(&peer.id) {
                Some(slot) => {
                    if slot.peer.load().addresses != peer.addresses {
                        moved.push(slot.clone());
                    }
                    slot.peer.store(Arc::new(peer));
                    slot
                }
                None => {
                    let slot = Slot::new(peer);
                    added.push(slot.clone());
                    slot
                }
            };
            slots.insert(slot.id, slot);
        }

        // The peers that are left in `previous` are not in the new list.
        previous.values().for_each(|slot| slot.close("no longer a member"));
        let removed: Vec<NodeId> = previous.into_keys().collect();

        let (routes, ranges) = self.routes_to(slots.values());
        self.routes.store(Arc::new(routes));

        self.paths.send_modify(|paths| {
            paths.retain(|id, _| slots.contains_key(id));
            paths.extend(added.iter().map(|slot| (slot.id, PathState::Unknown)));
        });

        PeerChanges { added, moved, removed, ranges }
    }

    /// Builds the routing table for these peers, and returns it with the CIDRs in it. Skips a CIDR that overlaps this
    /// node's or repeats an earlier peer's.
    fn routes_to<'a>(&self, slots: impl Iterator<Item = &'a Arc<Slot>>) -> (Routes<Arc<Slot>>, BTreeSet<IpNet>) {
        let mut routes = Routes::default();
        let mut ranges = BTreeSet::new();

        for slot in slots {
            for range in &slot.peer.load().pod_ranges {
                let overlaps = |own: &IpNet| own.contains(range) || range.contains(own);
                if self.own.iter().any(overlaps) || !ranges.insert(range.trunc()) {
                    warn!(node = %slot.id, %range, "not routing a peer's pod CIDR because it belongs to another node");
                    continue;
                }
                routes.insert(*range, slot.clone());
            }
        }
        (routes, ranges)
    }

    /// Publishes a path's state if it changed.
    pub(super) fn set_path_state(&self, id: NodeId, state: PathState) {
        self.paths.send_if_modified(|paths| match paths.get_mut(&id) {
            Some(known) if *known != state => {
                *known = state;
                true
            }
            _ => false,
        });
    }
}

#[cfg(test)]
mod tests {
    use net_cluster::KeyFingerprint;

    use super::*;

    fn peer(id: u64, key: u8, range: &str) -> OverlayPeer {
        let pod_ranges = vec![range.parse().unwrap()];
        OverlayPeer { id: NodeId(id), key: KeyFingerprint([key; 32]), addresses: vec![], pod_ranges }
    }

    #[test]
    fn both_sides_keep_the_same_connection() {
        let [low, high] = [NodeId(1), NodeId(2)];
        for (present, new, expected) in [(low, high, true), (low, low, false), (high, low, false), (high, high, false)]
        {
            let present = Origin { dialed_by: present, instance: 1 };
            let new = Origin { dialed_by: new, instance: 1 };
            assert_eq!(keeps_current(low, present, Duration::ZERO, new), expected, "{present:?} {new:?}");
            assert!(!keeps_current(low, present, RACE_WINDOW, new), "the peer has lost the current tunnel");
            assert!(!keeps_current(low, present, Duration::ZERO, Origin { instance: 2, ..new }), "the peer restarted");
        }
    }

    #[test]
    fn peer_keeps_path_state_until_removed() {
        let directory = Directory::new(vec!["10.42.0.0/24".parse().unwrap()]);
        let me = NodeId(9);
        let replace = |peers: &[OverlayPeer]| {
            let changed = directory.replace(me, peers.to_vec());
            (
                changed.added.iter().map(|slot| slot.id.0).collect::<Vec<_>>(),
                changed.removed.len(),
                changed.ranges.len(),
            )
        };
        assert_eq!(replace(&[peer(1, 1, "10.42.1.0/24"), peer(9, 9, "10.42.0.0/24")]), (vec![1], 0, 1));
        assert_eq!(replace(&[peer(1, 1, "10.42.1.0/24"), peer(2, 2, "10.42.2.0/24")]), (vec![2], 0, 2));

        let owner = |address: &str| directory.routes.load().find(address.parse().unwrap()).map(|slot| slot.id.0);
        assert_eq!((owner("10.42.1.5"), owner("10.42.2.5"), owner("10.42.3.5")), (Some(1), Some(2), None));

        directory.set_path_state(NodeId(2), PathState::Alive);
        assert_eq!(replace(&[peer(1, 1, "10.42.3.0/24"), peer(2, 2, "10.42.2.0/24")]), (vec![], 0, 2));
        assert_eq!((owner("10.42.1.5"), owner("10.42.3.5")), (None, Some(1)));
        assert_eq!(directory.paths.borrow()[&NodeId(2)], PathState::Alive);

        assert_eq!(replace(&[]), (vec![], 2, 0));
        assert!(directory.paths.borrow().is_empty());
    }

    #[test]
    fn address_change_is_reported_as_moved() {
        let directory = Directory::new(Vec::new());
        let at =
            |address: &str| OverlayPeer { addresses: vec![address.parse().unwrap()], ..peer(1, 1, "10.42.1.0/24") };
        let moved = ["10.0.0.1:1", "10.0.0.1:1", "10.0.0.2:1"]
            .map(|address| directory.replace(NodeId(9), vec![at(address)]).moved.len());
        assert_eq!(moved, [0, 0, 1]);
    }

    #[test]
    fn peer_cannot_take_over_another_nodes_cidr() {
        let directory = Directory::new(vec!["10.42.0.0/24".parse().unwrap()]);
        for range in ["10.42.0.0/24", "10.42.0.0/16", "10.42.0.7/32", "0.0.0.0/0"] {
            assert!(directory.replace(NodeId(9), vec![peer(1, 1, range)]).ranges.is_empty(), "{range}");
        }
        directory.replace(NodeId(9), vec![peer(1, 1, "10.42.1.0/24"), peer(2, 2, "10.42.1.0/24")]);
        assert_eq!(directory.routes.load().find("10.42.1.1".parse().unwrap()).unwrap().id, NodeId(1));
    }
}
