//! Cleans up an orphaned pod, which no longer exists in the API.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::Plan;
use super::stop::GRACE_MIN;
use crate::observed::{Container, ContainerState, Observed};
use crate::pod_history::{PodHistory, PodTermination, RETRY_MAX};
use crate::step::{Outcome, SequenceKey, Step, StepResult, StepSequence, Target};

/// The backoff key for failed steps.
const BACKOFF_KEY: &str = "teardown";

/// Stops the running containers, then removes everything. Failed steps are retried with backoff.
pub(super) fn plan(
    observed: &Observed,
    history: &PodHistory,
    results: &[StepResult],
    in_flight: &BTreeSet<SequenceKey>,
    now: Timestamp,
) -> Plan {
    let mut history = history.clone();
    if let Some(until) = backoff_until(&mut history, results, now) {
        return Plan { history, wake_at: Some(until), ..Plan::default() };
    }
    history.torn_down |= results.iter().any(|one| one.step == Step::RemoveVolumes && one.outcome == Outcome::Done);
    let since = history.ending.get_or_insert(PodTermination { since: now, deadline: now, grace_seconds: 0 }).since;
    let mut sequences: Vec<StepSequence> =
        observed.containers.iter().filter(|one| is_running(one)).map(|one| stop(one, since)).collect();
    let stopped = sequences.is_empty();
    // Cancel steps in flight for volumes and for containers that are not running, which would create them again.
    let other = in_flight.iter().filter(|key| {
        matches!(key, SequenceKey::Container(_) | SequenceKey::Volume(_))
            && !sequences.iter().any(|sequence| sequence.key == **key)
    });
    let other: Vec<StepSequence> = other
        .map(|key| StepSequence { key: key.clone(), steps: Vec::new(), deadline: Some(since), repeat_after: None })
        .collect();
    let idle = stopped && other.is_empty();
    sequences.extend(other);
    let steps = if idle { remove(observed, history.torn_down) } else { Vec::new() };
    let finished = idle && steps.is_empty() && !in_flight.contains(&SequenceKey::Pod);
    if !steps.is_empty() {
        sequences.push(StepSequence { key: SequenceKey::Pod, steps, deadline: Some(since), repeat_after: None });
    }
    Plan { sequences, history, finished, ..Plan::default() }
}

/// Records a failed step and returns when the backoff ends.
fn backoff_until(history: &mut PodHistory, results: &[StepResult], now: Timestamp) -> Option<Timestamp> {
    let failure = results.iter().rev().find_map(|result| match &result.outcome {
        Outcome::Failed { message } => Some(message),
        _ => None,
    });
    if let Some(message) = failure {
        history.step_backoffs.entry(BACKOFF_KEY.to_owned()).or_default().record_failure(message, now, RETRY_MAX);
    }
    history.step_backoffs.get(BACKOFF_KEY).and_then(|old| old.until).filter(|until| *until > now)
}

fn is_running(one: &Container) -> bool {
    matches!(one.state, ContainerState::Running { .. })
}

fn stop(one: &Container, since: Timestamp) -> StepSequence {
    let target = Target { name: one.name.clone(), attempt: one.attempt, id: Some(one.id.clone()) };
    let step = Step::StopContainer { target, deadline: since, grace_min: GRACE_MIN };
    StepSequence {
        key: SequenceKey::Container(one.name.clone()),
        steps: vec![step],
        deadline: Some(since),
        repeat_after: None,
    }
}

fn remove(observed: &Observed, torn_down: bool) -> Vec<Step> {
    let ready = observed.sandboxes.iter().filter(|one| one.ready);
    let mut steps: Vec<Step> = ready.map(|one| Step::StopSandbox { id: one.id.clone() }).collect();
    steps.extend(observed.sandboxes.iter().map(|one| Step::RemoveSandbox { id: one.id.clone() }));
    steps.extend(observed.has_devices.then_some(Step::ReleaseClaims));
    steps.extend(observed.network.as_ref().map(|_| Step::DetachNetwork));
    if !observed.volumes.is_empty() || !torn_down {
        steps.push(Step::RemoveVolumes);
    }
    steps
}
