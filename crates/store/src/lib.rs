//! The replicated state: a map of opaque records that only [`State::apply`] changes.
//!
//! It knows nothing about Kubernetes: keys are strings, bodies are bytes, and selectors are pairs. It uses no clock,
//! randomness or I/O, so any two nodes or releases that apply the same commands hold the same state.

mod codec;
pub mod command;
mod hub;
pub mod memory;
mod recent;
pub mod record;
mod requests;
mod snapshot;
mod state;
pub mod storage;
#[cfg(any(test, feature = "suite"))]
pub mod suite;
#[cfg(test)]
mod tests;
mod transaction;
mod view;
mod window;
pub mod wire;

pub use command::{Command, CommandRejection, Guard, Op, Outcome, RequestId};
pub use hub::WatchHub;
pub use memory::MemoryStorage;
pub use recent::RecentCache;
pub use record::{Body, Event, Key, Pairs, Record, Revision};
pub use requests::REMEMBERED_REQUESTS;
pub use snapshot::{Restore, RestoreError, Snapshot};
pub use state::{Applied, Entry, Incarnation, RECOVERY_JUMP, State};
pub use storage::{Freshness, ReadError, Scope, Storage, Watch, WatchError, WriteError};
pub use view::{Batch, Change, Growth, View};
pub use window::{WINDOW_BYTES, WINDOW_EVENTS, Window};
