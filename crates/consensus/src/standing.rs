//! How far each node's disk has come, as the others remember it. Main type: [`Standings`].
//!
//! A disk that was put back to an older state (a virtual machine's snapshot, a copy of the folder) has forgotten votes that
//! made leaders and entries that a quorum counted on, and cannot know it. So every node that holds the log tells the voters
//! where it stands, they write it down, and a voter that starts asks them first: until then it votes for nobody. One that was
//! further once stays silent in elections until the leader has made it a learner; it is promoted again like any other. It writes down
//! how its disk was found before it takes anything, so that a restart on the way does not make it look whole. All may restart
//! at once, since what was heard is on disks. Raft has no such step: its disks forget nothing (§5.1, "persistent state").
//!
//! Leaves out what was promised in the last seconds before the state was put back ([`keep`]'s periods). A lone voter that was put
//! back leads no more: whether its state counts or that of who followed it, a person decides (`mesh recover`).

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use net_cluster::NodeId;
use parking_lot::Mutex;
use tracing::warn;

use crate::{
    codec,
    wire::{Standing, StandingRequest},
};

pub(crate) mod keep;

/// What a node knows beside its log and snapshots. What it heard of the others' disks is one small value, replaced whole or not at all.
pub trait Notes: Send + Sync {
    /// What was written last, if anything was.
    ///
    /// # Errors
    /// The system's.
    fn read(&self) -> io::Result<Option<Vec<u8>>>;

    /// Replaces it, durably.
    ///
    /// # Errors
    /// The system's.
    fn write(&self, bytes: &[u8]) -> io::Result<()>;

    /// Who else held the log when it was last heard: a log that was put back may not know of them.
    fn holders(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }
}

/// Whether a node's disk still has what it promised to keep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Memory {
    /// The others have not been asked yet.
    #[default]
    Unproven,
    /// Nobody knows of more.
    Whole,
    /// Somebody knows of more: the state on it is an older one.
    Rewound(Standing),
}

/// What was heard of one node.
#[derive(Clone, Copy, Debug, Default)]
struct Heard {
    furthest: Standing,
    rewound: bool,
}

/// What is written down: how this node's disk was found, while that is in doubt, and how far the others' have come.
type Record = (Option<Standing>, Vec<(u64, Standing)>);

/// What this node knows of all disks, its own included.
pub(crate) struct Standings {
    own: Mutex<Memory>,
    /// How the own disk was found, until the node may vote: what it takes later says nothing of what it promised before.
    found: Mutex<Option<Standing>>,
    others: Mutex<BTreeMap<NodeId, Heard>>,
    notes: Option<Arc<dyn Notes>>,
}

impl Standings {
    /// Goes on with what was written down; without it, others' disks count as new.
    pub(crate) fn new(notes: Option<Arc<dyn Notes>>) -> Self {
        let read = || match notes.as_ref().map_or(Ok(None), |notes| notes.read())? {
            Some(bytes) => codec::decode(&bytes).map_err(io::Error::other),
            None => Ok(Record::default()),
        };
        let (found, known): Record = read().unwrap_or_else(|error| {
            warn!(%error, "what was known of other nodes' disks cannot be read");
            Record::default()
        });
        let heard = |(id, furthest)| (NodeId(id), Heard { furthest, rewound: false });
        let others = Mutex::new(known.into_iter().map(heard).collect());
        Self { own: Mutex::default(), found: Mutex::new(found), others, notes }
    }

    /// Writes down how the disk is on which this node starts; returns what is to be judged by the others, which is older where the node
    /// has started before without coming so far as to vote.
    pub(crate) fn doubt(&self, disk: Standing) -> Standing {
        let found = self.found.lock().map_or(disk, |found| found.min(disk));
        *self.found.lock() = Some(found);
        if let Err(error) = self.notes.as_ref().map_or(Ok(()), |notes| notes.write(&self.record())) {
            warn!(%error, "how this node's disk was found is not written down");
        }
        found
    }

