//! The record of client requests and their outcomes. Times are nanoseconds on one monotonic clock.

use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

/// A written value, unique within the run. 0 means that the object does not exist.
pub type Token = u64;

/// The kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Creates an object. Fails if it exists.
    Create,
    /// Replaces the object if it still has this revision.
    Update(u64),
    /// Applies an unconditional merge patch.
    Patch,
    /// Deletes the object.
    Delete,
    /// A linearizable get.
    Read,
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Acknowledged at this time, with the object's revision if the response has one.
    Acknowledged(u64, Option<u64>),
    /// Rejected with this status code. The request had no effect and never will.
    Denied(u16),
    /// Unknown. The request may have taken effect, may do so later, or never.
    Unknown,
}

/// One request of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The object's name.
    pub key: String,
    /// The kind of request.
    pub action: Action,
    /// The value written or read. 0 for a delete or if nothing was found.
    pub token: Token,
    /// When the request was sent.
    pub called: u64,
    /// The request's outcome.
    pub outcome: Outcome,
}

impl Operation {
    /// Returns whether the operation is a write.
    pub fn writes(&self) -> bool {
        self.action != Action::Read
    }

    /// Returns when the operation was acknowledged.
    pub fn acknowledged_at(&self) -> Option<u64> {
        match self.outcome {
            Outcome::Acknowledged(at, _) => Some(at),
            Outcome::Denied(_) | Outcome::Unknown => None,
        }
    }
}

/// All operations of a run, in the order they were sent.
#[derive(Debug)]
pub struct History {
    start: Instant,
    operations: Mutex<Vec<Operation>>,
}

impl Default for History {
    fn default() -> Self {
        Self { start: Instant::now(), operations: Mutex::default() }
    }
}

impl History {
    /// Converts an instant to the history's clock.
    pub fn moment(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.start).as_nanos()).unwrap_or(u64::MAX)
    }

    /// Records the start of a request and returns its index.
    pub(super) fn call(&self, key: &str, action: Action, token: Token) -> usize {
        let mut operations = self.lock();
        let called = self.moment(Instant::now());
        operations.push(Operation { key: key.into(), action, token, called, outcome: Outcome::Unknown });
        operations.len() - 1
    }

    /// Records that a request was acknowledged now.
    pub(super) fn acknowledge(&self, index: usize, token: Token, revision: Option<u64>) {
        let mut operations = self.lock();
        operations[index].token = token;
        operations[index].outcome = Outcome::Acknowledged(self.moment(Instant::now()), revision);
    }

    /// Records that a request was definitely rejected.
    pub(super) fn denied(&self, index: usize, code: u16) {
        self.lock()[index].outcome = Outcome::Denied(code);
    }

    /// Locks and returns the operations so far.
    pub(super) fn lock(&self) -> MutexGuard<'_, Vec<Operation>> {
        self.operations.lock().expect("the lock is not poisoned")
    }
}
