//! Compares the clients' failures with the problems that `mesh status` listed.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::REPORT_LIMIT;
use crate::observations::{Attempt, Sample};
use crate::{Client, Observations, Outcome, Problem, Target};

pub(super) const HUNG_DISK_CHECK: &str = "disk latency";
pub(super) const FORWARDING_CHECK: &str = "forwarding";

/// Returns whether a problem would lead an administrator to the cause of a client's failure.
pub(super) fn explains(problem: &Problem, client: &Client) -> bool {
    let is_on_path = match client.target {
        // Any node may hold the address or the volume.
        Target::Pool | Target::ApiAddress | Target::Volume => true,
        _ => problem.names(&client.node) || client.target.server().is_some_and(|node| problem.names(node)),
    };

    match (problem.check.as_str(), &client.target) {
        // Any voter may serve the request.
        ("quorum" | "clock" | "certificates" | HUNG_DISK_CHECK, Target::Api | Target::ApiAddress)
        | ("routes", Target::Ingress(_))
        | (
            "quorum" | "backups" | "volumes" | "volume fence" | "volume lease" | "disk space" | HUNG_DISK_CHECK,
            Target::Volume,
        ) => true,
        // `paths` can explain the API, which pods reach through the overlay if the cluster has NATs.
        ("paths" | "containerd", Target::ClusterDns | Target::UpstreamDns) | ("containerd", Target::Api) => false,
        (
            "members" | "fitness" | "voters" | "ready" | "node" | "dataplane" | "paths" | "containerd"
            | FORWARDING_CHECK,
            _,
        )
        | ("api" | "disk space", Target::Api | Target::ApiAddress)
        | ("dns", Target::ClusterDns | Target::UpstreamDns)
        | ("dns upstreams", Target::UpstreamDns) => is_on_path,
        _ => false,
    }
}

/// Returns each sequence of consecutive failures.
pub(super) fn failure_runs(attempts: &[Sample<Attempt>]) -> impl Iterator<Item = &[Sample<Attempt>]> {
    attempts.split(|sample| !sample.value.is_failure()).filter(|run| !run.is_empty())
}

/// Returns the periods in which a client failed for long enough to need a report.
pub(super) fn long_outages(observations: &Observations, client: &Client) -> Vec<RangeInclusive<Duration>> {
    // A connection can stay dead after the cluster has recovered.
    if client.target.is_connection() {
        return Vec::new();
    }

    let periods =
        failure_runs(&observations.attempts[client]).filter_map(|run| Some(run.first()?.sent..=run.last()?.sent));
    periods.filter(|period| *period.end() >= observations.deadline(*period.start(), REPORT_LIMIT)).collect()
}

/// Requires a report of every long outage. Returns `None` if there was no such outage.
pub(super) fn all_listed(observations: &Observations) -> Option<Outcome> {
    let mut had_outage = false;
    let mut violations = Vec::new();

    for client in observations.attempts.keys() {
        for period in long_outages(observations, client) {
            had_outage = true;

            let nodes = unreported_on(observations, client, &period);
            if !nodes.is_empty() {
                let seconds = (*period.end() - *period.start()).as_secs();
                violations.push(format!("{client} failed for {seconds} s, unexplained on {}", nodes.join(", ")));
            }
        }
    }
    had_outage.then(|| Outcome::from_violations(&violations))
}

/// Returns the nodes that responded without a fitting problem for [`REPORT_LIMIT`] of an outage, or all nodes if none
/// ever listed one.
pub(super) fn unreported_on<'a>(
    observations: &'a Observations,
    client: &Client,
    period: &RangeInclusive<Duration>,
) -> Vec<&'a str> {
    let mut nodes = Vec::new();
    let mut was_reported = false;

    for (node, statuses) in &observations.statuses {
        let mut unreported_since = *period.start();
        let mut is_late = false;

        for status in statuses.iter().filter(|status| period.contains(&status.sent)) {
            match &status.value {
                Some(problems) if problems.iter().any(|problem| explains(problem, client)) => {
                    was_reported = true;
                    unreported_since = status.sent;
                }
                Some(_) => is_late |= status.sent >= observations.deadline(unreported_since, REPORT_LIMIT),
                // A node that is down does not claim that the cluster is healthy.
                None => unreported_since = status.sent,
            }
        }

        if is_late {
            nodes.push(node.as_str());
        }
    }

    // A cluster of one node has no other that could report it.
    if was_reported || observations.statuses.len() == 1 {
        return nodes;
    }
    observations.statuses.keys().map(String::as_str).collect()
}
