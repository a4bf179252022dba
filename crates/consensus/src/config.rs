//! Settings of one node's part in the agreement, with the reasons for their defaults. Main type: [`Config`].

use std::time::Duration;

use openraft::{Config as RaftConfig, SnapshotPolicy};
use serde::{Deserialize, Serialize};

/// Bytes of entries in one append request; the entry that crosses the limit is still sent. Requests are pipelined, so
/// small ones cost no throughput, and a follower on a thin link acknowledges something every two seconds.
pub(crate) const APPEND_BYTES: usize = 256 << 10;

/// How long openraft waits for the reply to a heartbeat or a vote request, in milliseconds. It takes these deadlines from
/// its heartbeat interval and its election timeout, which have no other effect while its clock is off.
const REPLY_LIMIT_MILLIS: u64 = 10_000;

/// Least usable [`Config::state_limit_bytes`]: a cluster's own objects take a few MiB.
const LEAST_STATE_LIMIT: u64 = 16 << 20;

/// Entries in one append request.
const APPEND_ENTRIES: u64 = 1024;

/// Timers and bounds. Timeouts are lower bounds: they grow with the measured round-trip and disk sync times.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub struct Config {
    /// How often a leader shows itself while it is needed.
    #[serde(rename = "heartbeatInterval", with = "clock::duration")]
    pub heartbeat: Duration,
    /// The longer one is the leader's lease: who hears it no more for so long campaigns, in turns of a fifth of the shorter one. With
    /// 150 and 300 ms: 330 ms after the last sign of life, and 360 ms. Where nobody is elected, the next try comes after a time
    /// drawn between the two. While nobody writes or reads, a leader is missed half a second later.
    #[serde(with = "clock::duration::pair")]
    pub election_timeout: (Duration, Duration),
    /// How long a linearizable read looks for a quorum.
    #[serde(with = "clock::duration")]
    pub read_timeout: Duration,
    /// How long a proposal looks for a leader and an answer, retries included.
    #[serde(with = "clock::duration")]
    pub propose_timeout: Duration,
    /// How long a voter keeps its watches without a leader.
    #[serde(rename = "leaderlessTimeout", with = "clock::duration")]
    pub leaderless_limit: Duration,
    /// Proposals of this node that may be under way; more wait. A bound on memory, far above what a disk needs in flight.
    #[serde(rename = "maxProposalsInFlight")]
    pub proposals_in_flight: usize,
    /// A snapshot is made once the log has grown by this many entries...
    pub snapshot_entries: u64,
    /// ...or by this many bytes.
    pub snapshot_bytes: u64,
    /// Entries kept behind a snapshot, for followers that lag a little. More are kept while a follower needs them.
    #[serde(rename = "retainedEntries")]
    pub entries_kept: u64,
    /// How long a follower that got all of a snapshot may take to have it on its disk: 1 GiB at 10 MB/s, with room.
    #[serde(with = "clock::duration")]
    pub snapshot_timeout: Duration,
    /// Bytes of stored objects past which no more are taken (507). All of them are in the memory of each voter.
    pub state_limit_bytes: u64,
    /// Recent entries held in memory, in bytes, so that replication and apply do not read the disk.
    pub cache_bytes: usize,
    /// A bug put in on purpose, not a setting: a restarted leader goes on in its old term. Simulations must find it.
    #[serde(skip)]
    pub resume_leadership: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_timeout: (Duration::from_millis(150), Duration::from_millis(300)),
            read_timeout: Duration::from_secs(2),
            propose_timeout: Duration::from_secs(10),
            leaderless_limit: Duration::from_secs(5),
            proposals_in_flight: 4096,
            snapshot_entries: 50_000,
            snapshot_bytes: 64 << 20,
            entries_kept: 5_000,
            snapshot_timeout: Duration::from_secs(180),
            state_limit_bytes: 8 << 30,
            cache_bytes: 8 << 20,
            resume_leadership: false,
        }
    }
}

/// A setting that contradicts another.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("consensus settings: {0}")]
pub struct ConfigError(String);

impl Config {
    /// The leader's lease: nobody campaigns within it.
    pub(crate) fn lease(&self) -> Duration {
        self.election_timeout.1
    }

    /// How often a leader shows itself that nobody needs: just within its lease, so that candidates are still refused.
    pub(crate) fn heartbeat_at_rest(&self) -> Duration {
        self.lease().saturating_sub(self.heartbeat / 2).max(self.heartbeat)
    }

    /// How long such a one may go unheard: as at other times, two of its signs may be lost.
    pub(crate) fn lease_at_rest(&self) -> Duration {
        self.lease() + self.heartbeat_at_rest() * 2
    }

    pub(crate) fn raft(&self) -> Result<RaftConfig, ConfigError> {
        if self.state_limit_bytes < LEAST_STATE_LIMIT {
            let given = self.state_limit_bytes;
            return Err(ConfigError(format!(
                "state_limit_bytes: {given} is not usable: give {LEAST_STATE_LIMIT} or more"
            )));
        }
        let (heartbeat, (least, most)) = (self.heartbeat, self.election_timeout);
        if heartbeat.is_zero() || heartbeat >= least || least >= most {
            return Err(ConfigError(format!(
                "heartbeat ({heartbeat:?}) and the two values of election_timeout ({least:?}, {most:?}) must be above zero and \
                 in increasing order"
            )));
        }
        let milliseconds = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let reply_limit = REPLY_LIMIT_MILLIS.max(milliseconds(most).min(u64::from(u32::MAX)));
        let config = RaftConfig {
            cluster_name: "mesh".into(),
            heartbeat_interval: reply_limit,
            election_timeout_min: reply_limit + 1,
            election_timeout_max: reply_limit + 2,
            enable_pre_vote: Some(true),
            // `elections` does what its clock is for.
            enable_tick: false,
            // A leader that lost the unsynced end of its log in a power cut would write other entries under the term and
            // index at which its followers hold the lost ones: after a restart it has to be elected anew.
            enable_leader_restore: Some(self.resume_leadership),
            // A follower that lost what it had gets it again: its disk lied about syncs, or was put back to an older state. Else
            // the leader's own bounds contradict each other, and one such disk would stop two nodes. That it has forgotten is more
            // than Raft promises to stand: `standing` keeps it from voting.
            allow_log_reversion: Some(true),
            max_payload_entries: APPEND_ENTRIES,
            install_snapshot_timeout: milliseconds(self.snapshot_timeout),
            // `compaction.rs` decides both: openraft would purge what a follower needs after the snapshot it is getting.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            ..Default::default()
        };
        config.validate().map_err(|error| ConfigError(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_its_own_defaults() {
        assert!(Config::default().raft().is_ok());
        let none = Config { state_limit_bytes: 0, ..Config::default() };
        assert!(none.raft().unwrap_err().to_string().contains("state_limit_bytes: 0"));
        let slow = Config { heartbeat: Duration::from_secs(1), ..Config::default() };
        assert!(slow.raft().unwrap_err().to_string().contains("heartbeat (1s)"));
    }
}
