//! Separates the failures that nothing could have prevented from those that Mesh caused, and times the latter.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;

use super::evidence::{Evidence, TOO_SHORT, all};
use super::{Incident, Layout, SERVE_LIMIT, Scope};
use crate::observations::{Attempt, Sample, after};
use crate::{Client, Outcome, Target};

/// A fault must outlast [`SERVE_LIMIT`] by this much, so that every client finishes a request after the limit.
const EVIDENCE_PERIOD: Duration = Duration::from_secs(5);

/// Why no cluster could have served a client during a fault. A problem in `mesh status` is not such a reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Unavoidable {
    ClientOnFaultyNode,
    OnlyPod,
    OnlyHolder,
    NoQuorum,
    OnlyRelay,
}

impl fmt::Display for Unavoidable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ClientOnFaultyNode => "the client ran on a faulty node",
            Self::OnlyPod => "the only pod ran on a faulty node",
            Self::OnlyHolder => "no healthy node could hold the address",
            Self::NoQuorum => "there was no quorum",
            Self::OnlyRelay => "the faulty node was the only relay",
        })
    }
}

/// Returns why a client could not be served, or `None` if Mesh had the means to serve it.
pub(super) fn unavoidable(incident: &Incident, layout: &Layout, client: &Client) -> Option<Unavoidable> {
    // A volume's lease and the API depend on the control processes. Everything else needs only data planes.
    let needs_control = matches!(client.target, Target::Api | Target::ApiAddress | Target::Volume);
    let is_in_scope = match incident.scope {
        Scope::Node => true,
        Scope::Control => needs_control,
        Scope::Path => false,
    };
    if !is_in_scope {
        return None;
    }

    let is_faulty = |node: &str| incident.victims.iter().any(|victim| victim == node);
    let server = if client.target == Target::Volume { layout.volume_node.as_deref() } else { client.target.server() };

    if is_faulty(&client.node) {
        return Some(Unavoidable::ClientOnFaultyNode);
    }
    if server.is_some_and(is_faulty) {
        return Some(Unavoidable::OnlyPod);
    }
    if needs_control && !incident.keeps_quorum {
        return Some(Unavoidable::NoQuorum);
    }
    if client.target.is_outside() && layout.pool_nodes.iter().all(|node| is_faulty(node)) {
        return Some(Unavoidable::OnlyHolder);
    }

    (!incident.keeps_paths).then_some(Unavoidable::OnlyRelay)
}

/// The event that a failure is timed from. A repair is a change too: a node boots, or an address moves back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    Fault,
    Repair,
}

/// A failed request, or a wait for data that failed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failure {
    pub(super) trigger: Trigger,
    /// The time from the trigger until the request was sent.
    pub(super) delay: Duration,
    /// Whether the client's previous and next attempts succeeded.
    is_isolated: bool,
}

impl Evidence<'_> {
    /// Returns a client's failures since the fault began.
    pub(super) fn failures(&self, client: &Client) -> Vec<Failure> {
        let Incident { began, active, ended, .. } = self.incident;
        let attempts = after(&self.observations.attempts[client], *began);
        let succeeded = |index: usize| attempts.get(index).is_some_and(|sample| sample.value == Attempt::Succeeded);

        let mut failures = Vec::new();
        let mut trigger = Trigger::Fault;
        for (index, sample) in attempts.iter().enumerate() {
            if !sample.value.is_failure() {
                continue;
            }

            // An outage that continues through the repair still counts from the fault.
            let starts_outage = index == 0 || !attempts[index - 1].value.is_failure();
            if starts_outage && sample.finished > active.end {
                trigger = Trigger::Repair;
            }
            let since = if trigger == Trigger::Repair { *ended } else { active.start };

            let is_isolated = index.checked_sub(1).is_some_and(succeeded) && succeeded(index + 1);
            failures.push(Failure { trigger, delay: self.observations.elapsed(since, sample.sent), is_isolated });
        }
        failures
    }

    /// Requires every request to succeed that Mesh could serve, and that is sent more than [`SERVE_LIMIT`] after the
    /// fault or its repair. Returns `None` if no request failed that late, but the fault was too short to prove much.
    pub(super) fn clients_served(&self, layout: &Layout) -> Option<Outcome> {
        let kinds = self.servable_clients(layout);
        self.unless_too_short(all(kinds.values().filter_map(|clients| self.kind_served(clients))))
    }

    /// The same for the API clients in pods. Also returns `None` if Mesh could serve none of them.
    pub(super) fn api_served(&self, layout: &Layout) -> Option<Outcome> {
        let clients = self.servable_clients(layout).remove(Target::Api.kind())?;
        self.unless_too_short(self.kind_served(&clients)?)
    }

    /// Returns the clients that Mesh could serve, by their kind.
    fn servable_clients(&self, layout: &Layout) -> BTreeMap<&'static str, Vec<&Client>> {
        let mut kinds: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for client in self.observations.attempts.keys() {
            if unavoidable(self.incident, layout, client).is_none() {
                kinds.entry(client.target.kind()).or_default().push(client);
            }
        }
        kinds
    }

    fn unless_too_short(&self, outcome: Outcome) -> Option<Outcome> {
        let active = &self.incident.active;
        let is_short = active.end < self.observations.deadline(active.start, SERVE_LIMIT + EVIDENCE_PERIOD);

        match outcome {
            Outcome::Kept | Outcome::NotChecked(_) if is_short => None,
            outcome => Some(outcome),
        }
    }

    /// Evaluates the clients of one kind together, so that a share of failures is noticed even if each client has few.
    fn kind_served(&self, clients: &[&Client]) -> Option<Outcome> {
        let target = &clients.first()?.target;

        let mut late: Vec<Failure> = clients.iter().flat_map(|client| self.failures(client)).collect();
        late.retain(|failure| failure.delay > SERVE_LIMIT);

        let Some(last) = late.iter().max_by_key(|failure| failure.delay) else {
            if target.is_connection() {
                return None;
            }
            let has_results = clients.iter().all(|client| self.was_served_after_limit(client));
            return Some(if has_results { Outcome::Kept } else { Outcome::not_checked(TOO_SHORT) });
        };

        let detail = format!("{}: {} failed later, up to {last}", target.kind(), late.len());

        // TCP's backoff can stall an established connection for longer than its path was down. A single failed request
        // between two successes is no outage.
        let is_marginal = target.is_connection() || (late.len() == 1 && last.is_isolated);
        Some(if is_marginal { Outcome::Marginal(detail) } else { Outcome::Broken(detail) })
    }

    fn was_served_after_limit(&self, client: &Client) -> bool {
        let active = &self.incident.active;
        let deadline = self.observations.deadline(active.start, SERVE_LIMIT);

        let is_proof = |sample: &Sample<Attempt>| {
            sample.value == Attempt::Succeeded && sample.sent >= deadline && sample.finished <= active.end
        };
        self.observations.attempts[client].iter().any(is_proof)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let trigger = match self.trigger {
            Trigger::Fault => "fault",
            Trigger::Repair => "repair",
        };
        write!(f, "{:.1} s after the {trigger}", self.delay.as_secs_f32())
    }
}
