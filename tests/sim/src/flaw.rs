//! Deliberate bugs that the simulation must find.

use consensus::SeededBug;

/// A deliberate bug. Two are in the consensus crate, and the others in the simulation's stand-ins for node components
/// and clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// Entries count as durable before they are synced.
    AcknowledgeBeforeSync,
    /// Votes count as durable before they are synced.
    ForgetVotes,
    /// Linearizable reads return the node's local state.
    StaleReads,
    /// A write with an unknown outcome is retried under a new request ID.
    RetryUnderNewId,
    /// A write with an unknown outcome is acknowledged.
    AcknowledgeUnknown,
    /// A write with an unknown outcome is reported as not applied.
    RejectUnknown,
    /// A resumed watch skips the next change.
    WatchSkips,
    /// A resumed watch repeats the last change.
    WatchRepeats,
    /// Unresponsive voters are removed from the voter set.
    ShrinkVoters,
    /// A peer that was unreachable once is never called again.
    ForgetPeers,
}

impl Flaw {
    /// All deliberate bugs.
    pub const ALL: [Self; 10] = [
        Self::AcknowledgeBeforeSync,
        Self::ForgetVotes,
        Self::StaleReads,
        Self::RetryUnderNewId,
        Self::AcknowledgeUnknown,
        Self::RejectUnknown,
        Self::WatchSkips,
        Self::WatchRepeats,
        Self::ShrinkVoters,
        Self::ForgetPeers,
    ];

    /// Returns its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::AcknowledgeBeforeSync => "acknowledge-before-sync",
            Self::ForgetVotes => "forget-votes",
            Self::StaleReads => "stale-reads",
            Self::RetryUnderNewId => "retry-under-new-id",
            Self::AcknowledgeUnknown => "acknowledge-unclear",
            Self::RejectUnknown => "deny-unclear",
            Self::WatchSkips => "watch-skips",
            Self::WatchRepeats => "watch-repeats",
            Self::ShrinkVoters => "shrink-voters",
            Self::ForgetPeers => "forget-peers",
        }
    }

    /// Returns the matching switch in the consensus crate, if there is one.
    pub(crate) fn seeded_bug(self) -> Option<SeededBug> {
        match self {
            Self::AcknowledgeBeforeSync => Some(SeededBug::AcknowledgeBeforeSync),
            Self::ForgetVotes => Some(SeededBug::ForgetVotes),
            _ => None,
        }
    }
}
