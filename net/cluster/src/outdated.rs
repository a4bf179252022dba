//! Members whose release is too old to work with this one, because an upgrade skipped a release.
//!
//! Such a member negotiates version 1 of [`crate::Protocol::Rpc`] although version 2 is offered. The handshake proves
//! its key, so no other machine can make it look outdated. Its recorded feature level would not do: that is also low
//! after all members were stopped and upgraded at once.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::error;

use crate::{NodeId, Peer, PeerTable, Role};

/// The releases that this one rejects, for messages.
pub const OUTDATED_RELEASES: &str = "0.2.0 or earlier";

/// The oldest release that works with this one.
pub const PREVIOUS_RELEASE: &str = "0.3.0";

/// This release.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// Says what is wrong with an outdated node.
pub fn cause(node: &str) -> String {
    format!("{node} runs mesh {OUTDATED_RELEASES}, which does not work with {RELEASE}")
}

/// Returns the next step for an outdated member.
pub fn suggested_fix(name: &str) -> String {
    format!(
        "upgrade {name} to {PREVIOUS_RELEASE} and keep its data directory; upgrades must not skip a release (see \
         docs/operate/upgrade.md)"
    )
}

/// The members that were outdated at their last handshake with this node.
#[derive(Debug)]
pub struct OutdatedMembers {
    local_id: NodeId,
    table: Arc<PeerTable>,
    members: Mutex<BTreeSet<NodeId>>,
}

impl OutdatedMembers {
    pub(crate) fn new(local_id: NodeId, table: Arc<PeerTable>) -> Self {
        Self { local_id, table, members: Mutex::default() }
    }

    /// Returns the members that are known to be outdated.
    pub fn current(&self) -> BTreeSet<NodeId> {
        let peers = self.table.load();
        let is_voter = |id| peers.get(id).is_some_and(|peer| peer.role == Role::Voter);

        // Two non-voters rarely dial each other, so one would not notice the other's upgrade.
        let is_watched = |id: &NodeId| is_voter(self.local_id) || is_voter(*id);

        let mut members = self.members.lock();
        members.retain(|id| peers.get(*id).is_some());
        members.iter().copied().filter(is_watched).collect()
    }

    /// Records an outdated member, and logs it once.
    pub(crate) fn insert(&self, peer: &Peer) {
        if self.members.lock().insert(peer.id) {
            error!(member = %peer.id, "{}: {}", cause(&peer.name), suggested_fix(&peer.name));
        }
    }

    /// Records that a member runs a supported release.
    pub(crate) fn remove(&self, member: NodeId) {
        self.members.lock().remove(&member);
    }
}

#[cfg(test)]
mod tests;
