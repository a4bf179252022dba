//! Offline access to a node's Raft state, for `mesh recover` and `mesh restore`: reads a stopped node's disk, and
//! starts a new single-voter history on an empty one. Also takes the snapshot for `mesh backup`.
//!
//! Raft has no such step, and it may lose acknowledged writes. The new history therefore starts far ahead of the old
//! one in term, index and revision, so that its snapshot replaces whatever a node of the old history holds. The
//! caller's command defines the new membership.

use std::collections::BTreeSet;
use std::io;

use net_cluster::NodeId;
use store::{Command, Incarnation, Outcome, RECOVERY_JUMP, ReadError, Snapshot, State};
use wal::{Log, Record};

use crate::config::{APPEND_BYTES, Config};
use crate::disk::media::Media;
use crate::disk::snapshot::{self, Reassembly};
use crate::node::Node;
use crate::wire::{self, codec};

/// How far the term advances: beyond any election that nodes of the old history can have held.
const TERM_JUMP: u64 = 1_000_000;

/// An error while reading a disk or starting a new history. The old disk is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The log or a snapshot could not be read or written.
    #[error("cannot access the Raft log or snapshot: {0}")]
    Storage(#[from] io::Error),
    /// The disk is empty.
    #[error("this disk holds no state to recover from")]
    Empty,
    /// Part of the log is missing.
    #[error("entry {0} of the log is missing: a snapshot was lost")]
    Gap(u64),
    /// The store rejected the recovery command.
    #[error("the stored state rejects the recovery: {0}")]
    Refused(String),
}

/// The state on a disk, with every log entry applied.
///
/// That includes entries not known to be committed: each may have been acknowledged, and applying an unacknowledged
/// write is always allowed.
#[derive(Debug)]
pub struct RecordedState {
    /// The resulting state.
    pub state: State,
    /// The voters according to this node's log.
    pub voters: BTreeSet<NodeId>,
    /// Number of entries at the end of the log that are not known to be committed.
    pub unconfirmed: u64,
    /// How far [`start_new_history`] advances the revision: past every revision that a client may have seen.
    pub revision_jump: u64,
    /// The highest term seen.
    term: u64,
}

impl RecordedState {
    /// Reads the disk of a stopped node. Blocks.
    ///
    /// # Errors
    /// See [`RecoverError`].
    pub fn read(media: &Media) -> Result<Self, RecoverError> {
        let log = media.log(&Config::default())?;
        let mut recorded = Self::of(State::default());
        recorded.load_snapshot(media)?;
        recorded.replay_log(&log)?;
        if recorded.state.applied().index == 0 {
            return Err(RecoverError::Empty);
        }

        // The node may have voted in later terms than that of its last entry.
        let vote: wire::Vote = match log.vote() {
            Some(bytes) => codec::decode(&bytes).map_err(io::Error::other)?,
            None => wire::Vote::default(),
        };
        recorded.term = recorded.state.applied().term.max(vote.term);
        Ok(recorded)
    }

    /// Wraps a state as if it had been read from a disk with no further log entries.
    pub fn of(state: State) -> Self {
        let term = state.applied().term;
        Self { state, voters: BTreeSet::new(), unconfirmed: 0, revision_jump: RECOVERY_JUMP, term }
    }

    fn load_snapshot(&mut self, media: &Media) -> Result<(), RecoverError> {
        let Some(mut reader) = media.snapshots()?.newest().map_err(io::Error::other)? else { return Ok(()) };
        let meta: wire::SnapshotMeta = codec::decode(reader.meta()).map_err(io::Error::other)?;

        let mut reassembly = Reassembly::default();
        while let Some(piece) = reader.next_chunk().map_err(io::Error::other)? {
            reassembly.push(&piece)?;
        }

        self.state = reassembly.finish()?;
        self.set_voters(meta.membership.as_ref());
        Ok(())
    }

    /// Applies the log entries after the snapshot.
    fn replay_log(&mut self, log: &Log) -> Result<(), RecoverError> {
        let committed = match log.committed() {
            Some(bytes) => codec::decode::<wire::LogId>(&bytes).map_err(io::Error::other)?.index,
            None => 0,
        };
        let range = log.range();

        // The first entry has index 0, which is also the applied index of an empty state.
        let is_empty_state = self.state == State::default();
        let mut next = if is_empty_state { 0 } else { self.state.applied().index + 1 };
        if !range.is_empty() && range.start > next {
            return Err(RecoverError::Gap(next));
        }

        while next < range.end {
            for record in log.read(next..range.end, APPEND_BYTES).map_err(io::Error::other)? {
                next = record.index + 1;
                self.apply_entry(&record)?;
            }
        }

        self.unconfirmed = self.state.applied().index.saturating_sub(committed);
        Ok(())
    }

