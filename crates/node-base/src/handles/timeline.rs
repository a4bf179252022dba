//! The recent failures that this node has seen, and what the cluster did about them.

use std::collections::VecDeque;

use parking_lot::Mutex;
use serde::Serialize;
use tracing::{info, warn};

/// How many entries are kept in memory. The failure of a node with 110 pods takes about half of them.
const ENTRIES_MAX: usize = 500;

/// What an [`Entry`] reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum EntryKind {
    /// A member became unreachable.
    Lost,
    /// A member is reachable again.
    Returned,
    /// The leader changed.
    Leader,
    /// A member's role changed.
    Role,
    /// A pod was evicted.
    Evicted,
    /// A pod or a volume moved to another node.
    Moved,
    /// A problem began.
    Began,
    /// A problem ended.
    Ended,
}

/// One line of the timeline.
#[derive(Clone, Debug, Serialize)]
pub struct Entry {
    /// What happened. It also decides the log level.
    pub kind: EntryKind,
    /// The node that the entry is about, or [`CLUSTER`](super::problems::CLUSTER).
    pub node: String,
    /// The line for the log and the dashboard.
    pub message: String,
}

impl Entry {
    /// Creates an entry, which gets its time when it is recorded.
    pub fn new(kind: EntryKind, node: &str, message: String) -> Self {
        Self { kind, node: node.to_owned(), message }
    }
}

#[derive(Debug, Serialize)]
struct DatedEntry {
    /// Unix seconds.
    time: i64,
    #[serde(flatten)]
    entry: Entry,
}

/// The latest entries, oldest first. The log has all of them.
#[derive(Debug, Default)]
pub struct Timeline(Mutex<VecDeque<DatedEntry>>);

impl Timeline {
    /// Logs an entry, and keeps it for the dashboard.
    pub fn record(&self, entry: Entry) {
        match entry.kind {
            EntryKind::Lost | EntryKind::Began => warn!(target: "actors::timeline", "{}", entry.message),
            _ => info!(target: "actors::timeline", "{}", entry.message),
        }

        let mut entries = self.0.lock();
        if entries.len() == ENTRIES_MAX {
            entries.pop_front();
        }
        entries.push_back(DatedEntry { time: clock::unix_seconds(), entry });
    }

    /// Returns the response of `/mesh/v1/timeline`.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::json!({ "entries": *self.0.lock() }).to_string().into_bytes()
    }
}
