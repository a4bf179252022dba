//! The replicated state machine, which turns log entries into outcomes and events.
//!
//! The same entries in the same order produce the same state on every machine. The `consensus` crate provides ordering
//! and durability. Readers use a [`View`], and watchers are served by [`crate::WatchHub`].

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::requests::Requests;
use crate::view::{Batch, Tree};
use crate::window::Window;
use crate::{Command, Outcome, Revision, Snapshot, View, transaction};

/// How far recover and restore advance the revision: past anything that the lost history can have reached, so that no
/// client holds a revision that now means something else.
pub const RECOVERY_JUMP: u64 = 1_000_000_000;

/// Identifies one history of the cluster. It is zero after bootstrap. Recover and restore pick a new one, so that
/// members of the old history are rejected instead of silently diverging.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(pub u128);

/// A position in the Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// The log index.
    pub index: u64,
    /// The term in which the entry was proposed.
    pub term: u64,
}

/// The result of applying one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The result for the proposer.
    pub outcome: Outcome,
    /// The events for [`crate::WatchHub::publish`]. Empty if no record changed.
    pub events: Batch,
}

/// Everything replicated: records, claims, counters, flags, remembered requests and the watch window.
/// Cloning is cheap and shares structure.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    pub(crate) tree: Arc<Tree>,
    pub(crate) requests: Requests,
    pub(crate) window: Window,
    pub(crate) applied: Entry,
}

impl State {
    /// Applies one committed command atomically. A repeated request gets its first outcome and no events.
    pub fn apply(&mut self, entry: Entry, command: &Command) -> Applied {
        // The entry counts as applied even if its command is repeated or rejected.
        self.advance(entry);

        if let Some(outcome) = self.requests.outcome(command.request) {
            return Applied { outcome, events: Arc::default() };
        }

        let applied = match transaction::run(&self.tree, entry.term, command) {
            Ok(change) => self.commit(change),
            Err(rejection) => Applied { outcome: Outcome::Refused(rejection), events: Arc::default() },
        };

        // A rejection is remembered too. Otherwise a delayed copy of the request could be applied after its proposer
        // was told that it failed.
        self.requests.remember(command.request, &applied.outcome);
        applied
    }

    fn commit(&mut self, change: Option<transaction::Change>) -> Applied {
        let Some(transaction::Change { mut tree, events }) = change else {
            return Applied { outcome: Outcome::Applied { revision: self.revision() }, events: Arc::default() };
        };

        let revision = tree.revision;
        if let Some(evicted) = self.window.push(events.clone()) {
            tree.compacted = evicted;
        }

        self.tree = Arc::new(tree);
        Applied { outcome: Outcome::Applied { revision }, events }
    }

    /// Advances past a committed entry without a command, such as a new leader's blank entry or a membership change.
    pub fn advance(&mut self, entry: Entry) {
        self.applied = entry;

        // `make_mut` copies the tree if a view shares it, so it is called only for a change.
        if self.tree.term != entry.term {
            Arc::make_mut(&mut self.tree).term = entry.term;
        }
    }

    /// Starts a new history for recover or restore. Advances the revision by `by` (see [`RECOVERY_JUMP`]), compacts
    /// everything earlier, and forgets the remembered requests. This is never a log entry, so a snapshot must follow.
    pub fn jump(&mut self, by: u64, incarnation: Incarnation) {
        let tree = Arc::make_mut(&mut self.tree);
        tree.revision.0 = tree.revision.0.saturating_add(by);
        tree.compacted = tree.revision;
        tree.incarnation = incarnation;

        self.window = Window::default();
        self.requests = Requests::default();
    }

    /// Returns a view of the latest state.
    #[must_use]
    pub fn view(&self) -> View {
        View(self.tree.clone())
    }

    /// Returns the revision of the last transaction that changed something.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.tree.revision
    }

    /// Returns the last applied entry.
    #[must_use]
    pub fn applied(&self) -> Entry {
        self.applied
    }

    /// Returns the cluster incarnation.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.tree.incarnation
    }

    /// Returns the transactions that watches can still start from.
    #[must_use]
    pub fn window(&self) -> &Window {
        &self.window
    }

    /// Returns an immutable copy of the state, which can be written while `apply` continues.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::of(self.clone())
    }
}
