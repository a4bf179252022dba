//! Exited containers: reads their termination messages and removes old attempts.

use std::path::PathBuf;

use container_types::SandboxId;

use super::launch::log_path;
use super::run::PlanRun;
use super::view::{AttemptState, View};
use crate::observed::{Container, ContainerState};
use crate::pod_spec::PodContainers;
use crate::step::{SequenceKey, Step, Target};
use crate::volume;

/// Maximum size of one container's termination message, as upstream.
const MESSAGE_BYTES_MAX: usize = 4_096;

/// Maximum total size of a pod's termination messages, as upstream.
const POD_BYTES_MAX: usize = 12 * 1_024;

/// Plans reading the termination messages of containers that have just exited.
pub(super) fn read_messages(run: &mut PlanRun<'_>) {
    let container_count = run.input.pod.all_containers().count().max(1);
    let bytes_max = MESSAGE_BYTES_MAX.min(POD_BYTES_MAX / container_count);

    for view in run.views() {
        let AttemptState::Reading(exit) = view.state else { continue };
        let target = view.target();
        let file = volume::termination_log(run.input.node, run.input.pod.metadata().uid(), view.name(), target.attempt);
        let fallback = view.spec.termination_message_policy() == "FallbackToLogsOnError" && exit.code != Some(0);
        let log = fallback.then(|| log_path(run, view.name(), target.attempt));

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
            _ => view.previous.map(|(container, _)| container.attempt),
        };
        let steps = remove_old_attempts(run, &view, oldest_retained);
        run.add_steps(SequenceKey::Ended(view.name().to_owned()), steps);
    }

    prune_sandboxes(run);
}

/// Removes the earlier sandboxes that have no containers left.
fn prune_sandboxes(run: &mut PlanRun<'_>) {
    if run.in_flight(&SequenceKey::Pod) {
        return;
    }
    let Some(newest) = run.sandbox() else { return };

    let observed = run.input.observed;
    let is_empty = |id: &SandboxId| observed.containers.iter().all(|container| container.sandbox != *id);
    let unused = observed.sandboxes.iter().filter(|sandbox| sandbox.attempt < newest.attempt && is_empty(&sandbox.id));

    let steps = unused.map(|sandbox| Step::RemoveSandbox { id: sandbox.id.clone() }).collect();
    // No container has the empty name, so this sequence runs beside those of the containers.
    run.add_steps(SequenceKey::Ended(String::new()), steps);
}

/// Returns the steps that remove a container's exited attempts before `oldest_retained`, and superseded attempts that
/// never started.
fn remove_old_attempts(run: &PlanRun<'_>, view: &View<'_>, oldest_retained: Option<u32>) -> Vec<Step> {
    let is_old = |container: &&Container| match container.state {
        // `None` is less than any `Some`, so nothing is old if there is no attempt to compare with.
        ContainerState::Exited(_) => Some(container.attempt) < oldest_retained,
        ContainerState::Created => {
            Some(container.attempt) < view.attempt() && !matches!(view.state, AttemptState::Created)
        }
        ContainerState::Running { .. } => false,
    };

    let attempts = run.input.observed.containers.iter().filter(|container| container.name == view.name());
    attempts
        .filter(is_old)
        .map(|container| remove(container, Some(log_path(run, &container.name, container.attempt))))
        .collect()
}

/// Returns the step that removes a container, and its log if `log` is given.
pub(super) fn remove(container: &Container, log: Option<PathBuf>) -> Step {
    Step::RemoveContainer { target: Target::of(container), log }
}
