//! Raft consensus: combines openraft with [`store`] and [`wal`], and implements the [`store::Storage`] that the layers
//! above use.
//!
//! A command can be proposed on any node that holds the Raft log. It is forwarded to the leader, persisted by a quorum,
//! and applied in the same order on every node. The proposal returns once the proposing node has applied it. This is
//! the only crate that depends on openraft.
//!
//! Other crates decide who votes, how bytes are transported ([`net_cluster`]) and what commands mean ([`store`]).
//!
//! See Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (2014). Where stated, section
//! numbers refer to the dissertation "Consensus: Bridging Theory and Practice".

mod admin;
mod config;
mod disk;
mod elections;
mod heartbeat;
mod membership;
mod network;
mod node;
mod recover;
mod rollback;
mod storage;
mod timings;
mod types;
pub mod wire;

pub use config::{Config, ConfigError};
pub use disk::machine::Progress;
pub use disk::media::Media;
pub use disk::sync::{SeededBug, Simulated, SyncMode};
pub use elections::jitter::seed_thread;
pub use elections::leadership::Leadership;
pub use membership::{Follower, MembershipError, Status};
pub use node::{FatalError, Node, StartError};
pub use recover::{BackupSnapshotError, RecordedState, RecoverError, start_new_history};
pub use rollback::PositionStore;
pub use timings::Timings;
