//! How a leader shows that it lives, and when others campaign: openraft's clock stands still. Main function: [`follow`].
//!
//! openraft has a leader call each follower ten times a second and await the answers, which was half of what a voter did at rest. Here it sends
//! [pulses](net::Dial::pulse), which nobody answers, and calls once a second. The answers tell whether the pulses arrive; where they do not, as
//! with a release that does not know them, it calls as often as it would pulse. Whoever hears no leader for the length of the lease campaigns, in
//! turns, so that two seldom do at once; somewhat later where nobody [needs](crate::need) one. Why so: ADR 084.

use std::{sync::Arc, time::Duration};

use net::{NodeId, Protocol};
use openraft::{
    Instant as _, ServerState, async_runtime::watch::WatchReceiver, errors::Fatal, metrics::RaftServerMetrics,
};
use rand::RngExt;
use tokio::time::{Instant, sleep};

use crate::{
    config::Config,
    node::Inner,
    pacemaker::{Beat, Pacemaker},
    pulse::{CALL_PERIOD, WORD_LASTS},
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
    /// The other voters.
    others: Vec<NodeId>,
    /// When this node started: of leaders from before no lease is left.
    since: Instant,
    /// When it calls next as a leader, to hear whether its pulses arrive.
    next_call: Option<Instant>,
    /// While it leads and they do.
    pacemaker: Option<Pacemaker>,
    /// It does not campaign again before.
    next: Option<Instant>,
    /// How long it waits beyond a lease where nobody was elected.
    draw: Duration,
}

impl Clock {
    fn new(inner: Arc<Inner>) -> Self {
        Self {
            state: ServerState::default(),
            term: 0,
            others: Vec::new(),
            since: Instant::now(),
            next_call: None,
            pacemaker: None,
            next: None,
            draw: draw(&inner.config),
            inner,
        }
    }

    fn see(&mut self, now: &RaftServerMetrics<TypeConfig>) {
        (self.state, self.term) = (now.state, now.vote.leader_id.term);
        self.pacemaker = None;
        let voters = now.membership_config.membership().voter_ids();
        self.others = voters.filter(|id| *id != self.inner.id).collect();
    }

    /// Shows that this node leads; tells for how long that is enough.
    async fn lead(&mut self) -> Result<Duration, Ended> {
        let (inner, term, period) = (&self.inner, self.term, self.inner.config.heartbeat);
        if inner.pulses.has_resigned(term) || is_silent(inner.contact.age(&inner.raft), &inner.config) {
            self.pacemaker = None;
            return Ok(period);
        }
        let is_due = self.next_call.is_none_or(|at| at <= Instant::now());
        let heard_until = inner.pulses.arrive_until(&self.others);
        if is_due && heard_until.is_none() {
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

    fn keep_pulsing(&mut self, arrive: bool) {
        let running = self.pacemaker.take();
        let start = || Pacemaker::start(&self.inner, Beat { term: self.term, to: self.others.clone() });
        self.pacemaker = (arrive && !self.others.is_empty()).then(|| running.unwrap_or_else(start));
    }

    /// Campaigns where no leader is heard; tells after how long to look again.
    async fn attend(&mut self) -> Result<Duration, Ended> {
        self.next_call = None;
        let (inner, lease, rest) = (&self.inner, self.inner.config.lease(), self.inner.config.lease_at_rest());
        let left =
            |until: Instant| Some(until.saturating_duration_since(Instant::now())).filter(|left| !left.is_zero());
        if let Some(left) = inner.pulses.heard().and_then(|at| left(at + lease)) {
            return Ok(left);
        }
        let (vote, at) = inner.raft.with_raft_state(|state| (*state.vote_ref(), state.vote_last_modified())).await?;
        let called = at.and_then(|at| Instant::now().checked_sub(at.elapsed())).filter(|at| *at > self.since);
        let heard = called.max(inner.pulses.heard());
        let wait = if vote.committed { self.turn(NodeId(wire::Vote::from(vote).node)) } else { self.draw };
        let due = heard.map_or(self.since, |at| at + lease) + wait;
        if let Some(left) = left(due.max(self.next.unwrap_or(due))) {
            return Ok(left);
        }
        if let Some(left) =
            heard.filter(|at| vote.committed && self.is_at_rest(*at)).and_then(|at| left(at + rest + wait))
        {
            // Somebody may come at any moment.
            return Ok(left.min(wait));
        }
        self.draw = draw(&inner.config);
        self.next = Some(Instant::now() + self.draw);
        if inner.standings.may_vote() {
            inner.raft.trigger().elect(true).await?;
        }
        Ok(self.draw)
    }

    /// Whether nobody has needed the leader since just before it was heard last.
    fn is_at_rest(&self, heard: Instant) -> bool {
        !self.inner.need.is_within(heard.elapsed() + self.inner.config.heartbeat)
    }

    /// How long after the lease of this leader it is this node's turn: later than those with smaller ids.
    fn turn(&self, leader: NodeId) -> Duration {
        let before = self.others.iter().filter(|id| **id != leader && **id < self.inner.id).count();
        self.inner.config.election_timeout.0 / 5 * (before as u32 + 1)
    }
}

/// A time between the two of an election.
fn draw(config: &Config) -> Duration {
    let (least, most) = config.election_timeout;
    ThreadRng.random_range(least..most)
}

/// Whether a leader that no quorum has answered for so long holds still for now: followers that hear it although it does not hear them can elect
/// another meanwhile.
fn is_silent(unanswered: Duration, config: &Config) -> bool {
    let (lease, still) = (config.lease(), config.lease_at_rest() + config.lease());
    let over = unanswered.checked_sub(WORD_LASTS + lease);
    over.is_some_and(|over| (over.as_millis() / still.as_millis().max(1)).is_multiple_of(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_nobody_answers_holds_still_now_and_then() {
        let config = Config::default();
        for (unanswered, expect) in [(0, false), (1799, false), (1800, true), (2899, true), (2900, false), (4000, true)]
        {
            assert_eq!(is_silent(Duration::from_millis(unanswered), &config), expect, "{unanswered} ms");
        }
    }
}
