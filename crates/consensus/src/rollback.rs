//! Detects rolled-back disks by comparing each node's durable log position with what the other nodes remember.
//!
//! A disk that was rolled back, for example to a VM snapshot or a copy of the directory, has lost votes and entries
//! that a quorum relied on, and cannot know it. Raft assumes that this never happens (§5.1, "persistent state"). So
//! every node that holds the log reports its position to the voters, which persist it. A starting voter queries them,
//! and does not vote until they confirm its position.
//!
//! A node found to be behind stays out of elections until the leader has made it a learner. It is then promoted like
//! any other. It records its position at startup before accepting anything, so that a restart while catching up does
//! not make it look intact. All nodes may restart at once, because the positions are on disk.
//!
//! Promises made in the last few seconds before the rollback point may go unnoticed (see the reporting periods). A
//! rolled-back sole voter does not lead again; the operator chooses which state survives with `mesh recover`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use net_cluster::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::wire::codec;
use crate::wire::{DurablePosition, PositionReport};

pub(crate) mod reporter;

/// Storage for the other nodes' log positions, outside the log and snapshots. It holds one small value that is replaced
/// atomically.
pub trait PositionStore: Send + Sync {
    /// Returns the stored value, if any.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn read(&self) -> io::Result<Option<Vec<u8>>>;

    /// Durably replaces the stored value.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn write(&self, bytes: &[u8]) -> io::Result<()>;

    /// Like [`Self::write`], for a value in which only the positions have advanced. An earlier release may still read
    /// the value of the last `write`.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn advance(&self, bytes: &[u8]) -> io::Result<()> {
        self.write(bytes)
    }

    /// Returns the last known nodes that hold the log. A rolled-back log may not list them.
    fn holders(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }
}

/// Whether a node's disk still holds everything that it acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DiskState {
    /// The other nodes have not confirmed it yet.
    #[default]
    Unverified,
    /// No node remembers a later position.
    Intact,
    /// Another node remembers this later position, so the disk was rolled back.
    RolledBack(DurablePosition),
}

/// What one peer has reported.
#[derive(Clone, Copy, Debug, Default)]
struct PeerPosition {
    furthest: DurablePosition,
    rolled_back: bool,
}

/// The value in a [`PositionStore`]. The order of its fields is part of the format.
#[derive(Default, Serialize, Deserialize)]
struct Record {
    /// This node's position at startup, while it is unconfirmed.
    startup: Option<DurablePosition>,
    /// The other nodes' positions, by node ID.
    peers: Vec<(u64, DurablePosition)>,
}

impl Record {
    fn load(store: Option<&dyn PositionStore>) -> io::Result<Self> {
        let Some(store) = store else { return Ok(Self::default()) };
        let Some(bytes) = store.read()? else { return Ok(Self::default()) };
        codec::decode(&bytes).map_err(io::Error::other)
    }
}

/// The part of a [`Record`] that every release must see.
#[derive(Debug, PartialEq)]
struct Outline {
    startup: Option<DurablePosition>,
    /// The nodes that have entries.
    holders: Vec<u64>,
}

/// The known log positions of all nodes, including this one.
pub(crate) struct PositionTracker {
    disk_state: Mutex<DiskState>,
    /// This node's position at startup, until it may vote. Entries that it accepts later say nothing about what it
    /// acknowledged before.
    startup: Mutex<Option<DurablePosition>>,
    others: Mutex<BTreeMap<NodeId, PeerPosition>>,
    store: Option<Arc<dyn PositionStore>>,
}

impl PositionTracker {
    /// Loads the stored positions. Without them, the other nodes' disks count as new.
    pub(crate) fn new(store: Option<Arc<dyn PositionStore>>) -> Self {
        let Record { startup, peers } = Record::load(store.as_deref()).unwrap_or_else(|error| {
            warn!(%error, "failed to read the other nodes' log positions");
            Record::default()
        });

        let to_entry = |(id, furthest)| (NodeId(id), PeerPosition { furthest, rolled_back: false });
        let others = Mutex::new(peers.into_iter().map(to_entry).collect());
        Self { disk_state: Mutex::default(), startup: Mutex::new(startup), others, store }
    }

    /// Records this node's position at startup, and returns the position to verify. That is an earlier one if a
    /// previous start ended before the node could vote.
    pub(crate) fn record_startup(&self, disk: DurablePosition) -> DurablePosition {
        let startup = self.startup.lock().map_or(disk, |earlier| earlier.min(disk));
        *self.startup.lock() = Some(startup);

        if let Some(store) = &self.store
            && let Err(error) = store.write(&self.record())
        {
            warn!(%error, "failed to save this node's log position at startup");
        }
        startup
    }

    /// Returns the state of this node's disk.
    pub(crate) fn disk_state(&self) -> DiskState {
        *self.disk_state.lock()
    }

    fn set_disk_state(&self, disk_state: DiskState) {
        *self.disk_state.lock() = disk_state;
        if disk_state == DiskState::Intact {
            self.clear_startup();
        }
    }

