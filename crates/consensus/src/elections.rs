//! How a leader shows that it lives, and when others campaign: openraft's clock stands still. Main function: [`follow`].
//!
//! openraft has a leader call each follower ten times a second and await the answers, which was half of what a voter did at rest. Here it sends
//! [pulses](net::Dial::pulse), which nobody answers, and calls once a second. The answers tell whether the pulses arrive; where they do not, as
//! with a release that does not know them, it calls as often as it would pulse. Whoever hears no leader for the length of the lease campaigns, in
//! turns, so that two seldom do at once; somewhat later where nobody [needs](crate::need) one. Why so: ADR 084.

use std::{sync::Arc, time::Duration};

use net_cluster::{NodeId, Protocol};
use openraft::{ServerState, async_runtime::watch::WatchReceiver, errors::Fatal, metrics::RaftServerMetrics};
use rand::RngExt;
use tokio::time::{Instant, sleep};

use crate::{
    node::Inner,
    pacemaker::{Beat, Pacemaker},
    pulse::CALL_PERIOD,
    runtime::ThreadRng,
    types::TypeConfig,
    wire,
};

type Ended = Fatal<TypeConfig>;

/// Until the agreement ends.
pub(crate) async fn follow(inner: Arc<Inner>) {
    let mut metrics = inner.raft.server_metrics();
    let mut clock = Clock::new(inner);
    let mut is_news = true;
    loop {
        if is_news {
            clock.see(&metrics.borrow_and_update());
        }
        let pause = match clock.state {
            ServerState::Leader => clock.lead().await,
            ServerState::Follower | ServerState::Candidate => clock.attend().await,
            ServerState::Learner | ServerState::Shutdown => Ok(Duration::MAX),
        };
        let Ok(pause) = pause else { return };
        is_news = tokio::select! {
            changed = metrics.changed() => match changed {
                Ok(()) => true,
                Err(_) => return,
            },
            () = sleep(pause) => false,
        };
    }
}

struct Clock {
    inner: Arc<Inner>,
    state: ServerState,
    term: u64,
    /// The leader, or the candidate that this node voted for.
    voted_for: NodeId,
    /// The last term in which this node knew a leader, or the term in which it started.
    last_led_term: Option<u64>,
    /// The other voters.
    others: Vec<NodeId>,
    /// When it calls next as a leader, to hear whether its pulses arrive.
    next_call: Option<Instant>,
    /// While it leads and they do.
    pacemaker: Option<Pacemaker>,
    /// It does not campaign again before.
    next: Option<Instant>,
    /// Between 0 and 1, drawn for each campaign so that retries do not collide.
    jitter: f64,
}

impl Clock {
    fn new(inner: Arc<Inner>) -> Self {
        Self {
            state: ServerState::default(),
            term: 0,
            voted_for: inner.id,
            last_led_term: None,
            others: Vec::new(),
            next_call: None,
            pacemaker: None,
            next: None,
            jitter: ThreadRng.random(),
            inner,
        }
    }

    fn see(&mut self, now: &RaftServerMetrics<TypeConfig>) {
        if now.state == ServerState::Leader && self.state != ServerState::Leader {
            // The votes are a quorum's reply, however long the election took.
            self.inner.contact.heard();
        }
        (self.state, self.term) = (now.state, now.vote.leader_id.term);
        self.voted_for = NodeId(wire::Vote::from(now.vote).node);
        if now.vote.committed || self.last_led_term.is_none_or(|term| term == 0) {
            self.last_led_term = Some(self.term);
        }
        self.pacemaker = None;
        let voters = now.membership_config.membership().voter_ids();
        self.others = voters.filter(|id| *id != self.inner.id).collect();
    }

    /// Shows that this node leads; tells for how long that is enough.
    async fn lead(&mut self) -> Result<Duration, Ended> {
        let (inner, term, period) = (&self.inner, self.term, self.inner.config.heartbeat);
        if inner.pulses.has_resigned(term) || self.must_pause() {
            self.pacemaker = None;
            return Ok(period);
        }
        let is_due = self.next_call.is_none_or(|at| at <= Instant::now());
        let heard_until = inner.pulses.arrive_until(&self.others);
        // Only one call per follower is in flight, so on a long path calls alone are too far apart.
        if heard_until.is_none() {
            self.others.iter().for_each(|id| _ = inner.dial.pulse(*id, Protocol::Raft, term));
        }
        if is_due {
            self.next_call = Some(clock::tick_after(Instant::now(), CALL_PERIOD));
        }
        if is_due || heard_until.is_none() {
            inner.raft.trigger().heartbeat().await?;
        }
        self.keep_pulsing(heard_until.is_some());
        Ok(heard_until.map_or(period, |until| until.min(self.next_call.unwrap_or(until)) - Instant::now()))
    }

