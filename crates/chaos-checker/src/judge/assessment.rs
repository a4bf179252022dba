//! The report on one fault: what the clients lost, what status listed, and which promises held.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;

use super::Layout;
use super::evidence::Evidence;
use super::outages::{explains, failure_runs, long_outages};
use super::served::{Trigger, Unavoidable, unavoidable};
use crate::observations::after;
use crate::{Client, Finding, Observations, Outcome, Problem};

/// The effects of one fault.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Assessment {
    /// The failures of each kind of client that had any.
    pub losses: Vec<Loss>,
    /// The nodes that Mesh ejected.
    ejected: Vec<String>,
    /// The promises that applied.
    pub promises: Vec<Finding>,
    /// The time from the repair until all clients worked and no problem was listed, if that happened.
    #[serde(skip)]
    pub recovery: Option<Duration>,
    pub(crate) lost_volume_writes: usize,
    /// The length of the period from which writes were lost.
    pub(crate) lost_volume_seconds: f32,
    /// How long the checker got no CPU time.
    starved_seconds: f32,
}

/// The failures of those clients of one kind that Mesh could have served, or of those that had one reason to fail.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Loss {
    /// See [`crate::Target::kind`].
    pub kind: &'static str,
    /// Why nothing could have prevented the failures, or `None` if Mesh could have.
    unavoidable: Option<Unavoidable>,
    /// How many outages were long enough to need a report.
    pub long_outages: usize,
    /// How many clients failed.
    clients: usize,
    failed_requests: usize,
    lost_connections: usize,
    /// The longest sequence of failures of one client.
    longest_seconds: f32,
    /// When the last failed request was sent, counted from the fault.
    after_fault_seconds: Option<f32>,
    /// The same for failures that the repair caused, counted from the repair.
    after_repair_seconds: Option<f32>,
    /// The first listed problem that explains a failure.
    status: Option<Listing>,
}

/// The clients that share a [`Loss`]. Those that Mesh could have served sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    unavoidable: Option<Unavoidable>,
    kind: &'static str,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Listing {
    /// Counted from the start of the fault.
    after_seconds: f32,
    #[serde(flatten)]
    problem: Problem,
}

impl Assessment {
    pub(super) fn new(evidence: &Evidence<'_>, layout: &Layout, promises: Vec<Finding>) -> Self {
        let Evidence { incident, observations } = evidence;

        let mut affected: BTreeMap<Group, Vec<&Client>> = BTreeMap::new();
        for (client, attempts) in &observations.attempts {
            if after(attempts, incident.began).iter().any(|sample| sample.value.is_failure()) {
                let group = Group { unavoidable: unavoidable(incident, layout, client), kind: client.target.kind() };
                affected.entry(group).or_default().push(client);
            }
        }

        Self {
            losses: affected.into_iter().map(|(group, clients)| Loss::new(evidence, group, &clients)).collect(),
            ejected: observations.ejections.new.iter().cloned().collect(),
            promises,
            starved_seconds: observations.starved(incident.began..Duration::MAX).as_secs_f32(),
            ..Self::default()
        }
    }

    /// Returns the lines of the text report. Kept promises are left to the summary.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for losses in self.losses.chunk_by(|one, other| one.unavoidable == other.unavoidable) {
            let Some(reason) = losses[0].unavoidable else {
                lines.extend(losses.iter().map(|loss| format!("lost by Mesh: {loss}")));
                continue;
            };

            let counts: Vec<String> = losses.iter().map(Loss::count).collect();
            lines.push(format!("unavoidable, because {reason}: {}", counts.join(", ")));
        }

        if self.lost_volume_writes > 0 {
            let Self { lost_volume_writes: writes, lost_volume_seconds: seconds, .. } = self;
            lines.push(format!("volume: lost {writes} acknowledged writes from a period of {seconds:.0} s"));
        }
        if lines.is_empty() {
            lines.push("no client failed".into());
        }

        if !self.ejected.is_empty() {
            lines.push(format!("ejected: {}", self.ejected.join(", ")));
        }
        if self.starved_seconds > 0.0 {
            lines.push(format!("the checker got no CPU time for {:.1} s, which is not counted", self.starved_seconds));
        }
        lines.extend(self.promises.iter().filter(|finding| finding.outcome != Outcome::Kept).map(Finding::to_string));
        lines
    }
}

impl Loss {
    fn new(evidence: &Evidence<'_>, group: Group, clients: &[&Client]) -> Self {
        let observations = evidence.observations;
        let began = evidence.incident.began;

        let last_failure = |trigger| {
            let failures = clients.iter().flat_map(|client| evidence.failures(client));
            let delays = failures.filter(|failure| failure.trigger == trigger).map(|failure| failure.delay);
            delays.max().map(|delay| delay.as_secs_f32())
        };
        let mut loss = Self {
            kind: group.kind,
            unavoidable: group.unavoidable,
            clients: clients.len(),
            after_fault_seconds: last_failure(Trigger::Fault),
            after_repair_seconds: last_failure(Trigger::Repair),
            status: first_listing(observations, began, clients),
            ..Self::default()
        };

        for client in clients {
            loss.long_outages += long_outages(observations, client).len();

            for run in failure_runs(after(&observations.attempts[*client], began)) {
                let lasted = run[run.len() - 1].finished - run[0].sent;
                loss.longest_seconds = loss.longest_seconds.max(lasted.as_secs_f32());

                if client.target.is_connection() {
                    loss.lost_connections += run.iter().filter(|sample| sample.value.ends_connection()).count();
                } else {
                    loss.failed_requests += run.len();
                }
            }
        }
        loss
    }

    fn count(&self) -> String {
        let Self { kind, clients, failed_requests, lost_connections, .. } = self;
        if *failed_requests > 0 {
            return format!("{kind} {failed_requests} failed");
        }
        format!("{kind} {clients} interrupted and {lost_connections} lost")
    }
}

/// Returns the first problem that any node listed after `began` and that explains a failure of these clients.
fn first_listing(observations: &Observations, began: Duration, clients: &[&Client]) -> Option<Listing> {
    let fits = |problem: &&Problem| clients.iter().any(|client| explains(problem, client));
    let statuses = observations.statuses.values().flat_map(|statuses| after(statuses, began));

    let listings = statuses.filter_map(|status| Some((status.finished, status.value.iter().flatten().find(fits)?)));
    let (time, problem) = listings.min_by_key(|(time, _)| *time)?;
    Some(Listing { after_seconds: (time - began).as_secs_f32(), problem: problem.clone() })
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.count())?;

        // These are the times that the promises limit. A failed request ends later, after its timeout.
        if let Some(seconds) = self.after_fault_seconds {
            write!(f, ", until {seconds:.1} s after the fault")?;
        }
        if let Some(seconds) = self.after_repair_seconds {
            write!(f, ", until {seconds:.1} s after the repair")?;
        }

        match &self.status {
            Some(Listing { after_seconds, problem }) => {
                write!(f, "; status listed `{}` of {} after {after_seconds:.0} s", problem.check, problem.node)
            }
            None => f.write_str("; status listed no cause"),
        }
    }
}