    /// This node's own.
    pub(crate) fn own(&self) -> Memory {
        *self.own.lock()
    }

    fn set_own(&self, memory: Memory) {
        *self.own.lock() = memory;
        if memory == Memory::Whole {
            self.vouch();
        }
    }

    /// What the disk holds from now on is what this node has promised.
    fn vouch(&self) {
        *self.found.lock() = None;
    }

    /// Who else may hold the log, as far as is known beside it.
    pub(crate) fn holders(&self) -> BTreeSet<NodeId> {
        self.notes.as_ref().map_or_else(BTreeSet::new, |notes| notes.holders())
    }

    /// Whether this node's vote can be relied on.
    pub(crate) fn may_vote(&self) -> bool {
        self.own() == Memory::Whole
    }

    /// Whether another said that it has forgotten what it promised.
    pub(crate) fn is_rewound(&self, id: NodeId) -> bool {
        self.others.lock().get(&id).is_some_and(|heard| heard.rewound)
    }

    /// Takes note of where another stands; answers how far it had come before.
    pub(crate) fn hear(&self, from: NodeId, now: StandingRequest) -> Standing {
        let mut others = self.others.lock();
        let heard = others.entry(from).or_default();
        let before = heard.furthest;
        heard.furthest = before.max(now.standing);
        // One that has just started does not know it yet.
        if now.standing.index > 0 {
            heard.rewound = now.rewound;
        }
        before
    }

    /// Forgets all but these: others never return under their ids.
    fn retain(&self, members: &BTreeSet<NodeId>) {
        self.others.lock().retain(|id, _| members.contains(id));
    }

    /// What is to be written down.
    fn record(&self) -> Vec<u8> {
        let known = self.others.lock().iter().map(|(id, heard)| (id.0, heard.furthest)).collect();
        let record: Record = (*self.found.lock(), known);
        codec::encode(&record).to_vec()
    }
}

impl Standing {
    /// The later of each.
    fn max(self, other: Self) -> Self {
        Self { term: self.term.max(other.term), index: self.index.max(other.index) }
    }

    /// The earlier of each.
    fn min(self, other: Self) -> Self {
        Self { term: self.term.min(other.term), index: self.index.min(other.index) }
    }

    /// Whether a disk that stands here lacks something that one which had come there held.
    fn lacks(self, other: Self) -> bool {
        self.term < other.term || self.index < other.index
    }
}

/// Judges a disk by what the others know of it. `None` while too few were heard to elect a leader with this node: nobody misses its
/// vote; nor is it known who votes in the first moments of a node that has a log.
fn judge(
    own: NodeId,
    disk: Standing,
    voters: &[BTreeSet<NodeId>],
    answers: &BTreeMap<NodeId, Standing>,
) -> Option<Memory> {
    let known = answers.values().fold(Standing::default(), |furthest, known| furthest.max(*known));
    if disk.lacks(known) {
        return Some(Memory::Rewound(known));
    }
    let heard = |id: &&NodeId| **id == own || answers.contains_key(id);
    let is_known = !voters.is_empty() || disk == Standing::default();
    let enough = is_known && voters.iter().all(|set| set.iter().filter(heard).count() * 2 > set.len());
    enough.then_some(Memory::Whole)
}

/// Decides about a node that is recorded as holding the log but has none, because it was damaged or deleted. Its own
/// empty log names no voters, so a majority of the `others` that hold the log must confirm that it promised nothing.
fn judge_lost_log(others: &BTreeSet<NodeId>, answers: &BTreeMap<NodeId, Standing>) -> Option<Memory> {
    let known = answers.values().fold(Standing::default(), |furthest, known| furthest.max(*known));
    if known != Standing::default() {
        return Some(Memory::Rewound(known));
    }
    let replies = others.iter().filter(|id| answers.contains_key(id)).count();
    (others.is_empty() || replies * 2 > others.len()).then_some(Memory::Whole)
}

#[cfg(test)]
mod tests;
