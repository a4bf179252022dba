//! Leader heartbeats and election timing, replacing openraft's timer. See ADR 094.
//!
//! openraft's leader sends each follower ten acknowledged heartbeats per second, which was half of an idle voter's
//! work. Here the leader sends unacknowledged heartbeat datagrams, plus one heartbeat RPC per second. The RPC responses
//! say whether the datagrams arrive. If they do not, the leader sends RPCs at the full heartbeat rate. Between sites,
//! [`crate::heartbeat::quiet`] skips some RPCs.
//!
//! Followers that hear no leader for the lease time campaign in turn, so that they rarely collide. They wait somewhat
//! longer if the cluster is idle.

pub(crate) mod contact;
pub(crate) mod first_quorum;
pub(crate) mod jitter;
pub(crate) mod leadership;
pub(crate) mod lease;
pub(crate) mod timers;
pub(crate) mod votes;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use net_cluster::{NodeId, Protocol};
use openraft::ServerState;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::metrics::RaftServerMetrics;
use tokio::time::{Instant, timeout};

use crate::heartbeat::quiet::Rounds;
use crate::heartbeat::sender::{Beat, HeartbeatSender};
use crate::heartbeat::state::RPC_PERIOD;
use crate::node::Inner;
use crate::types::{TypeConfig, Vote};
use crate::wire;

type Stopped = Fatal<TypeConfig>;
type ServerMetrics = RaftServerMetrics<TypeConfig>;

/// Runs heartbeats and elections until Raft stops.
pub(crate) async fn follow(inner: Arc<Inner>) {
    let mut metrics = inner.raft.server_metrics();
    let mut timer = ElectionTimer::new(inner);
    let mut current = metrics.borrow_and_update().clone();
    timer.on_metrics(&current);

    loop {
        let pause = match timer.state {
            ServerState::Leader => timer.tick_leader().await,
            ServerState::Follower | ServerState::Candidate => timer.tick_follower().await,
            ServerState::Learner | ServerState::Shutdown => Ok(Duration::MAX),
        };
        let Ok(pause) = pause else { return };

        match timeout(pause, next_change(&mut metrics, &current)).await {
            Ok(Some(changed)) => {
                timer.on_metrics(&changed);
                current = changed;
            }
            Ok(None) => return,
            Err(_elapsed) => {}
        }
    }
}

/// Waits for another role, vote or membership. Returns `None` once Raft has stopped.
async fn next_change(
    metrics: &mut WatchReceiverOf<TypeConfig, ServerMetrics>,
    known: &ServerMetrics,
) -> Option<ServerMetrics> {
    loop {
        // A follower's metrics also change with every request from its leader.
        metrics.changed().await.ok()?;

        let now = metrics.borrow_and_update();
        if now.state != known.state || now.vote != known.vote || now.membership_config != known.membership_config {
            return Some(now.clone());
        }
    }
}

struct ElectionTimer {
    inner: Arc<Inner>,
    state: ServerState,
    term: u64,
    /// The leader, or the candidate that this node voted for.
    voted_for: NodeId,
    /// The last term in which this node knew a leader, or the term in which it started.
    last_led_term: Option<u64>,
    /// The other voters.
    others: Vec<NodeId>,
    /// When the leader sends its next heartbeat RPC, to check that the datagrams arrive.
    next_call: Option<Instant>,
    rounds: Rounds,
    /// Sends the datagrams while this node is the leader and they arrive.
    heartbeat_sender: Option<HeartbeatSender>,
    /// The earliest time of the next campaign.
    next_campaign: Option<Instant>,
    /// Between 0 and 1, drawn for each campaign so that retries do not collide.
    jitter: f64,
}

impl ElectionTimer {
    fn new(inner: Arc<Inner>) -> Self {
        Self {
            state: ServerState::default(),
            term: 0,
            voted_for: inner.id,
            last_led_term: None,
            others: Vec::new(),
            next_call: None,
            rounds: Rounds::default(),
            heartbeat_sender: None,
            next_campaign: None,
            jitter: jitter::draw(),
            inner,
        }
    }

