//! Raft never stops on a node whose disk keeps its promises, and no process panics.

use std::fmt::Display;
use std::time::Duration;

/// Formats the message for a node on which Raft stopped.
pub(crate) fn raft_stopped(id: u64, why: &str) -> String {
    format!("node {id}: {why}")
}

/// Formats the message for a host's program that exited.
pub(crate) fn host_exited(at: Duration, why: impl Display) -> String {
    format!("at {at:?}: {why}")
}