    fn apply_entry(&mut self, record: &Record) -> Result<(), RecoverError> {
        let entry: wire::Entry = codec::decode(&record.payload).map_err(io::Error::other)?;
        let position = store::Entry { index: entry.id.index, term: entry.id.term };

        match entry.payload {
            wire::Payload::Blank => self.state.advance(position),
            wire::Payload::Command(command) => {
                let command = store::wire::decode_command(&command).map_err(io::Error::other)?;
                self.state.apply(position, &command);
            }
            wire::Payload::Membership(membership) => {
                self.state.advance(position);
                self.set_voters(Some(&membership));
            }
        }
        Ok(())
    }

    fn set_voters(&mut self, membership: Option<&wire::Membership>) {
        if let Some(membership) = membership {
            self.voters = membership.voters.iter().flatten().map(|id| NodeId(*id)).collect();
        }
    }
}

/// An error while taking a backup snapshot.
#[derive(Debug, thiserror::Error)]
pub enum BackupSnapshotError {
    /// The linearizable read failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Raft has stopped.
    #[error("Raft stopped on this node: {0}")]
    Stopped(String),
}

impl Node {
    /// Returns a snapshot that includes every write acknowledged before the call. Past watch events and cached request
    /// results are omitted, because a restore discards them.
    ///
    /// # Errors
    /// See [`BackupSnapshotError`].
    pub async fn backup_snapshot(&self) -> Result<Snapshot, BackupSnapshotError> {
        self.inner.linearize().await?;

        let state = self.inner.raft.with_state_machine(|machine| {
            let state = machine.state();
            Box::pin(async move { state })
        });
        let mut state = state.await.map_err(|fatal| BackupSnapshotError::Stopped(fatal.to_string()))?;

        // A jump of zero keeps the revision, and only drops the past events and request results.
        state.jump(0, state.incarnation());
        Ok(state.snapshot())
    }
}

/// Starts a new history on an empty disk from the recorded state plus one command, with `voter` as the only voter. The
/// revision advances by [`RecordedState::revision_jump`] and the index by [`RECOVERY_JUMP`]; everything earlier counts
/// as compacted. Blocks.
///
/// # Errors
/// See [`RecoverError`]. The new disk is unusable after a failure.
pub fn start_new_history(
    media: &Media,
    recorded: RecordedState,
    voter: NodeId,
    command: &Command,
    incarnation: Incarnation,
) -> Result<State, RecoverError> {
    let RecordedState { mut state, term, revision_jump, .. } = recorded;
    let position = store::Entry { index: state.applied().index + RECOVERY_JUMP, term: term + TERM_JUMP };
    if let Outcome::Refused(rejection) = state.apply(position, command).outcome {
        return Err(RecoverError::Refused(format!("{rejection:?}")));
    }
    state.jump(revision_jump, incarnation);

    let last = wire::LogId { term: position.term, index: position.index };
    let membership = wire::Membership { voters: vec![vec![voter.0]], nodes: vec![voter.0] };
    let meta = wire::SnapshotMeta { last: Some(last), membership_at: Some(last), membership: Some(membership) };
    let writer = media.snapshots()?.begin(&codec::encode(&meta)).map_err(io::Error::other)?;
    snapshot::write_chunks(writer, &state.snapshot())?;

    let vote = wire::Vote { term: position.term, node: voter.0, committed: true };
    let log = media.log(&Config::default())?;
    start_log(&log, last, vote).map_err(io::Error::other)?;
    Ok(state)
}

/// Initializes a log that continues after the snapshot.
fn start_log(log: &Log, last: wire::LogId, vote: wire::Vote) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    log.purge_to(last.index, codec::encode(&last))?;
    log.set_vote(codec::encode(&vote))?;
    log.set_committed(codec::encode(&last))?;
    log.sync()?;
    Ok(())
}

#[cfg(test)]
mod tests;