    fn on_metrics(&mut self, metrics: &ServerMetrics) {
        if metrics.state == ServerState::Leader && self.state != ServerState::Leader {
            // The votes count as contact with a quorum, however long the election took.
            self.inner.contact.record();
        }

        self.state = metrics.state;
        self.term = metrics.vote.leader_id.term;
        self.voted_for = NodeId(wire::Vote::from(metrics.vote).node);
        if metrics.vote.committed || self.last_led_term.is_none_or(|term| term == 0) {
            self.last_led_term = Some(self.term);
        }

        // The running sender has the old term and voters. The next tick starts a new one if this node leads.
        self.heartbeat_sender = None;
        let voters = metrics.membership_config.membership().voter_ids();
        self.others = voters.filter(|id| *id != self.inner.id).collect();

        // A learner may have become a voter.
        self.inner.heartbeats.set_quiet_learners(BTreeSet::new());
    }

    /// Sends heartbeats as the leader. Returns the delay until the next call.
    async fn tick_leader(&mut self) -> Result<Duration, Stopped> {
        let inner = &self.inner;
        let term = self.term;
        let period = inner.config.heartbeat;

        if inner.heartbeats.has_resigned(term) || self.must_pause() {
            self.heartbeat_sender = None;
            return Ok(period);
        }

        let mut needs_rpcs = false;
        if self.next_call.is_none_or(|at| at <= Instant::now()) {
            self.next_call = Some(clock::tick_after(Instant::now(), RPC_PERIOD));
            needs_rpcs = self.rounds.begin(inner, &self.others);
        }

        // Only one RPC per follower is in flight, so on a high-latency path RPCs alone are too far apart.
        let confirmed_until = inner.heartbeats.confirmed_until(&self.others);
        if confirmed_until.is_none() {
            for voter in &self.others {
                inner.dial.send_heartbeat(*voter, Protocol::Raft, term);
            }
        }
        if needs_rpcs || confirmed_until.is_none() {
            inner.raft.trigger().heartbeat().await?;
        }

        self.set_datagrams(confirmed_until.is_some());

        let Some(confirmed_until) = confirmed_until else { return Ok(period) };
        let next_tick = self.next_call.map_or(confirmed_until, |next_call| next_call.min(confirmed_until));
        Ok(next_tick - Instant::now())
    }

    /// Returns whether this leader should pause its heartbeats; see [`is_paused`].
    fn must_pause(&self) -> bool {
        let Inner { config, timers, contact, raft, .. } = &*self.inner;
        // Long enough for an idle follower's lease, its turn and a pre-vote.
        let pause = config.idle_lease() + config.lease() + timers.round_trip(&self.others) * 6;
        is_paused(contact.age(raft), self.inner.quorum_timeout(), pause)
    }

    /// Starts or stops the heartbeat sender.
    fn set_datagrams(&mut self, are_arriving: bool) {
        if !are_arriving || self.others.is_empty() {
            self.heartbeat_sender = None;
        } else if self.heartbeat_sender.is_none() {
            let beat = Beat { term: self.term, to: self.others.clone() };
            self.heartbeat_sender = Some(HeartbeatSender::start(&self.inner, beat));
        }
    }