    /// Clears the position at startup, so that the disk's current contents count from now on.
    fn clear_startup(&self) {
        *self.startup.lock() = None;
    }

    /// Returns the other nodes that may hold the log, as recorded outside it.
    pub(crate) fn holders(&self) -> BTreeSet<NodeId> {
        self.store.as_ref().map_or_else(BTreeSet::new, |store| store.holders())
    }

    /// Returns whether this node may vote.
    pub(crate) fn may_vote(&self) -> bool {
        self.disk_state() == DiskState::Intact
    }

    /// Returns whether a peer has reported that its disk was rolled back.
    pub(crate) fn is_rolled_back(&self, id: NodeId) -> bool {
        self.others.lock().get(&id).is_some_and(|peer| peer.rolled_back)
    }

    /// Records a peer's position, and returns the furthest one known before.
    pub(crate) fn on_report(&self, from: NodeId, report: PositionReport) -> DurablePosition {
        let mut others = self.others.lock();
        let peer = others.entry(from).or_default();
        let before = peer.furthest;
        peer.furthest = before.max(report.position);

        // A node that has just started does not know yet whether it was rolled back.
        if report.position.index > 0 {
            peer.rolled_back = report.rewound;
        }
        before
    }

    /// Drops all nodes except `members`. Removed nodes never return under the same ID.
    fn retain(&self, members: &BTreeSet<NodeId>) {
        self.others.lock().retain(|id, _| members.contains(id));
    }

    /// Encodes the value to store.
    fn record(&self) -> Vec<u8> {
        let peers = self.others.lock().iter().map(|(id, peer)| (id.0, peer.furthest)).collect();
        let record = Record { startup: *self.startup.lock(), peers };
        codec::encode(&record).to_vec()
    }
}

/// Stores an encoded [`Record`] in the cheapest way that is safe. Blocks.
fn save(store: &dyn PositionStore, bytes: &[u8]) -> io::Result<()> {
    let Some(stored) = store.read()? else { return store.write(bytes) };
    if stored == bytes {
        return Ok(());
    }

    if outline(&stored) == outline(bytes) { store.advance(bytes) } else { store.write(bytes) }
}

fn outline(bytes: &[u8]) -> Option<Outline> {
    let Record { startup, peers } = codec::decode(bytes).ok()?;
    let holders = peers.into_iter().filter(|(_, position)| position.index > 0).map(|(id, _)| id).collect();
    Some(Outline { startup, holders })
}

impl DurablePosition {
    /// Returns the field-wise maximum.
    fn max(self, other: Self) -> Self {
        Self { term: self.term.max(other.term), index: self.index.max(other.index) }
    }

    /// Returns the field-wise minimum.
    fn min(self, other: Self) -> Self {
        Self { term: self.term.min(other.term), index: self.index.min(other.index) }
    }

    /// Returns whether this position is behind `other` in term or index.
    fn is_behind(self, other: Self) -> bool {
        self.term < other.term || self.index < other.index
    }
}

/// Verifies a disk's position against the peers' responses. Returns `None` while the responders and this node form no
/// quorum, in which case its vote is not missed. Also returns `None` just after startup, before the voters are read
/// from the log.
fn verify(
    local_id: NodeId,
    disk: DurablePosition,
    voters: &[BTreeSet<NodeId>],
    responses: &BTreeMap<NodeId, DurablePosition>,
) -> Option<DiskState> {
    let remembered = furthest(responses);
    if disk.is_behind(remembered) {
        return Some(DiskState::RolledBack(remembered));
    }

    let voters_are_unread = voters.is_empty() && disk != DurablePosition::default();
    if voters_are_unread {
        return None;
    }

    // During a voter change there are two sets, and a quorum needs a majority of each.
    for set in voters {
        let responders = set.iter().filter(|id| **id == local_id || responses.contains_key(id)).count();
        if responders * 2 <= set.len() {
            return None;
        }
    }
    Some(DiskState::Intact)
}

/// Returns the furthest position that any peer remembers.
fn furthest(responses: &BTreeMap<NodeId, DurablePosition>) -> DurablePosition {
    responses.values().copied().fold(DurablePosition::default(), DurablePosition::max)
}

/// Verifies a node that is recorded as holding the log but has none, because it was damaged or deleted. Its empty log
/// names no voters, so a majority of the `others` that hold the log must confirm that it acknowledged nothing.
fn verify_lost_log(others: &BTreeSet<NodeId>, responses: &BTreeMap<NodeId, DurablePosition>) -> Option<DiskState> {
    let remembered = furthest(responses);
    if remembered != DurablePosition::default() {
        return Some(DiskState::RolledBack(remembered));
    }

    let replies = others.iter().filter(|id| responses.contains_key(id)).count();
    let is_confirmed = others.is_empty() || replies * 2 > others.len();
    is_confirmed.then_some(DiskState::Intact)
}

#[cfg(test)]
mod tests;
