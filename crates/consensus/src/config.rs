//! A node's Raft settings and the reasons for their defaults.

use std::time::Duration;

use openraft::{Config as RaftConfig, SnapshotPolicy};
use serde::{Deserialize, Serialize};

/// Maximum entry bytes per append request; the entry that crosses the limit is still sent. Requests are pipelined, so
/// small ones cost no throughput, and a follower on a slow link still acknowledges something every two seconds.
pub(crate) const APPEND_BYTES: usize = 256 << 10;

/// The length of openraft's fixed leader lease. A leader accepts writes only if a quorum has replied to a request that
/// it sent within this time, so it must cover the slowest link. [`crate::elections::lease`] usually ends it sooner.
const OPENRAFT_LEASE_MILLIS: u64 = 10_000;

/// Minimum [`Config::state_limit_bytes`]. A cluster's own objects take a few MiB.
const MIN_STATE_LIMIT: u64 = 16 << 20;

/// Maximum entries per append request.
const APPEND_ENTRIES: u64 = 1024;

/// Raft timers and limits. Timeouts are lower bounds: they grow with the measured round-trip and disk sync times.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub struct Config {
    /// The leader's heartbeat interval while the cluster is active.
    #[serde(rename = "heartbeatInterval", with = "clock::duration")]
    pub heartbeat: Duration,
    /// The upper value is the leader lease. Followers that hear no leader for that long campaign in turn, staggered by
    /// a fifth of the lower value. With 150 and 300 ms, they start 330 and 360 ms after the last heartbeat. After a
    /// failed election, the next attempt follows a random time between the two values. In an idle cluster, a failed
    /// leader is detected half a second later.
    #[serde(with = "clock::duration::pair")]
    pub election_timeout: (Duration, Duration),
    /// How long a linearizable read waits for a quorum.
    #[serde(with = "clock::duration")]
    pub read_timeout: Duration,
    /// How long a proposal waits for a leader and a result, including retries.
    #[serde(with = "clock::duration")]
    pub propose_timeout: Duration,
    /// How long a voter keeps its watches open without a leader.
    #[serde(rename = "leaderlessTimeout", with = "clock::duration")]
    pub leaderless_limit: Duration,
    /// Maximum in-flight proposals of this node; further ones wait. It bounds memory and is far above what saturates a
    /// disk.
    #[serde(rename = "maxProposalsInFlight")]
    pub proposals_in_flight: usize,
    /// Take a snapshot once the log has grown by this many entries.
    pub snapshot_entries: u64,
    /// Take a snapshot once the log has grown by this many bytes.
    pub snapshot_bytes: u64,
    /// Entries retained behind a snapshot for slightly lagging followers. More are retained while a follower needs
    /// them.
    #[serde(rename = "retainedEntries")]
    pub entries_kept: u64,
    /// Time allowed for a follower to persist a fully received snapshot: 1 GiB at 10 MB/s, with a margin.
    #[serde(with = "clock::duration")]
    pub snapshot_timeout: Duration,
    /// Storage quota in bytes, above which new objects are rejected with 507. Every voter holds all objects in memory.
    pub state_limit_bytes: u64,
    /// Size of the cache of recent entries in bytes, so that replication and apply do not read from disk.
    pub cache_bytes: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_timeout: (Duration::from_millis(150), Duration::from_millis(300)),
            read_timeout: Duration::from_secs(2),
            propose_timeout: Duration::from_secs(10),
            leaderless_limit: Duration::from_secs(15),
            proposals_in_flight: 4096,
            snapshot_entries: 50_000,
            snapshot_bytes: 64 << 20,
            entries_kept: 5_000,
            snapshot_timeout: Duration::from_secs(180),
            state_limit_bytes: 8 << 30,
            cache_bytes: 8 << 20,
        }
    }
}

/// Invalid or contradictory Raft settings.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("consensus settings: {0}")]
pub struct ConfigError(String);

impl Config {
    /// Returns the leader lease, during which no follower campaigns.
    pub(crate) fn lease(&self) -> Duration {
        self.election_timeout.1
    }

    /// Returns the heartbeat interval of an idle leader. It is just within the lease, so that candidates are still
    /// rejected.
    pub(crate) fn idle_heartbeat(&self) -> Duration {
        self.lease().saturating_sub(self.heartbeat / 2).max(self.heartbeat)
    }

    /// Returns the lease of an idle leader. As when active, it tolerates two lost heartbeats.
    pub(crate) fn idle_lease(&self) -> Duration {
        self.lease() + self.idle_heartbeat() * 2
    }

    fn validate(&self) -> Result<(), ConfigError> {
        if self.state_limit_bytes < MIN_STATE_LIMIT {
            let given = self.state_limit_bytes;
            return Err(ConfigError(format!("stateLimitBytes: {given} is not usable: use {MIN_STATE_LIMIT} or more")));
        }

        let heartbeat = self.heartbeat;
        let (least, most) = self.election_timeout;
        if heartbeat.is_zero() || heartbeat >= least || least >= most {
            return Err(ConfigError(format!(
                "heartbeatInterval ({heartbeat:?}) and the two values of electionTimeout ({least:?}, \
                 {most:?}) must be above zero and in increasing order"
            )));
        }
        Ok(())
    }

    /// Validates these settings and translates them to openraft's.
    pub(crate) fn raft(&self) -> Result<RaftConfig, ConfigError> {
        self.validate()?;

        let milliseconds = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let lease_millis = milliseconds(self.lease()).min(u64::from(u32::MAX));
        let openraft_lease = OPENRAFT_LEASE_MILLIS.max(lease_millis);

        let config = RaftConfig {
            cluster_name: "mesh".into(),
            // The `elections` module triggers heartbeats and campaigns.
            enable_tick: false,
            enable_elect: false,
            // Without those timers, the first two values only say when a reply is late. The range of election timeouts
            // holds one value, so openraft's unseeded random numbers do not affect a simulation.
            heartbeat_interval: openraft_lease - 2,
            election_timeout_min: openraft_lease - 1,
            election_timeout_max: openraft_lease,
            // A restarted leader would campaign without a pre-vote, and before its disk is checked for a rollback.
            enable_leader_restore: Some(false),
            // Resend entries that a follower has lost because its disk ignored syncs or was rolled back. Otherwise the
            // leader's invariants would fail, and one bad disk would stop two nodes. Raft does not tolerate such a
            // loss, so that follower is also kept from voting.
            allow_log_reversion: Some(true),
            max_payload_entries: APPEND_ENTRIES,
            install_snapshot_timeout: milliseconds(self.snapshot_timeout),
            // `compaction.rs` decides both. openraft would purge entries that a follower needs after the snapshot it is
            // receiving.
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
    fn accepts_defaults() {
        assert!(Config::default().raft().is_ok());
        let none = Config { state_limit_bytes: 0, ..Config::default() };
        assert!(none.raft().unwrap_err().to_string().contains("stateLimitBytes: 0"));
        let slow = Config { heartbeat: Duration::from_secs(1), ..Config::default() };
        assert!(slow.raft().unwrap_err().to_string().contains("heartbeatInterval (1s)"));
    }
}
