//! Decides which events this node sends, and when. Does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::CHECK;
use super::ledger::{Ledger, ProblemId};
use crate::handles::problems::{CLUSTER, Problem};
use crate::health::list::MemberHealth;
use crate::health::summary::OMITTED;

/// How long a problem must be listed, or absent, before that is sent. A restart of a node takes less. It also lets the
/// senders exchange their ledgers after a partition.
const SETTLE_TIME: Duration = Duration::from_secs(14);

/// After a failure, the senders take turns of this length, because only some of them may reach the server.
const TURN_SECONDS: u64 = 40;

/// A sender makes attempts only this early in its turn, so that the next one learns of a success in time.
const ATTEMPT_SECONDS: u64 = 15;

const RETRY_PAUSE: Duration = Duration::from_secs(8);

/// A change to report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Began(Problem),
    Ended(ProblemId),
}

/// This node's place among the members that can send.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub(super) rank: usize,
    pub(super) senders: usize,
    pub(super) is_first_failing: bool,
}

impl Turn {
    pub(super) fn is_first(self) -> bool {
        self.rank == 0
    }

    /// Only the first sender acts while it succeeds. Two senders with different views would undo each other's events.
    fn may_send(self, overdue: Duration) -> bool {
        if !self.is_first_failing {
            return self.is_first();
        }

        let turn = overdue.as_secs() / TURN_SECONDS % self.senders as u64;
        turn == self.rank as u64 && overdue.as_secs() % TURN_SECONDS < ATTEMPT_SECONDS
    }
}

/// Tracks the differences between the list and the ledger.
#[derive(Debug)]
pub(super) struct Planner {
    pub(super) ledger: Ledger,
    pending: BTreeMap<ProblemId, PendingEvent>,
    last_failure: Option<Instant>,
}

#[derive(Debug)]
struct PendingEvent {
    event: Event,
    due: Instant,
}

impl Planner {
    pub(super) fn new(ledger: Ledger) -> Self {
        Self { ledger, pending: BTreeMap::new(), last_failure: None }
    }

    /// Returns whether this node has failed to send events that are still due.
    pub(super) fn is_failing(&self) -> bool {
        self.last_failure.is_some()
    }

    /// Returns the events to send now.
    pub(super) fn plan(
        &mut self,
        problems: &[Problem],
        members: &[MemberHealth],
        turn: Option<Turn>,
        now: Instant,
    ) -> Vec<Event> {
        let mut events = self.differences(problems, members);

        // A problem that began and ended while the server was unreachable is still reported.
        if self.is_failing() && turn.is_some_and(Turn::is_first) {
            for (id, pending) in &self.pending {
                if matches!(pending.event, Event::Began(_)) && pending.due <= now && !self.ledger.is_open(id) {
                    events.entry(id.clone()).or_insert_with(|| pending.event.clone());
                }
            }
        }
        self.set_pending(events, now);

        let due: Vec<_> = self.pending.values().filter(|pending| pending.due <= now).collect();
        let Some(overdue) = due.iter().map(|pending| now - pending.due).max() else {
            self.last_failure = None;
            return Vec::new();
        };

        let is_paused = self.last_failure.is_some_and(|failure| now < failure + RETRY_PAUSE);
        if is_paused || !turn.is_some_and(|turn| turn.may_send(overdue)) {
            return Vec::new();
        }
        due.into_iter().map(|pending| pending.event.clone()).collect()
    }

    pub(super) fn on_attempt(&mut self, events: &[Event], has_succeeded: bool, now: Instant) {
        if !has_succeeded {
            self.last_failure = Some(now);
            return;
        }

        self.last_failure = None;
        for event in events {
            match event {
                Event::Began(problem) => self.ledger.record(&ProblemId::of(problem), true),
                Event::Ended(id) => self.ledger.record(id, false),
            }
        }
    }

    /// Returns the events that would make the ledger match the list.
    fn differences(&self, problems: &[Problem], members: &[MemberHealth]) -> BTreeMap<ProblemId, Event> {
        let mut events: BTreeMap<_, _> = self.ledger.open().map(|id| (id.clone(), Event::Ended(id.clone()))).collect();
        events.retain(|id, _| !may_be_hidden(id, problems, members));

        for problem in problems.iter().filter(|problem| problem.name != CHECK) {
            let id = ProblemId::of(problem);
            if self.ledger.is_open(&id) {
                events.remove(&id);
            } else {
                events.insert(id, Event::Began(problem.clone()));
            }
        }
        events
    }

    /// Replaces the pending events. A beginning that the ledger could not record waits until another problem ends.
    fn set_pending(&mut self, events: BTreeMap<ProblemId, Event>, now: Instant) {
        let previous = std::mem::take(&mut self.pending);
        let mut planned = self.ledger.clone();

        for (id, event) in events {
            if let Event::Began(problem) = &event {
                if !planned.has_room(&id, problem.state) {
                    continue;
                }
                planned.record(&id, true);
            }

            let kind = std::mem::discriminant(&event);
            let earlier = previous.get(&id).filter(|pending| std::mem::discriminant(&pending.event) == kind);
            let due = earlier.map_or(now + SETTLE_TIME, |pending| pending.due);
            self.pending.insert(id, PendingEvent { event, due });
        }
    }
}

/// Returns whether a problem may be missing from the list although it has not ended.
fn may_be_hidden(id: &ProblemId, problems: &[Problem], members: &[MemberHealth]) -> bool {
    let [node, check, _] = id.parts();

    let is_cut_short =
        problems.iter().any(|problem| problem.subject == OMITTED && [node, CLUSTER].contains(&problem.node.as_str()));
    let lacks_quorum = problems.iter().any(|problem| problem.node == CLUSTER && problem.name == "quorum");
    let is_down = members.iter().any(|health| health.member.name == node && !health.is_running());
    let has_wrong_clock = |health: &MemberHealth| health.is_voter() && health.is_running() && health.has_wrong_clock();

    match check {
        // Overdue backups are not listed while the leader's clock is wrong, and any voter may be the leader.
        "backups" if members.iter().any(has_wrong_clock) => true,
        "quorum" | "relays" => false,
        "routes" | "backups" => is_down || lacks_quorum || is_cut_short,
        "api" => is_down || lacks_quorum,
        _ => is_down,
    }
}
