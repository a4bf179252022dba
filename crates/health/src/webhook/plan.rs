//! Decides which events this node sends, and when. Does no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use health_types::problem::APPLICATION;
use node_base::handles::problems::{BACKUPS, CLUSTER, LOST_WRITES, Problem, Severity, VOLUMES};
use tokio::time::Instant;

use super::CHECK;
use super::ledger::{Ledger, ProblemId};
use crate::list::MemberHealth;
use crate::summary::OMITTED;

/// How long a problem must be listed, or absent, before that is sent. A restart of a node takes less. It also lets the
/// senders exchange their ledgers after a partition.
const SETTLE_TIME: Duration = Duration::from_secs(14);

/// After a failure, the senders take turns of this length, because only some of them may reach the server.
const TURN_SECONDS: u64 = 40;

/// A sender makes attempts only this early in its turn, so that the next one learns of a success in time.
const ATTEMPT_SECONDS: u64 = 15;

const RETRY_PAUSE: Duration = Duration::from_secs(8);

/// Maximum number of events in one request.
const BATCH_MAX: usize = 100;

/// Maximum number of events in a retry. The server may have rejected the request for its size.
const RETRY_BATCH_MAX: usize = 5;

/// Maximum number of problems that are still reported although they ended while the server was unreachable.
const MISSED_MAX: usize = 1000;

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

    /// Returns whether this node sends now or in one of the next turns.
    pub(super) fn is_active(self) -> bool {
        self.is_first() || self.is_first_failing
    }

    /// Returns whether this node may send now, given how long the oldest event has been due. Only the first sender acts
    /// while it succeeds, because two with different views would undo each other's events. While it fails, all take
    /// turns.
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
            let limit = events.len() + MISSED_MAX;
            for (id, pending) in &self.pending {
                if events.len() == limit {
                    break;
                }
                if matches!(pending.event, Event::Began(_)) && pending.due <= now && !self.ledger.is_open(id) {
                    events.entry(id.clone()).or_insert_with(|| pending.event.clone());
                }
            }
        }
        self.set_pending(events, now);

        let mut due: Vec<_> = self.pending.iter().filter(|(_, pending)| pending.due <= now).collect();
        let Some(overdue) = due.iter().map(|(_, pending)| now - pending.due).max() else {
            self.last_failure = None;
            return Vec::new();
        };

        let is_paused = self.last_failure.is_some_and(|failure| now < failure + RETRY_PAUSE);
        if is_paused || !turn.is_some_and(|turn| turn.may_send(overdue)) {
            return Vec::new();
        }

        // A backlog must delay neither a new problem nor one of the cluster itself.
        due.sort_by_key(|(id, pending)| (is_about_tenant(id), Reverse(pending.due)));
        due.truncate(if self.is_failing() { RETRY_BATCH_MAX } else { BATCH_MAX });
        due.into_iter().map(|(_, pending)| pending.event.clone()).collect()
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
        let blind_spots = BlindSpots::of(problems, members);
        events.retain(|id, _| !blind_spots.may_hide(id));

        for problem in problems.iter().filter(|problem| problem.name != CHECK && problem.subject != OMITTED) {
            let id = ProblemId::of(problem);

            // A degraded workload has its own ID, so that going down is a new event. Its degradation must not be
            // reported as ended then.
            if id.is_application() && problem.state == Severity::Fail {
                events.remove(&ProblemId::of(&Problem { state: Severity::Warn, ..problem.clone() }));
            }

            if self.ledger.is_open(&id) {
                events.remove(&id);
            } else {
                events.insert(id, Event::Began(problem.clone()));
            }
        }
        events
    }

    /// Replaces the pending events. One that was already pending keeps its due time, and a new one is due after
    /// [`SETTLE_TIME`].
    fn set_pending(&mut self, events: BTreeMap<ProblemId, Event>, now: Instant) {
        let previous = std::mem::take(&mut self.pending);

        for (id, event) in events {
            let kind = std::mem::discriminant(&event);
            let earlier = previous.get(&id).filter(|pending| std::mem::discriminant(&pending.event) == kind);
            let due = earlier.map_or(now + SETTLE_TIME, |pending| pending.due);
            self.pending.insert(id, PendingEvent { event, due });
        }
    }
}

fn is_about_tenant(id: &ProblemId) -> bool {
    let [_, check, _] = id.parts();
    id.is_application() || matches!(check, "routes" | BACKUPS | VOLUMES)
}

/// Returns the entry that stands for the verdicts while they are unknown.
pub(super) fn unknown_applications() -> Problem {
    Problem::warn(APPLICATION, "", "").about(OMITTED)
}

/// The reasons why a problem may be missing from the list although it has not ended.
struct BlindSpots<'a> {
    /// The nodes whose list is incomplete. It can include [`CLUSTER`].
    cut_short: BTreeSet<&'a str>,
    down: BTreeSet<&'a str>,
    lacks_quorum: bool,
    lacks_verdicts: bool,
    has_wrong_clock: bool,
}

impl<'a> BlindSpots<'a> {
    fn of(problems: &'a [Problem], members: &'a [MemberHealth]) -> Self {
        let omissions = problems.iter().filter(|problem| problem.subject == OMITTED);
        let stopped = members.iter().filter(|health| !health.is_running());
        let mut voters = members.iter().filter(|health| health.is_voter() && health.is_running());

        Self {
            cut_short: omissions.map(|problem| problem.node.as_str()).collect(),
            down: stopped.map(|health| health.member.name.as_str()).collect(),
            lacks_quorum: problems.iter().any(|problem| problem.node == CLUSTER && problem.name == "quorum"),
            lacks_verdicts: problems.contains(&unknown_applications()),
            has_wrong_clock: voters.any(MemberHealth::has_wrong_clock),
        }
    }

    /// Returns whether this problem could be missing from the list although it has not ended.
    fn may_hide(&self, id: &ProblemId) -> bool {
        if id.is_application() {
            return self.lacks_verdicts || self.lacks_quorum;
        }

        let [node, check, _] = id.parts();
        let is_down = self.down.contains(node);
        let is_cut_short = self.cut_short.contains(node);

        match check {
            // Overdue backups are not listed while the leader's clock is wrong, and any voter may be the leader.
            BACKUPS if self.has_wrong_clock => true,
            "quorum" | "relays" => false,
            "routes" | BACKUPS | LOST_WRITES | VOLUMES => {
                is_down || self.lacks_quorum || is_cut_short || self.cut_short.contains(CLUSTER)
            }
            "api" => is_down || self.lacks_quorum,
            "members" => is_down,
            _ => is_down || is_cut_short,
        }
    }
}
