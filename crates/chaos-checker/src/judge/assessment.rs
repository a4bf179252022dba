//! The report on one fault: what the clients lost, what status listed, and which promises held.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;

use super::outages::{explains, failure_runs, long_outages};
use crate::observations::after;
use crate::{Client, Finding, Observations, Outcome, Problem};

/// The effects of one fault.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Assessment {
    /// The failures of each kind of client that had any.
    pub losses: Vec<Loss>,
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

/// The failures of one kind of client.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Loss {
    /// See [`crate::Target::kind`].
    pub kind: &'static str,
    /// How many outages were long enough to need a report.
    pub long_outages: usize,
    /// How many clients failed.
    clients: usize,
    failed_requests: usize,
    lost_connections: usize,
    /// The longest sequence of failures of one client.
    longest_seconds: f32,
    /// The first listed problem that explains a failure.
    status: Option<Listing>,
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
    pub(super) fn new(observations: &Observations, began: Duration, promises: Vec<Finding>) -> Self {
        let mut affected: BTreeMap<&'static str, Vec<&Client>> = BTreeMap::new();
        for (client, attempts) in &observations.attempts {
            if after(attempts, began).iter().any(|sample| sample.value.is_failure()) {
                affected.entry(client.target.kind()).or_default().push(client);
            }
        }

        Self {
            losses: affected
                .into_iter()
                .map(|(kind, clients)| Loss::new(observations, began, kind, &clients))
                .collect(),
            promises,
            starved_seconds: observations.starved(began..Duration::MAX).as_secs_f32(),
            ..Self::default()
        }
    }

    /// Returns the lines of the text report. Kept promises are left to the summary.
    pub fn lines(&self) -> Vec<String> {
        let mut lines: Vec<String> = self.losses.iter().map(Loss::to_string).collect();
        if self.lost_volume_writes > 0 {
            let Self { lost_volume_writes: writes, lost_volume_seconds: seconds, .. } = self;
            lines.push(format!("volume: lost {writes} acknowledged writes from a period of {seconds:.0} s"));
        }
        if lines.is_empty() {
            lines.push("no client failed".into());
        }

        if self.starved_seconds > 0.0 {
            lines.push(format!("the checker got no CPU time for {:.1} s, which is not counted", self.starved_seconds));
        }
        lines.extend(self.promises.iter().filter(|finding| finding.outcome != Outcome::Kept).map(Finding::to_string));
        lines
    }
}

impl Loss {
    fn new(observations: &Observations, began: Duration, kind: &'static str, clients: &[&Client]) -> Self {
        let status = first_listing(observations, began, clients);
        let mut loss = Self { kind, clients: clients.len(), status, ..Self::default() };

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
        let Self { kind, clients, failed_requests, lost_connections, longest_seconds, .. } = self;
        if *failed_requests > 0 {
            write!(f, "{kind}: {failed_requests} failed, for up to {longest_seconds:.1} s")?;
        } else {
            write!(f, "{kind}: {lost_connections} lost, {clients} without data for up to {longest_seconds:.1} s")?;
        }

        match &self.status {
            Some(Listing { after_seconds, problem }) => {
                write!(f, "; status listed `{}` of {} after {after_seconds:.0} s", problem.check, problem.node)
            }
            None => f.write_str("; status listed no cause"),
        }
    }
}
