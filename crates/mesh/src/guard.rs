//! Replaces the processes of a node that hang (ADR 158).
//!
//! The helper process `mesh guard` kills any other process whose heartbeats have stopped, and the control process does
//! the same for the guard. The kill turns a hang into a crash, from which each process already recovers.

mod activity;
mod launch;
mod process;
mod verdict;
mod watcher;

pub(crate) use launch::Guard;
pub(crate) use process::{guard_main, is_replacement};
