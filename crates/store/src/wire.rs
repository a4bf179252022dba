//! The network and disk formats of commands, outcomes and snapshot chunks, each with a version byte.
//!
//! Version 1 of commands and outcomes is the derived encoding of the types in [`crate::command`], pinned by
//! `tests/samples`. Variants may be added at the end. Before any other change that alters a sample, freeze a copy of
//! the old types here under their version, and add a new version. Documents are embedded as bytes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use crate::codec::CodecError;
use crate::{Command, Entry, Incarnation, Key, Outcome, Record, RequestId, Revision, codec};

/// Version of encoded commands and outcomes.
const COMMAND_VERSION: u8 = 1;

/// Version of encoded snapshots.
const SNAPSHOT_VERSION: u8 = 1;

/// Maximum size of an encoded command: several times the largest API object (3 MiB), and small enough for one log
/// record.
pub const COMMAND_BYTES: usize = 8 << 20;

/// Target size of a snapshot chunk: large enough for efficient writes, and small enough to hold many in memory.
pub const CHUNK_BYTES: usize = 256 << 10;

/// Maximum size of a chunk: the target size plus one event with two records, each from one command.
pub const CHUNK_LIMIT_BYTES: usize = CHUNK_BYTES + 2 * COMMAND_BYTES;

/// Encodes a command for the Raft log.
///
/// # Errors
/// Returns [`CodecError::TooLarge`] above [`COMMAND_BYTES`].
pub fn encode_command(command: &Command) -> Result<Vec<u8>, CodecError> {
    codec::encode(COMMAND_VERSION, COMMAND_BYTES, command)
}

/// Decodes a command.
///
/// # Errors
/// Fails unless `bytes` is exactly one command of a known version.
pub fn decode_command(bytes: &[u8]) -> Result<Command, CodecError> {
    codec::decode(COMMAND_VERSION, COMMAND_BYTES, bytes)
}

/// Encodes an outcome for the response to a forwarded proposal.
///
/// # Errors
/// Returns [`CodecError::TooLarge`] above [`COMMAND_BYTES`], which requires an oversized command.
pub fn encode_outcome(outcome: &Outcome) -> Result<Vec<u8>, CodecError> {
    codec::encode(COMMAND_VERSION, COMMAND_BYTES, outcome)
}

/// Decodes an outcome.
///
/// # Errors
/// Fails unless `bytes` is exactly one outcome of a known version.
pub fn decode_outcome(bytes: &[u8]) -> Result<Outcome, CodecError> {
    codec::decode(COMMAND_VERSION, COMMAND_BYTES, bytes)
}

/// One chunk of a snapshot. A snapshot is a `Start`, any number of the other kinds in declaration order, and an `End`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Chunk {
    Start(Start),
    /// In key order.
    Records(Vec<Arc<Record>>),
    Claims(Vec<(Key, Arc<str>)>),
    Counters(Vec<(Key, i64)>),
    Flags(Vec<(Key, Arc<str>)>),
    /// Oldest first.
    Requests(Vec<(RequestId, Outcome)>),
    /// Oldest first. Events with the same revision form one transaction.
    Window(Vec<WindowEvent>),
    End(Totals),
}

/// The state's position and incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Start {
    pub(crate) applied: Entry,
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    pub(crate) incarnation: Incarnation,
}

/// Item counts, so that a snapshot with a missing chunk is rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) records: u64,
    pub(crate) claims: u64,
    pub(crate) counters: u64,
    pub(crate) flags: u64,
    pub(crate) requests: u64,
    pub(crate) events: u64,
}

/// An event in the watch window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct WindowEvent {
    pub(crate) revision: Revision,
    pub(crate) key: Key,
    pub(crate) old: RecordRef,
    pub(crate) new: RecordRef,
}

/// The old or new record of a window event. Content that is elsewhere in the snapshot is not repeated.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum RecordRef {
    /// No record.
    Nothing,
    /// For the old record: the new record of the key's previous event. For the new record: the one in the state.
    Known,
    /// The record, which appears nowhere else.
    Inline(Arc<Record>),
}

pub(crate) fn encode_chunk(chunk: &Chunk) -> Result<Vec<u8>, CodecError> {
    codec::encode(SNAPSHOT_VERSION, CHUNK_LIMIT_BYTES, chunk)
}

pub(crate) fn decode_chunk(bytes: &[u8]) -> Result<Chunk, CodecError> {
    codec::decode(SNAPSHOT_VERSION, CHUNK_LIMIT_BYTES, bytes)
}
