//! Tests the observations of one fault against time limits. Missing results never count as a pass.

use std::time::Duration;

use super::{Incident, REPORT_LIMIT};
use crate::observations::{Attempt, Sample, Status, after};
use crate::{Client, Observations, Outcome, Problem, Target};

/// A limit that is missed by less than this is marginal, because the checker polls, and all nodes share one machine.
const TOLERANCE: Duration = Duration::from_secs(3);

pub(super) const TOO_SHORT: &str = "the fault ended before there was a result";

pub(super) struct Evidence<'a> {
    pub(super) incident: &'a Incident,
    pub(super) observations: &'a Observations,
}

/// Combines the outcomes of the parts of one promise. It is kept only if there are parts, and all were kept.
pub(super) fn all(parts: impl IntoIterator<Item = Outcome>) -> Outcome {
    let parts: Vec<Outcome> = parts.into_iter().collect();

    let mut violations = Vec::new();
    for part in &parts {
        if let Outcome::Broken(violation) = part {
            violations.push(violation.clone());
        }
    }
    if !violations.is_empty() {
        return Outcome::from_violations(&violations);
    }

    if let Some(marginal) = parts.iter().find(|part| matches!(part, Outcome::Marginal(_))) {
        return marginal.clone();
    }

    // `NotChecked` sorts before `Kept`, so one unchecked part leaves the whole promise unchecked.
    parts.into_iter().min().unwrap_or_else(|| Outcome::not_checked("no client could observe it"))
}

impl Evidence<'_> {
    fn deadline(&self, limit: Duration) -> Duration {
        self.observations.deadline(self.incident.active.start, limit)
    }

    /// Returns the seconds since the fault took effect.
    fn offset(&self, time: Duration) -> f32 {
        self.observations.elapsed(self.incident.active.start, time).as_secs_f32()
    }

    /// Returns the outcome of a limit that was still unmet at the later `time`.
    fn missed(&self, limit: Duration, time: Duration, detail: String) -> Outcome {
        if time < self.deadline(limit + TOLERANCE) { Outcome::Marginal(detail) } else { Outcome::Broken(detail) }
    }

    pub(super) fn movable_starts(&self) -> &[Sample<String>] {
        after(&self.observations.movable_starts, self.incident.began)
    }

    /// Requires an event within `limit` of the fault. `time` is when it happened, if it did. An event after the start
    /// of the repair does not count, because the repair could have caused it.
    pub(super) fn happened(&self, limit: Duration, time: Option<Duration>, complaint: &str) -> Outcome {
        let deadline = self.deadline(limit);
        let repair = self.incident.active.end;
        let waited_until = time.unwrap_or(repair).min(repair);

        if waited_until > deadline {
            return self.missed(limit, waited_until, format!("{complaint} for {:.1} s", self.offset(waited_until)));
        }
        if time == Some(waited_until) { Outcome::Kept } else { Outcome::not_checked(TOO_SHORT) }
    }

    /// Requires every request of the selected clients to succeed, from `limit` until the repair.
    pub(super) fn clients_work(&self, limit: Duration, selected: impl Fn(&Client) -> bool) -> Outcome {
        let deadline = self.deadline(limit);
        let counts = |sample: &&Sample<Attempt>| {
            sample.sent > deadline && sample.finished <= self.incident.active.end && sample.value != Attempt::Starved
        };

        let clients = self.observations.attempts.iter().filter(|(client, _)| selected(client));
        all(clients.map(|(client, attempts)| {
            match attempts.iter().filter(counts).rfind(|sample| sample.value != Attempt::Succeeded) {
                Some(last) => self.missed(
                    limit,
                    last.sent,
                    format!("{client} at {:.1} s: {}", self.offset(last.sent), last.value),
                ),
                None if attempts.iter().any(|sample| counts(&sample)) => Outcome::Kept,
                None => Outcome::not_checked(TOO_SHORT),
            }
        }))
    }

    /// Requires a target to work on the nodes without the fault.
    pub(super) fn works_elsewhere(&self, limit: Duration, target: &Target) -> Outcome {
        self.clients_work(limit, |client| client.target == *target && client.node != self.incident.node)
    }

    /// Returns the connections that were open when the fault began, each with its later samples.
    fn open_connections(&self) -> impl Iterator<Item = (&Client, &[Sample<Attempt>])> {
        self.observations.attempts.iter().filter_map(|(client, attempts)| {
            let later = after(attempts, self.incident.began);
            let previous = attempts[..attempts.len() - later.len()].last()?;
            (client.target.is_connection() && previous.value == Attempt::Succeeded).then_some((client, later))
        })
    }

    /// Requires every open connection to carry data after the repair.
    pub(super) fn connections_survived(&self) -> Outcome {
        all(self.open_connections().map(|(client, samples)| {
            let end =
                samples.iter().find(|sample| sample.value.ends_connection() || sample.value == Attempt::NotRunning);
            let has_resumed =
                after(samples, self.incident.ended).iter().any(|sample| sample.value == Attempt::Succeeded);

            match end {
                Some(end) => Outcome::Broken(format!("{client}: {}", end.value)),
                None if has_resumed => Outcome::Kept,
                None => Outcome::not_checked(format!("{client} has no result")),
            }
        }))
    }

    /// Requires a reset of every connection from another node to the node with the fault.
    pub(super) fn connections_were_reset(&self, limit: Duration) -> Outcome {
        let node = &self.incident.node;
        let affected = self.open_connections().filter(|(client, _)| client.node != *node && client.needs(node));

        all(affected.map(|(client, samples)| {
            let end = samples.iter().find(|sample| sample.value.ends_connection());
            let reset = end.filter(|end| end.value == Attempt::Reset).map(|end| end.finished);
            self.happened(limit, reset, &format!("{client} got no reset"))
        }))
    }

    /// Requires every node that responds to list a problem of this check for the node with the fault.
    pub(super) fn listed(&self, check: &str) -> Outcome {
        let deadline = self.deadline(REPORT_LIMIT + TOLERANCE);
        let is_due = |status: &&Sample<Status>| status.sent >= deadline && status.finished <= self.incident.active.end;
        let is_expected = |problem: &Problem| problem.check == check && problem.names(&self.incident.node);

        all(self.observations.statuses.iter().filter_map(|(node, statuses)| {
            let problems = statuses.iter().filter(is_due).find_map(|status| status.value.as_ref())?;
            if problems.iter().any(is_expected) {
                return Some(Outcome::Kept);
            }
            Some(Outcome::Broken(format!("{node} does not list `{check}` for {}", self.incident.node)))
        }))
    }

    pub(super) fn only_suspects_were_ejected(&self) -> Outcome {
        let ejections = &self.observations.ejections;
        let healthy = ejections.new.iter().filter(|node| !self.incident.suspects.contains(node));
        let violations: Vec<_> = healthy.map(|node| format!("{node} was ejected")).collect();

        if violations.is_empty() && ejections.known_until < self.incident.ended {
            return Outcome::not_checked("the watch of the Nodes failed");
        }
        Outcome::from_violations(&violations)
    }

    pub(super) fn only_right_pods_responded(&self) -> Outcome {
        all(self.observations.attempts.iter().map(|(client, attempts)| {
            let wrong = attempts.iter().find(|sample| matches!(sample.value, Attempt::WrongPod(_)));
            wrong.map_or(Outcome::Kept, |sample| Outcome::Broken(format!("{client}: {}", sample.value)))
        }))
    }
}