    /// Campaigns if there has been no contact with a leader. Returns the delay until the next check.
    async fn tick_follower(&mut self) -> Result<Duration, Stopped> {
        self.next_call = None;

        let inner = &self.inner;
        let lease = inner.timers.lease(self.voted_for);
        if let Some(last_traffic) = inner.last_leader_traffic()
            && let Some(delay) = time_until(last_traffic + lease)
        {
            return Ok(delay);
        }

        // This waits for openraft's core, so it comes after the cheap check above.
        let (vote, last_contact) = inner.vote_and_last_contact().await?;
        if let Some(delay) = self.campaign_delay(vote, last_contact, lease) {
            return Ok(delay);
        }

        self.jitter = jitter::draw();
        let retry = inner.timers.pre_vote_timeout(&self.others, self.jitter);
        self.next_campaign = Some(Instant::now() + retry);

        // The retry is scheduled even if this node may not campaign, because nothing wakes this loop once it may.
        if inner.may_campaign() {
            inner.campaign(vote).await?;
        }
        Ok(retry)
    }

    /// Returns how long to wait before checking again, or `None` if it is time to campaign.
    fn campaign_delay(&self, vote: Vote, last_contact: Option<Instant>, lease: Duration) -> Option<Duration> {
        let inner = &self.inner;
        let had_leader = vote.committed;
        let election_timeout = inner.timers.election_timeout(&self.others, self.jitter, self.failed_elections());
        let wait_after_lease = if had_leader { self.turn() } else { election_timeout };

        let lease_end = last_contact.map_or(inner.started, |at| at + lease);
        let mut due = lease_end + wait_after_lease;
        if let Some(next_campaign) = self.next_campaign {
            due = due.max(next_campaign);
        }
        if let Some(grant) = inner.ballots.granted() {
            // A candidate that got this node's pre-vote needs time to sync its own vote and ask for the real one.
            due = due.max(grant.at + election_timeout);
        }
        if let Some(delay) = time_until(due) {
            return Some(delay);
        }

        // An idle leader sends fewer heartbeats, so its lease is longer.
        let had_idle_leader = had_leader && last_contact.is_some_and(|at| self.is_idle(at));
        if !had_idle_leader {
            return None;
        }
        let idle_extension = inner.config.idle_lease() - inner.config.lease();
        let delay = time_until(lease_end + idle_extension + wait_after_lease)?;

        // A request may arrive at any moment and end the idle period.
        Some(delay.min(wait_after_lease))
    }

    /// Returns the number of terms without a leader since the last term that had one.
    fn failed_elections(&self) -> u64 {
        self.last_led_term.map_or(0, |led| self.term.saturating_sub(led + 1))
    }

    /// Returns whether there has been no request since just before the last contact with the leader.
    fn is_idle(&self, last_contact: Instant) -> bool {
        !self.inner.activity.is_within(last_contact.elapsed() + self.inner.config.heartbeat)
    }

    /// Returns this node's campaign delay after the lease. Nodes with smaller IDs go first.
    fn turn(&self) -> Duration {
        let earlier_voters = self.others.iter().filter(|id| **id != self.voted_for && **id < self.inner.id).count();
        self.inner.timers.turn(&self.others) * (earlier_voters as u32 + 1)
    }
}

/// Returns the time until `deadline`, or `None` if it has been reached.
fn time_until(deadline: Instant) -> Option<Duration> {
    let remaining = deadline.saturating_duration_since(Instant::now());
    if remaining.is_zero() { None } else { Some(remaining) }
}

/// A leader that gets no reply from a quorum alternates between pausing and resuming its heartbeats. Followers that
/// receive them but cannot reach the leader can elect another one during a pause.
fn is_paused(unanswered: Duration, timeout: Duration, pause: Duration) -> bool {
    let Some(overdue) = unanswered.checked_sub(timeout) else { return false };
    let phase = overdue.as_millis() / pause.as_millis().max(1);
    phase.is_multiple_of(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_without_quorum_pauses_and_resumes() {
        let [timeout, pause] = [1800, 1100].map(Duration::from_millis);
        for (unanswered, expect) in [(0, false), (1799, false), (1800, true), (2899, true), (2900, false), (4000, true)]
        {
            assert_eq!(is_paused(Duration::from_millis(unanswered), timeout, pause), expect, "{unanswered} ms");
        }
    }
}
