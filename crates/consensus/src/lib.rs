//! Agreement: openraft around [`store`] and [`wal`], as the [`store::Storage`] that everything above uses.
//!
//! A command is proposed on any node that holds the log, forwarded to the leader, put on the disks of a quorum,
//! applied to the state on every node in the same order, and answered once its own node has applied it. The only
//! crate that names openraft. Raft: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm"
//! (2014); §x of the dissertation "Consensus: Bridging Theory and Practice" where cited so.
//! Not here: who should vote (a decider above), how bytes travel ([`net`]), what commands mean ([`store`]).

mod codec;
mod compaction;
mod config;
mod contact;
mod convert;
mod elections;
mod heartbeat;
mod leadership;
mod lease;
mod limits;
mod log;
mod machine;
mod media;
mod membership;
mod need;
mod node;
mod pacemaker;
mod peers;
mod propose;
mod pulse;
mod read;
mod reclaim;
mod recover;
mod removal;
mod rpc;
mod runtime;
mod sending;
mod service;
mod snapshot;
mod standing;
mod steer;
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
pub use node::{Broken, Node, StartError};
pub use recover::{PictureError, Recorded, RecoverError, found_anew};
pub use rpc::RpcService;
pub use runtime::seed_thread;
pub use service::RaftService;
pub use standing::Notes;
pub use sync::{SeededBug, Simulated, Syncing};
pub use timings::Timings;
