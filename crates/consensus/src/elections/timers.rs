//! Raft timeouts that follow the measured round-trip and disk sync times.
//!
//! The configured timeouts suit a LAN with fast disks, and are lower bounds. Each timeout grows by the round trips and
//! syncs that the awaited step needs. See ADR 094.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use net_cluster::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::config::Config;

/// Samples in a median. Two outliers in a row do not move it; a lasting change does after three.
const WINDOW: usize = 5;

/// Longer samples are capped at this value. They come from a paused process or a full disk, not from a slow disk.
const MAX_SAMPLE: Duration = Duration::from_secs(3);

/// How long the latest sample counts on its own, before the median has caught up with it.
const LATEST_TTL: Duration = Duration::from_secs(5);

/// Open watches outlast the rejection of new requests by up to this long, so that a short network drop ends none.
const WATCH_GRACE: Duration = Duration::from_secs(10);

/// The grace never makes a node without a leader reject requests sooner than this.
const MIN_LEADERLESS: Duration = Duration::from_secs(5);

/// Maximum delay that failed elections add before the next election.
const MAX_BACKOFF: Duration = Duration::from_secs(8);

/// Failed elections double the election timeout at most this often.
const MAX_DOUBLINGS: u64 = 8;

/// The latest measurements of one delay.
#[derive(Debug, Default)]
struct Samples {
    values: VecDeque<Duration>,
    updated: Option<Instant>,
}

impl Samples {
    fn add(&mut self, value: Duration) {
        if self.values.len() == WINDOW {
            self.values.pop_front();
        }
        self.values.push_back(value.min(MAX_SAMPLE));
        self.updated = Some(Instant::now());
    }

    /// Returns the median, or zero without samples.
    fn median(&self) -> Duration {
        let mut sorted: Vec<Duration> = self.values.iter().copied().collect();
        sorted.sort_unstable();

        let middle = sorted.len().saturating_sub(1) / 2;
        sorted.get(middle).copied().unwrap_or_default()
    }

    /// Returns the median, or the latest sample if it is recent and longer.
    fn pessimistic(&self) -> Duration {
        let is_recent = self.updated.is_some_and(|at| at.elapsed() < LATEST_TTL);
        match self.values.back() {
            Some(&latest) if is_recent => self.median().max(latest),
            _ => self.median(),
        }
    }
}

/// One node's measurements, and the timeouts derived from them.
#[derive(Debug)]
pub(crate) struct Timers {
    config: Config,
    round_trips: Mutex<BTreeMap<NodeId, Samples>>,
    syncs: Mutex<Samples>,
}

impl Timers {
    pub(crate) fn new(config: &Config) -> Self {
        Self { config: config.clone(), round_trips: Mutex::default(), syncs: Mutex::default() }
    }

    /// Records the duration of a call that the peer serves without touching its disk.
    pub(crate) fn record_round_trip(&self, peer: NodeId, took: Duration) {
        self.round_trips.lock().entry(peer).or_default().add(took);
    }

    /// Records how long a change to the log took to become durable, including the wait for an earlier sync.
    pub(crate) fn record_sync(&self, took: Duration) {
        self.syncs.lock().add(took);
    }

    /// Drops the samples of nodes that left the Raft group.
    pub(crate) fn retain(&self, peers: &BTreeSet<NodeId>) {
        self.round_trips.lock().retain(|id, _| peers.contains(id));
    }

    /// Returns the typical round trip to the most distant of these peers.
    pub(crate) fn round_trip(&self, peers: &[NodeId]) -> Duration {
        let round_trips = self.round_trips.lock();
        peers.iter().filter_map(|id| round_trips.get(id)).map(Samples::median).max().unwrap_or_default()
    }

    /// Returns a high estimate of the round trip to any peer. It reacts immediately when a queue builds up on a link.
    pub(crate) fn worst_round_trip(&self) -> Duration {
        self.round_trips.lock().values().map(Samples::pessimistic).max().unwrap_or_default()
    }

    fn sync(&self) -> Duration {
        self.syncs.lock().pessimistic()
    }

