//! Cleans up an orphaned pod, which no longer exists in the API.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::{Plan, restart::GRACE_MIN};
use crate::{
    history::{Ending, History, RETRY_MAX},
    observed::{Container, ContainerState, Observed, Volumes},
    step::{Lane, LaneKey, Outcome, Step, StepResult, Target},
};

/// The backoff key for failed steps.
const WHAT: &str = "teardown";

/// Stops the running containers, then removes everything. Failed steps are retried with backoff.
pub(super) fn plan(
    observed: &Observed,
    history: &History,
    results: &[StepResult],
    in_flight: &BTreeSet<LaneKey>,
    now: Timestamp,
) -> Plan {
    let mut history = history.clone();
    if let Some(until) = pause(&mut history, results, now) {
        return Plan { history, wake_at: Some(until), ..Plan::default() };
    }
    history.torn_down |= results.iter().any(|one| one.step == Step::RemoveVolumes && one.outcome == Outcome::Done);
    let since = history.ending.get_or_insert(Ending { since: now, deadline: now, grace_seconds: 0 }).since;
    let mut lanes: Vec<Lane> = observed.containers.iter().filter(|one| runs(one)).map(|one| stop(one, since)).collect();
    let stopped = lanes.is_empty();
    // Cancel steps in flight for containers that are not running, which would create them again.
    let other = in_flight
        .iter()
        .filter(|key| matches!(key, LaneKey::Container(_)) && !lanes.iter().any(|lane| lane.key == **key));
    let other: Vec<Lane> =
        other.map(|key| Lane { key: key.clone(), steps: Vec::new(), deadline: Some(since), again: None }).collect();
    let quiet = stopped && other.is_empty();
    lanes.extend(other);
    let steps = if quiet { remove(observed, history.torn_down) } else { Vec::new() };
    let finished = quiet && steps.is_empty() && !in_flight.contains(&LaneKey::Pod);
    if !steps.is_empty() {
        lanes.push(Lane { key: LaneKey::Pod, steps, deadline: Some(since), again: None });
    }
    Plan { lanes, history, finished, ..Plan::default() }
}

/// Records a failed step and returns when the backoff ends.
fn pause(history: &mut History, results: &[StepResult], now: Timestamp) -> Option<Timestamp> {
    let failure = results.iter().rev().find_map(|result| match &result.outcome {
        Outcome::Failed { message } => Some(message),
        _ => None,
    });
    if let Some(message) = failure {
        history.lanes.entry(WHAT.to_owned()).or_default().failed(message, now, RETRY_MAX);
    }
    history.lanes.get(WHAT).and_then(|old| old.until).filter(|until| *until > now)
}

fn runs(one: &Container) -> bool {
    matches!(one.state, ContainerState::Running { .. })
}

fn stop(one: &Container, since: Timestamp) -> Lane {
    let target = Target { name: one.name.clone(), attempt: one.attempt, id: Some(one.id.clone()) };
    let step = Step::StopContainer { target, deadline: since, grace_min: GRACE_MIN };
    Lane { key: LaneKey::Container(one.name.clone()), steps: vec![step], deadline: Some(since), again: None }
}

fn remove(observed: &Observed, torn_down: bool) -> Vec<Step> {
    let ready = observed.sandboxes.iter().filter(|one| one.ready);
    let mut steps: Vec<Step> = ready.map(|one| Step::StopSandbox { id: one.id.clone() }).collect();
    steps.extend(observed.sandboxes.iter().map(|one| Step::RemoveSandbox { id: one.id.clone() }));
    steps.extend(observed.has_devices.then_some(Step::ReleaseClaims));
    steps.extend(observed.network.as_ref().map(|_| Step::DetachNetwork));
    if observed.volumes != Volumes::Absent || !torn_down {
        steps.push(Step::RemoveVolumes);
    }
    steps
}
