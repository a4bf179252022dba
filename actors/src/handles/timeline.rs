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
pub(crate) enum EntryKind {
    Lost,
    Returned,
    Leader,
    Role,
    Evicted,
    Moved,
    Began,
    Ended,
}

/// One line of the timeline.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Entry {
    pub(crate) kind: EntryKind,
    /// The node that the entry is about, or [`CLUSTER`](super::problems::CLUSTER).
    pub(crate) node: String,
    pub(crate) message: String,
}

impl Entry {
    pub(crate) fn new(kind: EntryKind, node: &str, message: String) -> Self {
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
pub(crate) struct Timeline(Mutex<VecDeque<DatedEntry>>);

impl Timeline {
    /// Logs an entry, and keeps it for the dashboard.
    pub(crate) fn record(&self, entry: Entry) {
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
    pub(crate) fn to_json(&self) -> Vec<u8> {
        serde_json::json!({ "entries": *self.0.lock() }).to_string().into_bytes()
    }
}
