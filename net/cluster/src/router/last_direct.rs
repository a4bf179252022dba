//! Remembers where each peer was last reached directly, because hole punching needs a relay and all relays may be down.
//!
//! A NAT keeps its mapping while the other end keeps sending, and most NATs choose the same port again later. The
//! address must pass a handshake and echo a nonce like any other.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::link::Link;
use super::{Router, Via};
use crate::NodeId;

/// How long the relays get to come up. Packets outside a coordinated punch can make a NAT change its port.
pub(super) const RELAY_HEAD_START: Duration = Duration::from_secs(2);

/// The address of the last direct path to each member.
pub type DirectPaths = BTreeMap<NodeId, SocketAddr>;

impl Router {
    /// Watches the last direct paths, so that they can be persisted.
    pub fn last_direct_paths(&self) -> watch::Receiver<DirectPaths> {
        self.last_direct.subscribe()
    }

    /// Adds the paths from before a restart. Those found since then take precedence.
    pub fn restore_direct_paths(&self, mut saved: DirectPaths) {
        self.last_direct.send_modify(|paths| {
            saved.append(paths);
            *paths = saved;
        });
    }

    /// Records a link's working path if it is direct.
    pub(super) fn remember_direct(&self, peer: NodeId, working: Option<Via>) {
        let Some(Via::Direct(address)) = working else { return };
        if self.last_direct.borrow().get(&peer) == Some(&address) || !self.needs_punching(peer) {
            return;
        }

        let members = self.peers.load();
        self.last_direct.send_modify(|paths| {
            paths.retain(|member, _| members.get(*member).is_some());
            paths.insert(peer, address);
        });
    }

    /// Returns the last direct path of a link that has lost it, if `standing` has no relay to punch a new one through.
    pub(super) fn last_direct_fallback(&self, link: &Link, standing: &[Via], now: Instant) -> Option<Via> {
        let indirect_since = link.state.lock().indirect_since?;
        if now < indirect_since + RELAY_HEAD_START || standing.iter().any(|via| via.is_relayed()) {
            return None;
        }

        let address = *self.last_direct.borrow().get(&link.peer)?;
        let is_usable = self.needs_punching(link.peer) && self.topology.load().may_probe(address);
        let via = Via::Direct(address);
        (is_usable && !standing.contains(&via)).then_some(via)
    }

    /// Returns whether a direct path to the peer needs hole punching. A relay is dialed at its recorded address, as is
    /// a peer on a plain network.
    fn needs_punching(&self, peer: NodeId) -> bool {
        let topology = self.topology.load();
        let involves_relay = topology.relays.contains_key(&self.me) || topology.relays.contains_key(&peer);
        topology.separates(self.me, peer) && !involves_relay
    }
}
