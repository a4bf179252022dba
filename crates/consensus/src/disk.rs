//! A node's durable state: the Raft log, the state machine and its snapshots.

pub(crate) mod commit_mark;
pub(crate) mod compaction;
pub(crate) mod log;
pub(crate) mod machine;
pub(crate) mod media;
pub(crate) mod reclaim;
pub(crate) mod snapshot;
pub(crate) mod sync;
