//! Leader heartbeats and election timing, replacing openraft's timer. See ADR 084.
//!
//! openraft's leader sends each follower ten acknowledged heartbeats per second, which was half of an idle voter's
//! work. Here the leader sends unacknowledged heartbeat datagrams, plus one heartbeat RPC per second. The RPC responses
//! say whether the datagrams arrive. If they do not, as with an older release, the leader sends RPCs at the full
//! heartbeat rate. Between sites, [`crate::heartbeat::quiet`] skips some RPCs.
//!
//! Followers that hear no leader for the lease time campaign in turn, so that they rarely collide. They wait somewhat
//! longer if the cluster is idle.

pub(crate) mod contact;
pub(crate) mod leadership;
pub(crate) mod lease;
pub(crate) mod timers;
pub(crate) mod votes;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use net_cluster::{NodeId, Protocol};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::metrics::RaftServerMetrics;
use rand::RngExt;
use tokio::time::{Instant, sleep};

use crate::heartbeat::quiet::Rounds;
use crate::heartbeat::sender::{Beat, HeartbeatSender};
use crate::heartbeat::state::RPC_PERIOD;
use crate::node::Inner;
use crate::runtime::ThreadRng;
use crate::types::TypeConfig;
use crate::wire;

type Stopped = Fatal<TypeConfig>;

/// Runs heartbeats and elections until Raft stops.
pub(crate) async fn follow(inner: Arc<Inner>) {
    let mut metrics = inner.raft.server_metrics();
    let mut clock = ElectionTimer::new(inner);
    let mut has_changed = true;
    loop {
        if has_changed {
            clock.on_metrics(&metrics.borrow_and_update());
        }
        let pause = match clock.state {
            ServerState::Leader => clock.tick_leader().await,
            ServerState::Follower | ServerState::Candidate => clock.tick_follower().await,
            ServerState::Learner | ServerState::Shutdown => Ok(Duration::MAX),
        };
        let Ok(pause) = pause else { return };
        has_changed = tokio::select! {
            changed = metrics.changed() => match changed {
                Ok(()) => true,
                Err(_) => return,
            },
            () = sleep(pause) => false,
        };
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
    next: Option<Instant>,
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
            next: None,
            jitter: ThreadRng.random(),
            inner,
        }
    }

    fn on_metrics(&mut self, now: &RaftServerMetrics<TypeConfig>) {
        if now.state == ServerState::Leader && self.state != ServerState::Leader {
            // The votes count as contact with a quorum, however long the election took.
            self.inner.contact.record();
        }
        (self.state, self.term) = (now.state, now.vote.leader_id.term);
        self.voted_for = NodeId(wire::Vote::from(now.vote).node);
        if now.vote.committed || self.last_led_term.is_none_or(|term| term == 0) {
            self.last_led_term = Some(self.term);
        }
        self.heartbeat_sender = None;
        let voters = now.membership_config.membership().voter_ids();
        self.others = voters.filter(|id| *id != self.inner.id).collect();

        // A learner may have become a voter.
        self.inner.heartbeats.set_quiet_learners(BTreeSet::new());
    }

    /// Sends heartbeats as the leader. Returns the delay until the next call.
    async fn tick_leader(&mut self) -> Result<Duration, Stopped> {
        let (inner, term, period) = (&self.inner, self.term, self.inner.config.heartbeat);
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
            self.others.iter().for_each(|id| _ = inner.dial.send_heartbeat(*id, Protocol::Raft, term));
        }
        if needs_rpcs || confirmed_until.is_none() {
            inner.raft.trigger().heartbeat().await?;
        }

        self.set_datagrams(confirmed_until.is_some());
        Ok(confirmed_until.map_or(period, |until| until.min(self.next_call.unwrap_or(until)) - Instant::now()))
    }

    /// Returns whether this leader should pause its heartbeats; see [`is_paused`].
    fn must_pause(&self) -> bool {
        let Inner { config, timers, contact, raft, .. } = &*self.inner;
        // Long enough for an idle follower's lease, its turn and a pre-vote.
        let pause = config.idle_lease() + config.lease() + timers.round_trip(&self.others) * 6;
        is_paused(contact.age(raft), self.inner.quorum_timeout(), pause)
    }

    fn set_datagrams(&mut self, arrive: bool) {
        let running = self.heartbeat_sender.take();
        let start = || HeartbeatSender::start(&self.inner, Beat { term: self.term, to: self.others.clone() });
        self.heartbeat_sender = (arrive && !self.others.is_empty()).then(|| running.unwrap_or_else(start));
    }

    /// Campaigns if there has been no contact with a leader. Returns the delay until the next check.
    async fn tick_follower(&mut self) -> Result<Duration, Stopped> {
        self.next_call = None;
        let (inner, lease) = (&self.inner, self.inner.timers.lease(self.voted_for));
        let left =
            |until: Instant| Some(until.saturating_duration_since(Instant::now())).filter(|left| !left.is_zero());
        if let Some(left) = inner.last_leader_traffic().and_then(|at| left(at + lease)) {
            return Ok(left);
        }
        let (vote, last_contact) = inner.vote_and_last_contact().await?;
        let election = inner.timers.election_timeout(&self.others, self.jitter, self.failed_elections());
        let wait = if vote.committed { self.turn() } else { election };
        let due = last_contact.map_or(inner.started, |at| at + lease) + wait;
        // A candidate that got this node's pre-vote needs time to sync its own vote and ask for the real one.
        let deferred = inner.ballots.granted().map(|grant| grant.at + election);
        if let Some(left) = [Some(due), self.next, deferred].into_iter().flatten().max().and_then(left) {
            return Ok(left);
        }
        let idle_lease = lease + (inner.config.idle_lease() - inner.config.lease());
        if let Some(left) =
            last_contact.filter(|at| vote.committed && self.is_idle(*at)).and_then(|at| left(at + idle_lease + wait))
        {
            // A request may arrive at any moment and end the idle period.
            return Ok(left.min(wait));
        }
        self.jitter = ThreadRng.random();
        let retry = inner.timers.pre_vote_timeout(&self.others, self.jitter);
        self.next = Some(Instant::now() + retry);
        if inner.may_campaign() {
            inner.campaign(vote).await?;
        }
        Ok(retry)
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
        let before = self.others.iter().filter(|id| **id != self.voted_for && **id < self.inner.id).count();
        self.inner.timers.turn(&self.others) * (before as u32 + 1)
    }
}

/// A leader that gets no reply from a quorum alternates between pausing and resuming its heartbeats. Followers that
/// receive them but cannot reach the leader can elect another one during a pause.
fn is_paused(unanswered: Duration, timeout: Duration, pause: Duration) -> bool {
    let over = unanswered.checked_sub(timeout);
    over.is_some_and(|over| (over.as_millis() / pause.as_millis().max(1)).is_multiple_of(2))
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
