//! The peer table: each member's pinned key, addresses and role, copied from the replicated membership. **Stable
//! interface.**
//!
//! Readers take lock-free snapshots. Removed IDs and keys are rejected permanently, regardless of later updates. The
//! key of an ID never changes, so a machine with a new key is a new node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use imbl::ordmap::DiffItem;
use imbl::{HashMap, OrdMap};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::{Caller, KeyFingerprint, NodeId, Role};

/// A cluster member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The node ID.
    pub id: NodeId,
    /// The fingerprint of the node's key.
    pub key: KeyFingerprint,
    /// The control endpoint's UDP addresses, in order of preference. A dual-stack node has one per IP family.
    pub addresses: Vec<SocketAddr>,
    /// The node's role.
    pub role: Role,
    /// The Kubernetes Node name. It is not used for authentication.
    pub name: String,
}

/// A former member: neither its id nor its key is ever accepted again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Removed {
    /// The retired id.
    pub id: NodeId,
    /// The retired key.
    pub key: KeyFingerprint,
}

/// An entry that the table rejected. The rest of the update still applies.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RejectedPeer {
    /// The ID or key belongs to a removed member.
    #[error("node {0} is rejected: it was removed from the cluster")]
    Removed(NodeId),
    /// A known ID has a different key.
    #[error("node {0} is rejected: its key differs from the one it joined with")]
    KeyChanged(NodeId),
    /// The key belongs to another node.
    #[error("node {0} is rejected: its key belongs to node {1}")]
    KeyTaken(NodeId, NodeId),
}

/// An immutable snapshot of the members. Successive snapshots share unchanged entries.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    members: OrdMap<NodeId, Arc<Peer>>,
    voters: BTreeMap<NodeId, Arc<Peer>>,
    by_key: HashMap<KeyFingerprint, NodeId>,
    removed_ids: BTreeSet<NodeId>,
    removed_keys: BTreeSet<KeyFingerprint>,
}

impl Peers {
    /// Returns the member with this ID.
    pub fn get(&self, id: NodeId) -> Option<&Arc<Peer>> {
        self.members.get(&id)
    }

    /// Iterates over all members in ID order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Peer>> {
        self.members.values()
    }

    /// Iterates over the members' IDs.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.members.keys().copied()
    }

    /// Iterates over the voters in ID order.
    pub fn voters(&self) -> impl Iterator<Item = &Arc<Peer>> {
        self.voters.values()
    }

    /// Returns the number of members.
    pub fn count(&self) -> usize {
        self.members.len()
    }

    /// Identifies the caller that authenticated with this key.
    pub fn caller(&self, key: &KeyFingerprint) -> Caller {
        match self.by_key.get(key).and_then(|id| self.members.get(id)) {
            Some(peer) => Caller::Member(peer.id, peer.role),
            None => Caller::Anonymous,
        }
    }

    /// Whether this key or id belonged to a member that was removed.
    pub fn is_removed(&self, id: NodeId, key: &KeyFingerprint) -> bool {
        self.removed_ids.contains(&id) || self.removed_keys.contains(key)
    }

    /// Whether this key belonged to a member that was removed.
    pub fn is_removed_key(&self, key: &KeyFingerprint) -> bool {
        self.removed_keys.contains(key)
    }

    /// The old and the new entry of each member whose addresses differ from those in `before`.
    pub(crate) fn moved_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = (&'a Peer, &'a Peer)> {
        before.members.diff(&self.members).filter_map(|change| match change {
            DiffItem::Update { old: (_, old), new: (_, new) } if old.addresses != new.addresses => {
                Some((&**old, &**new))
            }
            _ => None,
        })
    }

    /// Returns a snapshot without members, which has this one's removals and those in `removed`.
    fn with_only_removals(&self, removed: &[Removed]) -> Self {
        let mut next =
            Self { removed_ids: self.removed_ids.clone(), removed_keys: self.removed_keys.clone(), ..Self::default() };
        for former in removed {
            next.removed_ids.insert(former.id);
            next.removed_keys.insert(former.key);
        }
        next
    }

    /// Adds or updates a member, unless it was removed or its ID and key conflict with this snapshot or with `before`.
    fn admit(&mut self, peer: Peer, before: &Self) -> Result<(), RejectedPeer> {
        if self.is_removed(peer.id, &peer.key) {
            return Err(RejectedPeer::Removed(peer.id));
        }
        if let Some(holder) = self.by_key.get(&peer.key)
            && *holder != peer.id
        {
            return Err(RejectedPeer::KeyTaken(peer.id, *holder));
        }

        let existing = self.get(peer.id).or_else(|| before.get(peer.id)).cloned();
        if let Some(existing) = existing
            && existing.key != peer.key
        {
            // Keep the old entry, so that a conflicting update cannot erase the binding.
            self.insert(existing);
            return Err(RejectedPeer::KeyChanged(peer.id));
        }

        self.insert(Arc::new(peer));
        Ok(())
    }

    fn insert(&mut self, peer: Arc<Peer>) {
        self.by_key.insert(peer.key, peer.id);
        match peer.role {
            Role::Voter => self.voters.insert(peer.id, peer.clone()),
            Role::Standby | Role::Worker => self.voters.remove(&peer.id),
        };
        self.members.insert(peer.id, peer);
    }
}

/// The current members, shared by everything that authorizes a peer.
#[derive(Debug)]
pub struct PeerTable {
    peers: ArcSwap<Peers>,
    changes: watch::Sender<u64>,
}

impl Default for PeerTable {
    fn default() -> Self {
        Self { peers: ArcSwap::default(), changes: watch::Sender::new(0) }
    }
}

