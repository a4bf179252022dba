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

    let removed_volumes = |result: &StepResult| result.step == Step::RemoveVolumes && result.outcome == Outcome::Done;
    history.torn_down |= results.iter().any(removed_volumes);
    let since = history.ending.get_or_insert(PodTermination { since: now, deadline: now, grace_seconds: 0 }).since;

    let sequences = stop_all(observed, in_flight, since);
    if !sequences.is_empty() {
        return Plan { sequences, history, ..Plan::default() };
    }

    let steps = remove(observed, history.torn_down);
    if steps.is_empty() {
        return Plan { history, finished: !in_flight.contains(&SequenceKey::Pod), ..Plan::default() };
    }

    let removal = StepSequence { key: SequenceKey::Pod, steps, deadline: Some(since), repeat_after: None };
    Plan { sequences: vec![removal], history, ..Plan::default() }
}

/// Returns the sequences that must complete before anything is removed.
fn stop_all(observed: &Observed, in_flight: &BTreeSet<SequenceKey>, since: Timestamp) -> Vec<StepSequence> {
    let running = observed.containers.iter().filter(|container| is_running(container));
    let mut sequences: Vec<StepSequence> = running.map(|container| stop(container, since)).collect();

    // Cancel steps in flight for volumes and for containers that are not running, which would create them again.
    for key in in_flight.iter().filter(|key| matches!(key, SequenceKey::Container(_) | SequenceKey::Volume(_))) {
        if sequences.iter().all(|sequence| sequence.key != *key) {
            sequences.push(StepSequence {
                key: key.clone(),
                steps: Vec::new(),
                deadline: Some(since),
                repeat_after: None,
            });
        }
    }

    sequences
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

    history.step_backoffs.get(BACKOFF_KEY)?.active_until(now)
}

fn is_running(container: &Container) -> bool {
    matches!(container.state, ContainerState::Running { .. })
}

fn stop(container: &Container, since: Timestamp) -> StepSequence {
    let target = Target::of(container);
    let step = Step::StopContainer { target, deadline: since, grace_min: GRACE_MIN };
    StepSequence {
        key: SequenceKey::Container(container.name.clone()),
        steps: vec![step],
        deadline: Some(since),
        repeat_after: None,
    }
}

/// Returns the steps that remove what is left of the pod. `torn_down` means that its volumes were already removed once.
fn remove(observed: &Observed, torn_down: bool) -> Vec<Step> {
    let ready = observed.sandboxes.iter().filter(|sandbox| sandbox.ready);
    let mut steps: Vec<Step> = ready.map(|sandbox| Step::StopSandbox { id: sandbox.id.clone() }).collect();
    steps.extend(observed.sandboxes.iter().map(|sandbox| Step::RemoveSandbox { id: sandbox.id.clone() }));

    if observed.has_devices {
        steps.push(Step::ReleaseClaims);
    }
    if observed.network.is_some() {
        steps.push(Step::DetachNetwork);
    }
    if !observed.volumes.is_empty() || !torn_down {
        steps.push(Step::RemoveVolumes);
    }

    steps
}
