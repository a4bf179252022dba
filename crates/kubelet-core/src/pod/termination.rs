//! Pod termination after deletion, eviction, a missed deadline, rejection or completion.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#pod-termination>.

use std::time::Duration;

use super::run::PlanRun;
use super::view::{AttemptState, View};
use super::{exited, restart};
use crate::event::PodEvent;
use crate::model::Kind;
use crate::observed::Volumes;
use crate::pod_history::{PodFailure, PodTermination};
use crate::step::{SequenceKey, Step};
use crate::text::{later, seconds};
use crate::{eviction, status};

/// How long after the grace period a deletion still waits for the final status to be written.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// Decides whether the pod must terminate, and by when.
pub(super) fn decide(run: &mut PlanRun<'_>) {
    evict(run);
    deadline(run);
    let (pod, now) = (run.input.pod, run.input.now);
    let deleted = pod.metadata.deletion_timestamp.is_some();
    let own = pod.spec.termination_grace_period_seconds.unwrap_or(restart::GRACE_SECONDS);
    let grace = if deleted { pod.metadata.deletion_grace_period_seconds.unwrap_or(own) } else { own };
    let over = run.history.failure.is_some() || status::is_finished(run);
    match &mut run.history.ending {
        // A second deletion can shorten the grace period but never extends it.
        Some(ending) if grace < ending.grace_seconds => {
            ending.grace_seconds = grace;
            ending.deadline = ending.deadline.min(later(now, seconds(grace)));
        }
        Some(_) => {}
        None if deleted || over => {
            let deadline = later(now, seconds(grace));
            run.history.ending = Some(PodTermination { since: now, deadline, grace_seconds: grace });
        }
        None => {}
    }
}

/// Delays the final deletion until the last status is written, so that watchers see how the pod ended. The delay is
/// bounded in case the API server never accepts the status.
pub(super) fn delay_deletion(run: &mut PlanRun<'_>) {
    let Some(until) = run.history.ending.as_ref().map(|ending| later(ending.deadline, STATUS_TIMEOUT)) else { return };
    if until > run.input.now && run.remove_steps(|step| matches!(step, Step::ConfirmDeletion { .. })) {
        run.wake(until);
    }
}

/// Starts terminating an evicted pod with the eviction's grace period.
fn evict(run: &mut PlanRun<'_>) {
    let is_over = run.history.failure.is_some() || status::is_finished(run);
    let Some(eviction) = run.input.evicted.filter(|_| !is_over && !super::suspend::is_suspended(run)) else { return };
    let (now, grace_seconds) = (run.input.now, eviction.grace_seconds);
    let deadline = later(now, seconds(grace_seconds));
    if let Some(ending) = &mut run.history.ending {
        // The pod is already terminating, so only shorten its deadline.
        ending.deadline = ending.deadline.min(deadline);
        return;
    }
    if eviction.reason == eviction::REASON {
        run.event(PodEvent::of_pod(true, eviction::REASON, eviction.message.clone()));
    }
    run.history.failure = Some(PodFailure { reason: eviction.reason.to_owned(), message: eviction.message.clone() });
    run.history.ending = Some(PodTermination { since: now, deadline, grace_seconds });
}

/// Enforces `activeDeadlineSeconds`.
fn deadline(run: &mut PlanRun<'_>) {
    const MESSAGE: &str = "Pod was active on the node longer than the specified deadline";
    let (Some(limit), Some(since)) = (run.input.pod.spec.active_deadline_seconds, run.history.first_seen) else {
        return;
    };
    if run.history.ending.is_some() || run.history.failure.is_some() {
        return;
    }
    let at = later(since, seconds(limit));
    if at > run.input.now {
        return run.wake(at);
    }
    run.history.failure = Some(PodFailure { reason: "DeadlineExceeded".to_owned(), message: MESSAGE.to_owned() });
    run.event(PodEvent::of_pod(false, "DeadlineExceeded", MESSAGE));
}

/// Plans the next steps of a terminating pod.
pub(super) fn advance(run: &mut PlanRun<'_>, ending: &PodTermination) {
    let views = run.views();
    let busy = abandon(run, &views, ending);
    let alive: Vec<&View<'_>> = views.iter().filter(|view| matches!(view.state, AttemptState::Running(_))).collect();
    for view in &alive {
        let attempt = view.attempt();
        if run.container_history(view.name()).killing_reported != attempt {
            run.container_history(view.name()).killing_reported = attempt;
            let text = format!("Stopping container {}", view.name());
            run.event(PodEvent::of_container(false, "Killing", view.event_ref(), text));
        }
        restart::plan_stop(run, view, stop_deadline(run, view, ending), is_turn(run, view, &alive, ending));
    }
    let reading = views.iter().any(|view| matches!(view.state, AttemptState::Reading(_)));
    if alive.is_empty() && !busy && !reading {
        tear_down(run);
    } else if ending.deadline > run.input.now {
        run.wake(ending.deadline);
    }
}