impl PeerTable {
    /// Creates a table with no members.
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Returns a snapshot of the members.
    pub fn load(&self) -> Arc<Peers> {
        self.peers.load_full()
    }

    /// Replaces the whole membership, with immediate effect on all connections. Removals accumulate across calls. Only
    /// one task may update the table.
    ///
    /// Returns the rejected entries. An ID whose key differs keeps its old entry.
    pub fn replace(&self, members: Vec<Peer>, removed: &[Removed]) -> Vec<RejectedPeer> {
        let before = self.load();
        self.update(&before, before.with_only_removals(removed), members)
    }

    /// Like [`PeerTable::replace`], but only adds or updates the given members.
    pub fn amend(&self, changed: Vec<Peer>) -> Vec<RejectedPeer> {
        let before = self.load();
        self.update(&before, Peers::clone(&before), changed)
    }

    /// Adds `members` to `next` and publishes it. Returns the rejected entries.
    fn update(&self, before: &Peers, mut next: Peers, members: Vec<Peer>) -> Vec<RejectedPeer> {
        let mut rejected = Vec::new();
        for peer in members {
            if let Err(rejection) = next.admit(peer, before) {
                rejected.push(rejection);
            }
        }

        self.peers.store(Arc::new(next));
        self.changes.send_modify(|count| *count += 1);
        rejected
    }

    /// Signals every update.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(id: u64, key: u8) -> Peer {
        Peer {
            id: NodeId(id),
            key: KeyFingerprint([key; 32]),
            addresses: Vec::new(),
            role: Role::Worker,
            name: format!("node-{id}"),
        }
    }

    fn removed(id: u64, key: u8) -> Removed {
        Removed { id: NodeId(id), key: KeyFingerprint([key; 32]) }
    }

    /// Applies the updates in order, then checks the last one's rejections and the remaining members.
    fn check(updates: Vec<(Vec<Peer>, Vec<Removed>)>, refused: &[RejectedPeer], left: &[u64]) {
        let table = PeerTable::new();
        let mut last = Vec::new();
        for (members, removed) in updates {
            last = table.replace(members, &removed);
        }

        assert_eq!(last, refused);
        assert_eq!(table.load().iter().map(|peer| peer.id.0).collect::<Vec<_>>(), left);
    }

    #[test]
    fn replace_sets_whole_membership() {
        check(vec![(vec![peer(1, 1), peer(2, 2)], vec![])], &[], &[1, 2]);
        check(vec![(vec![peer(1, 1), peer(2, 2)], vec![]), (vec![peer(2, 2)], vec![])], &[], &[2]);
    }

    #[test]
    fn amend_is_validated_like_replace() {
        let table = PeerTable::new();
        table.replace(vec![peer(1, 1), peer(2, 2)], &[removed(3, 3)]);
        let voter = Peer { role: Role::Voter, ..peer(1, 1) };

        let refused = table.amend(vec![voter.clone(), peer(2, 9), peer(3, 3), peer(4, 1), peer(5, 5)]);
        let [one, two, three, four] = [1, 2, 3, 4].map(NodeId);

        assert_eq!(
            refused,
            [RejectedPeer::KeyChanged(two), RejectedPeer::Removed(three), RejectedPeer::KeyTaken(four, one)]
        );
        assert_eq!(
            table.load().iter().map(|peer| Peer::clone(peer)).collect::<Vec<_>>(),
            [voter, peer(2, 2), peer(5, 5)]
        );
    }

    #[test]
    fn voter_list_follows_role_changes() {
        let table = PeerTable::new();
        let voter = |id: u8| Peer { role: Role::Voter, ..peer(id.into(), id) };
        let voters = || table.load().voters().map(|peer| peer.id.0).collect::<Vec<_>>();

        table.replace(vec![voter(1), voter(2), peer(3, 3)], &[]);
        table.amend(vec![peer(1, 1), voter(3)]);
        assert_eq!(voters(), [2, 3]);

        table.replace(vec![voter(3)], &[]);
        assert_eq!(voters(), [3]);
    }

    #[test]
    fn removed_members_never_return() {
        let gone = RejectedPeer::Removed(NodeId(1));
        check(vec![(vec![], vec![removed(1, 1)]), (vec![peer(1, 1)], vec![])], std::slice::from_ref(&gone), &[]);
        check(vec![(vec![], vec![removed(1, 1)]), (vec![peer(1, 9)], vec![])], &[gone], &[]);
        let key = RejectedPeer::Removed(NodeId(9));
        check(vec![(vec![], vec![removed(1, 1)]), (vec![peer(9, 1)], vec![])], &[key], &[]);
    }

    #[test]
    fn id_and_key_binding_is_permanent() {
        check(
            vec![(vec![peer(1, 1)], vec![]), (vec![peer(1, 2)], vec![])],
            &[RejectedPeer::KeyChanged(NodeId(1))],
            &[1],
        );
        check(vec![(vec![peer(1, 1), peer(2, 1)], vec![])], &[RejectedPeer::KeyTaken(NodeId(2), NodeId(1))], &[1]);
    }

    #[test]
    fn identifies_caller_by_key_with_current_role() {
        let table = PeerTable::new();
        let changes = table.changes();
        table.replace(vec![peer(1, 1)], &[]);
        assert_eq!(table.load().caller(&KeyFingerprint([1; 32])), Caller::Member(NodeId(1), Role::Worker));
        assert_eq!(table.load().caller(&KeyFingerprint([2; 32])), Caller::Anonymous);

        table.replace(vec![Peer { role: Role::Voter, ..peer(1, 1) }], &[]);
        assert_eq!(table.load().caller(&KeyFingerprint([1; 32])), Caller::Member(NodeId(1), Role::Voter));
        assert!(changes.has_changed().unwrap());
    }
}
