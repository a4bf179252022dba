//! The state of one actor, as `mesh status --actors` prints it.

use serde::{Deserialize, Serialize};

/// How an actor receives its work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ActorKind {
    /// It reconciles the keys in its queue.
    #[default]
    Reconciler,
    /// It handles the requests in its mailbox.
    Responder,
    /// It runs a loop, and has no queue. A kind of a later release is read as this one.
    #[serde(other)]
    Service,
}

/// An actor's status, for diagnostics. It is sent as JSON, which may gain fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Observation {
    /// The actor's branch of the supervision tree.
    pub branch: String,
    /// The actor's name, which is unique in its branch.
    pub name: String,
    /// How the actor receives its work.
    pub kind: ActorKind,
    /// The number of queued keys or requests.
    pub waiting: usize,
    /// The number of successful reconciles, handled requests, or starts of a service.
    pub runs: u64,
    /// The number of failed reconciles.
    pub errors: u64,
    /// How often the actor was restarted after a panic or a missed deadline.
    pub rebuilt: u64,
    /// Whether this is a service that has returned, because it has nothing more to do on this node.
    pub finished: bool,
    /// Keys that are quarantined because they panicked repeatedly.
    #[serde(rename = "aside")]
    pub quarantined: Vec<String>,
    /// The most recent error.
    pub last_error: Option<String>,
}

impl Observation {
    /// Returns the state of an actor that has not run yet.
    pub fn new(name: &str, kind: ActorKind) -> Self {
        Self { name: name.to_owned(), kind, ..Self::default() }
    }

    /// Counts a restart.
    pub fn record_crash(&mut self, crash: &impl ToString) {
        self.rebuilt += 1;
        self.last_error = Some(crash.to_string());
    }
}