/// Returns a container's stop deadline. A container that was already being stopped keeps its deadline if that is
/// earlier.
fn stop_deadline(run: &PlanRun<'_>, view: &View<'_>, ending: &PodTermination) -> jiff::Timestamp {
    let own = run.history.containers.get(view.name()).and_then(|one| one.stop.as_ref());
    let own = own.filter(|stop| Some(stop.attempt) == view.attempt()).map(|stop| stop.deadline);
    own.map_or(ending.deadline, |own| own.min(ending.deadline))
}

/// Cancels the steps in flight for containers that are not running. Returns whether there are any.
fn abandon(run: &mut PlanRun<'_>, views: &[View<'_>], ending: &PodTermination) -> bool {
    let idle = views.iter().filter(|view| !matches!(view.state, AttemptState::Running(_)));
    let keys: Vec<SequenceKey> =
        idle.map(|view| SequenceKey::Container(view.name().to_owned())).filter(|key| run.in_flight(key)).collect();
    // In a completed pod, the only steps in flight are those that have yet to report a start. Let them finish.
    let done = run.history.failure.is_none() && run.input.pod.metadata.deletion_timestamp.is_none();
    let cancelled: &[SequenceKey] = if done && ending.deadline > run.input.now { &[] } else { &keys };
    for key in cancelled {
        run.urgent(key.clone(), Vec::new(), ending.since);
    }
    !keys.is_empty()
}

/// Returns whether a container may stop now. Sidecars stop after the main containers, in reverse order, unless the
/// grace period is over.
fn is_turn(run: &PlanRun<'_>, view: &View<'_>, alive: &[&View<'_>], ending: &PodTermination) -> bool {
    if !view.is_sidecar() || ending.deadline <= run.input.now {
        return true;
    }
    let position = |name: &str| run.input.pod.spec.init_containers.iter().position(|one| one.name == name);
    alive.iter().all(|other| match other.kind {
        Kind::Main => false,
        Kind::Init => !other.is_sidecar() || position(other.name()) <= position(view.name()),
        Kind::Ephemeral => true,
    })
}

/// Releases the pod's resources. Containers are kept until the pod is deleted or its eviction is reported. Logs are
/// kept longer.
fn tear_down(run: &mut PlanRun<'_>) {
    let (observed, pod) = (run.input.observed, run.input.pod);
    if run.must_wait("teardown") || run.history.confirmed {
        return;
    }
    let deleted = pod.metadata.deletion_timestamp.is_some();
    let ready = observed.sandboxes.iter().filter(|one| one.ready);
    let mut steps: Vec<Step> = ready.map(|one| Step::StopSandbox { id: one.id.clone() }).collect();
    if deleted || is_eviction_reported(run) {
        // Keep the logs, because a client may still be reading them.
        steps.extend(observed.containers.iter().map(|one| exited::remove(one, None)));
    }
    if deleted {
        steps.extend(observed.sandboxes.iter().map(|one| Step::RemoveSandbox { id: one.id.clone() }));
    }
    steps.extend(observed.has_devices.then_some(Step::ReleaseClaims));
    steps.extend(observed.network.as_ref().map(|_| Step::DetachNetwork));
    if !run.history.torn_down || observed.volumes != Volumes::Absent {
        steps.push(Step::RemoveVolumes);
    }
    if deleted && steps.is_empty() {
        steps.push(Step::ConfirmDeletion { uid: pod.metadata.uid.clone() });
    }
    let since = run.history.ending.as_ref().map_or(run.input.now, |ending| ending.since);
    if !steps.is_empty() {
        // Cancel any setup steps that are still in flight.
        run.urgent(SequenceKey::Pod, steps, since);
    }
}

/// Returns whether the API already shows the pod as evicted. Its containers can then be removed, which frees the disk
/// space that caused the eviction.
fn is_eviction_reported(run: &PlanRun<'_>) -> bool {
    let evicted = run.history.failure.as_ref().is_some_and(|failure| failure.reason == eviction::REASON);
    evicted && run.input.pod.status["phase"] == "Failed"
}
