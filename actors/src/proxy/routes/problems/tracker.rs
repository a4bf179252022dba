//! Remembers problems between scans, to decide when each is reported. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::meta;
use api_client::events;
use api_json::Value;
use controllers::Object;
use controllers::route_problems::{Problem, Reporting, affected_services};
use ingress_core::Name;
use node_base::handles::problems::without_secrets;
use node_base::handles::{RouteProblem, RouteProblems, ServiceName};
use tokio::time::Instant;

/// How long a problem that is normal during a rollout must last to be reported.
const GRACE_PERIOD: Duration = Duration::from_secs(60);

/// How often an Event is repeated. Events expire after an hour.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30 * 60);

/// Maximum number of Events per scan, well below the length of the recorder's queue. The rest follow later.
const EVENTS_PER_SCAN: usize = 250;

/// Maximum length of a message in the summary, in bytes, as in an Event.
const MESSAGE_BYTES_MAX: usize = 1024;

/// The current problems.
#[derive(Default)]
pub(super) struct Tracker {
    problems: BTreeMap<ProblemKey, Schedule>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ProblemKey {
    /// The kind, namespace and name.
    object: String,
    /// An object that was created again needs its own Event.
    uid: String,
    problem: Problem,
}

struct Schedule {
    involved: Value,
    services: BTreeSet<Name>,
    reported_from: Instant,
    next_event: Instant,
}

impl Tracker {
    /// Replaces the problems with the result of a scan.
    pub(super) fn update(&mut self, scanned: Vec<(Object, Problem)>, now: Instant) {
        let mut previous = std::mem::take(&mut self.problems);

        for (object, problem) in scanned {
            let start = if problem.reporting == Reporting::IfLasting { now + GRACE_PERIOD } else { now };
            let key = ProblemKey {
                object: format!("{} {}/{}", meta::kind(&object), meta::namespace(&object), meta::name(&object)),
                uid: meta::uid(&object).to_owned(),
                problem,
            };

            let new = || Schedule {
                involved: events::involved(&object),
                services: BTreeSet::new(),
                reported_from: start,
                next_event: start,
            };
            let mut schedule = previous.remove(&key).unwrap_or_else(new);
            schedule.services = affected_services(&object, &key.problem);
            self.problems.insert(key, schedule);
        }
    }

    pub(super) fn summary(&self, now: Instant) -> RouteProblems {
        let reported = self.problems.iter().filter(|(_, schedule)| schedule.reported_from <= now);
        let objects: BTreeSet<&str> = reported.clone().map(|(key, _)| key.object.as_str()).collect();

        let listed = reported.map(|(ProblemKey { object, problem, .. }, schedule)| {
            let mut message = without_secrets(&problem.message);
            message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));

            let services = schedule.services.iter().cloned();
            let services = services.map(|Name { namespace, name }| ServiceName { namespace, name }).collect();
            RouteProblem { object: object.clone(), reason: problem.reason.clone(), message, services }
        });
        RouteProblems { objects: objects.len(), problems: listed.collect() }
    }

    /// Returns the problems that need an Event now, longest overdue first, each with a reference to its object.
    pub(super) fn take_due_events(&mut self, now: Instant) -> Vec<(Value, Problem)> {
        let mut due: Vec<_> = self.problems.iter_mut().collect();
        due.retain(|(key, schedule)| key.problem.reporting != Reporting::StatusOnly && schedule.next_event <= now);
        due.sort_by_key(|(_, schedule)| schedule.next_event);

        let mut events = Vec::new();
        for (key, schedule) in due.into_iter().take(EVENTS_PER_SCAN) {
            schedule.next_event = now + REPEAT_INTERVAL;
            events.push((schedule.involved.clone(), key.problem.clone()));
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn problems(count: usize, reporting: Reporting) -> Vec<(Object, Problem)> {
        let problem = Problem { reporting, reason: "Broken".into(), message: String::new(), service: None };
        let object = |index: usize| Object::new(json!({ "metadata": { "name": index.to_string() } }));
        (0..count).map(|index| (object(index), problem.clone())).collect()
    }

    #[test]
    fn problems_are_delayed_batched_repeated_and_cleared() {
        let start = Instant::now();
        let mut tracker = Tracker::default();

        for (second, count, reporting, objects, events) in [
            (0, 1, Reporting::IfLasting, 0, 0),
            (60, 1, Reporting::IfLasting, 1, 1),
            (80, 1, Reporting::IfLasting, 1, 0),
            (1900, 1, Reporting::IfLasting, 1, 1),
            (1901, 0, Reporting::IfLasting, 0, 0),
            (1902, 1, Reporting::StatusOnly, 1, 0),
            (1903, 300, Reporting::Immediate, 300, EVENTS_PER_SCAN),
            (1904, 300, Reporting::Immediate, 300, 300 - EVENTS_PER_SCAN),
        ] {
            let now = start + Duration::from_secs(second);
            tracker.update(problems(count, reporting), now);

            let summary = tracker.summary(now);
            assert_eq!(summary.objects, objects, "at {second} s");
            assert_eq!(summary.problems.len(), objects, "at {second} s");
            assert_eq!(summary.shortened().problems.len(), objects.min(50), "at {second} s");
            assert_eq!(tracker.take_due_events(now).len(), events, "at {second} s");
        }
    }
}
