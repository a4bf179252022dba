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

mod activity;
mod admin;
mod codec;
mod commit_mark;
mod compaction;
mod config;
mod contact;
mod convert;
mod elections;
mod heartbeat;
mod heartbeat_sender;
mod heartbeat_state;
mod leadership;
mod lease;
mod limits;
mod log;
mod machine;
mod media;
mod membership;
mod node;
mod peers;
mod propose;
mod quiet;
mod read;
mod reclaim;
mod recover;
mod removal;
mod rollback;
mod rpc;
mod runtime;
mod sending;
mod service;
mod snapshot;
mod storage;
mod sync;
mod timers;
mod timings;
mod transfer;
mod types;
mod votes;
pub mod wire;

pub use config::{Config, ConfigError};
pub use leadership::Leadership;
pub use machine::Progress;
pub use media::Media;
pub use membership::{Follower, MembershipError, Status};
pub use node::{FatalError, Node, StartError};
pub use recover::{BackupSnapshotError, RecordedState, RecoverError, start_new_history};
pub use rollback::PositionStore;
pub use rpc::RpcService;
pub use runtime::seed_thread;
pub use service::RaftService;
pub use sync::{SeededBug, Simulated, SyncMode};
pub use timings::Timings;
