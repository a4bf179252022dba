//! Exited containers: reads their termination messages and removes old attempts.

use std::path::PathBuf;

use container_types::SandboxId;

use super::launch::log_path;
use super::run::PlanRun;
use super::view::{AttemptState, View};
use crate::observed::{Container, ContainerState};
use crate::step::{SequenceKey, Step, Target};
use crate::volume;

/// Maximum size of one container's termination message, as upstream.
const MESSAGE_BYTES_MAX: usize = 4_096;

/// Maximum total size of a pod's termination messages, as upstream.
const POD_BYTES_MAX: usize = 12 * 1_024;

/// Plans reading the termination messages of containers that have just exited.
pub(super) fn read_messages(run: &mut PlanRun<'_>) {
    let count = run.input.pod.all_containers().count().max(1);
    for view in run.views() {
        let AttemptState::Reading(exit) = view.state else { continue };
        let target = view.target();
        let file = volume::termination_log(run.input.node, &run.input.pod.metadata.uid, view.name(), target.attempt);
        let fallback = view.spec.termination_message_policy == "FallbackToLogsOnError" && exit.code != Some(0);
        let log = fallback.then(|| log_path(run, view.name(), target.attempt));
        let bytes_max = MESSAGE_BYTES_MAX.min(POD_BYTES_MAX / count);
        let step = Step::ReadTerminationMessage { target, file, bytes_max, log };
        run.add_steps(SequenceKey::Ended(view.name().to_owned()), vec![step]);
    }
}

/// Removes exited containers, except the latest exited attempt of each, and attempts that were replaced before they ran.
pub(super) fn prune(run: &mut PlanRun<'_>) {
    if run.must_wait("teardown") {
        return;
    }

    for view in run.views() {
        let oldest_retained = match view.state {
            AttemptState::Exited(_) | AttemptState::Reading(_) => view.attempt(),
            _ => view.previous.map(|(one, _)| one.attempt),
        };
        let steps = old(run, &view, oldest_retained);
        run.add_steps(SequenceKey::Ended(view.name().to_owned()), steps);
    }
    let newest = run.sandbox().map(|one| one.attempt);
    let empty = |id: &SandboxId| !run.input.observed.containers.iter().any(|one| one.sandbox == *id);
    let old = run.input.observed.sandboxes.iter().filter(|one| Some(one.attempt) < newest && empty(&one.id));
    let steps: Vec<Step> = old.map(|one| Step::RemoveSandbox { id: one.id.clone() }).collect();
    if !run.in_flight(&SequenceKey::Pod) {
        run.add_steps(SequenceKey::Ended(String::new()), steps);
    }
}

fn old(run: &PlanRun<'_>, view: &View<'_>, oldest_retained: Option<u32>) -> Vec<Step> {
    let is_old = |one: &&Container| match one.state {
        ContainerState::Exited(_) => Some(one.attempt) < oldest_retained,
        ContainerState::Created => Some(one.attempt) < view.attempt() && !matches!(view.state, AttemptState::Created),
        ContainerState::Running { .. } => false,
    };
    let own = run.input.observed.containers.iter().filter(|one| one.name == view.name());
    own.filter(is_old).map(|one| remove(one, Some(log_path(run, &one.name, one.attempt)))).collect()
}

/// Returns the step that removes a container, and its log if `log` is given.
pub(super) fn remove(one: &Container, log: Option<PathBuf>) -> Step {
    Step::RemoveContainer {
        target: Target { name: one.name.clone(), attempt: one.attempt, id: Some(one.id.clone()) },
        log,
    }
}