    /// How long after its last heartbeat this leader counts as alive. Jitter grows with distance and with queueing, and
    /// a leader whose datagrams are lost can send only one heartbeat call per round trip.
    pub(crate) fn lease(&self, leader: NodeId) -> Duration {
        self.config.lease() + self.round_trip(&[leader]) * 2
    }

    /// Added to the timeout of a request: a forwarded request takes up to four round trips and two syncs.
    pub(crate) fn slack(&self) -> Duration {
        let round_trip = self.round_trips.lock().values().map(Samples::median).max().unwrap_or_default();
        round_trip * 4 + self.sync() * 2
    }

    /// The gap between two voters' turns to campaign: long enough for the first one's pre-vote to arrive.
    pub(crate) fn turn(&self, voters: &[NodeId]) -> Duration {
        let (least, _) = self.config.election_timeout;
        (least / 5).max(self.round_trip(voters) * 3 / 4)
    }

    /// The wait before a pre-vote is repeated. `jitter` is between 0 and 1.
    pub(crate) fn pre_vote_timeout(&self, voters: &[NodeId], jitter: f64) -> Duration {
        let (least, most) = self.config.election_timeout;
        least + (most - least).mul_f64(jitter) + self.round_trip(voters).mul_f64(1.0 + jitter)
    }

    /// The time that a candidate gets to win. It syncs its vote, and then each voter does. The wait doubles with each
    /// election that failed, which covers delays that this node cannot measure, such as the other voters' disks.
    pub(crate) fn election_timeout(&self, voters: &[NodeId], jitter: f64, failed: u64) -> Duration {
        let first = self.pre_vote_timeout(voters, jitter) + self.sync().mul_f64(2.0 + jitter);

        let factor = 1 << failed.min(MAX_DOUBLINGS);
        let backoff = first * (factor - 1);
        let max_backoff = MAX_BACKOFF.mul_f64(0.5 + jitter / 2.0);
        first + backoff.min(max_backoff)
    }

    /// How long a node without a leader accepts writes and new watches.
    pub(crate) fn leaderless_limit(&self) -> Duration {
        let grace = self.config.leaderless_limit.saturating_sub(MIN_LEADERLESS).min(WATCH_GRACE);
        self.watch_limit().saturating_sub(grace)
    }

    /// How long a node without a leader keeps its open watches: the setting, plus one slow election.
    pub(crate) fn watch_limit(&self) -> Duration {
        self.config.leaderless_limit + self.slack()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    fn timers(round_trips: &[u64], syncs: &[u64]) -> Timers {
        let timers = Timers::new(&Config::default());
        round_trips.iter().for_each(|took| timers.record_round_trip(PEER, Duration::from_millis(*took)));
        syncs.iter().for_each(|took| timers.record_sync(Duration::from_millis(*took)));
        timers
    }

    #[test]
    fn lease_follows_lasting_changes_and_ignores_outliers() {
        let cases: [(&[u64], u128); 5] = [
            (&[], 300),
            (&[1, 1, 1, 900, 900], 302),
            (&[1, 1, 300, 300, 300], 900),
            (&[300, 300, 300, 1, 1, 1], 302),
            (&[60_000], 6300),
        ];
        for (round_trips, lease) in cases {
            assert_eq!(timers(round_trips, &[]).lease(PEER).as_millis(), lease, "{round_trips:?}");
        }
        assert_eq!(timers(&[300], &[]).lease(NodeId(3)).as_millis(), 300, "another leader is close");
    }

    #[test]
    fn election_timeout_allows_two_syncs_and_backs_off_to_limit() {
        let timeout = |timers: &Timers, failed| timers.election_timeout(&[PEER], 0.0, failed).as_millis();
        assert_eq!([0, 1, 2, 3, 1000].map(|failed| timeout(&timers(&[], &[]), failed)), [150, 300, 600, 1200, 4150]);
        assert_eq!(timeout(&timers(&[300], &[1000]), 0), 2450);
    }

    #[tokio::test(start_paused = true)]
    async fn single_slow_sync_expires() {
        let timers = timers(&[], &[1, 1, 1000]);
        assert_eq!(timers.slack().as_millis(), 2000);
        tokio::time::advance(LATEST_TTL).await;
        assert_eq!(timers.slack().as_millis(), 2);
    }
}