    /// Whether this leader should stop its heartbeats for now; see [`is_paused`].
    fn must_pause(&self) -> bool {
        let Inner { config, timers, contact, raft, .. } = &*self.inner;
        // Long enough for an idle follower's lease, its turn and a pre-vote.
        let pause = config.lease_at_rest() + config.lease() + timers.round_trip(&self.others) * 6;
        is_paused(contact.age(raft), self.inner.quorum_timeout(), pause)
    }

    fn keep_pulsing(&mut self, arrive: bool) {
        let running = self.pacemaker.take();
        let start = || Pacemaker::start(&self.inner, Beat { term: self.term, to: self.others.clone() });
        self.pacemaker = (arrive && !self.others.is_empty()).then(|| running.unwrap_or_else(start));
    }

    /// Campaigns where no leader is heard; tells after how long to look again.
    async fn attend(&mut self) -> Result<Duration, Ended> {
        self.next_call = None;
        let (inner, lease) = (&self.inner, self.inner.timers.lease(self.voted_for));
        let left =
            |until: Instant| Some(until.saturating_duration_since(Instant::now())).filter(|left| !left.is_zero());
        if let Some(left) = inner.last_leader_traffic().and_then(|at| left(at + lease)) {
            return Ok(left);
        }
        let (vote, heard) = inner.vote_and_last_contact().await?;
        let election = inner.timers.election_timeout(&self.others, self.jitter, self.failed_elections());
        let wait = if vote.committed { self.turn() } else { election };
        let due = heard.map_or(inner.started, |at| at + lease) + wait;
        // A candidate that got this node's pre-vote needs time to sync its own vote and ask for the real one.
        let deferred = inner.ballots.granted().map(|grant| grant.at + election);
        if let Some(left) = [Some(due), self.next, deferred].into_iter().flatten().max().and_then(left) {
            return Ok(left);
        }
        let idle_lease = lease + (inner.config.lease_at_rest() - inner.config.lease());
        if let Some(left) =
            heard.filter(|at| vote.committed && self.is_at_rest(*at)).and_then(|at| left(at + idle_lease + wait))
        {
            // Somebody may come at any moment.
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

    /// Terms that ended without a leader since the last one that had one.
    fn failed_elections(&self) -> u64 {
        self.last_led_term.map_or(0, |led| self.term.saturating_sub(led + 1))
    }

    /// Whether nobody has needed the leader since just before it was heard last.
    fn is_at_rest(&self, heard: Instant) -> bool {
        !self.inner.need.is_within(heard.elapsed() + self.inner.config.heartbeat)
    }

    /// How long after the leader's lease it is this node's turn: later than those with smaller ids.
    fn turn(&self) -> Duration {
        let before = self.others.iter().filter(|id| **id != self.voted_for && **id < self.inner.id).count();
        self.inner.timers.turn(&self.others) * (before as u32 + 1)
    }
}

/// A leader that gets no reply from a quorum alternates between pausing and resuming its heartbeats. Followers that hear
/// it, but cannot reach it, can elect another leader during a pause.
fn is_paused(unanswered: Duration, timeout: Duration, pause: Duration) -> bool {
    let over = unanswered.checked_sub(timeout);
    over.is_some_and(|over| (over.as_millis() / pause.as_millis().max(1)).is_multiple_of(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_without_a_quorum_pauses_and_resumes() {
        let [timeout, pause] = [1800, 1100].map(Duration::from_millis);
        for (unanswered, expect) in [(0, false), (1799, false), (1800, true), (2899, true), (2900, false), (4000, true)]
        {
            assert_eq!(is_paused(Duration::from_millis(unanswered), timeout, pause), expect, "{unanswered} ms");
        }
    }
}
