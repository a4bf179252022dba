//! Pod termination after deletion, eviction, a missed deadline, rejection or completion.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#pod-termination>.

use std::time::Duration;

use super::run::PlanRun;
use super::view::View;
use super::{exited, sandbox_loss, stop};
use crate::event::PodEvent;
use crate::pod_history::{PodFailure, PodTermination};
use crate::step::{SequenceKey, Step};
use crate::text::{later, seconds};
use crate::{eviction, status};

/// How long after the grace period a deletion still waits for the final status to be written.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// The shortest grace period of a pod. As upstream, preStop hooks get this long even in a forced deletion.
const GRACE_SECONDS_MIN: i64 = 1;

/// Decides whether the pod must terminate, and by when.
pub(super) fn decide(run: &mut PlanRun<'_>) {
    evict(run);
    enforce_active_deadline(run);

    let metadata = run.input.pod.metadata();
    if metadata.deletion_timestamp_opt().is_some() {
        begin(run, metadata.deletion_grace_period_seconds_opt());
    } else if run.history.failure.is_some() || status::is_finished(run) || sandbox_loss::is_fatal(run) {
        begin(run, None);
    }
}

/// Marks the pod as terminating, with the given grace period or its own. A later call can only shorten the period.
pub(super) fn begin(run: &mut PlanRun<'_>, grace_seconds: Option<i64>) -> PodTermination {
    let since = run.input.now;
    let grace_seconds = stop::grace_seconds(run.input.pod, grace_seconds).max(GRACE_SECONDS_MIN);
    let deadline = later(since, seconds(grace_seconds));

    let ending = run.history.ending.get_or_insert(PodTermination { since, deadline, grace_seconds });
    ending.grace_seconds = ending.grace_seconds.min(grace_seconds);
    ending.deadline = ending.deadline.min(deadline);
    ending.clone()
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
    let Some(eviction) = run.input.evicted else { return };
    if run.history.failure.is_some() || status::is_finished(run) || super::suspend::is_suspended(run) {
        return;
    }

    // A pod that is already terminating only gets an earlier deadline.
    if run.history.ending.is_none() {
        if eviction.reason == eviction::REASON {
            run.event(PodEvent::warning(eviction::REASON, eviction.message.clone()));
        }
        run.history.failure =
            Some(PodFailure { reason: eviction.reason.to_owned(), message: eviction.message.clone() });
    }
    begin(run, Some(eviction.grace_seconds));
}

/// Enforces `activeDeadlineSeconds`.
fn enforce_active_deadline(run: &mut PlanRun<'_>) {
    const MESSAGE: &str = "Pod was active on the node longer than the specified deadline";

    let Some(limit) = run.input.pod.spec().active_deadline_seconds_opt() else { return };
    let Some(since) = run.history.first_seen else { return };
    if run.history.ending.is_some() || run.history.failure.is_some() {
        return;
    }

    let deadline = later(run.history.active_since.unwrap_or(since), seconds(limit));
    if deadline > run.input.now {
        return run.wake(deadline);
    }

    run.history.failure = Some(PodFailure { reason: "DeadlineExceeded".to_owned(), message: MESSAGE.to_owned() });
    run.event(PodEvent::normal("DeadlineExceeded", MESSAGE));
}

/// Plans the next steps of a terminating pod.
pub(super) fn advance(run: &mut PlanRun<'_>, ending: &PodTermination) {
    if stop_containers(run, ending) {
        tear_down(run);
    } else if ending.deadline > run.input.now {
        super::volumes::refresh_files(run);
        run.wake(ending.deadline);
    }
}

/// Stops the containers and cancels their starts. Returns whether nothing is left to wait for.
pub(super) fn stop_containers(run: &mut PlanRun<'_>, ending: &PodTermination) -> bool {
    let views = run.views();
    let is_busy = cancel_starts(run, &views, ending);
    stop::advance(run);

    !is_busy && views.iter().all(|view| view.running_since().is_none())
}

/// Cancels the steps in flight for containers that are not running. Returns whether there are any.
fn cancel_starts(run: &mut PlanRun<'_>, views: &[View<'_>], ending: &PodTermination) -> bool {
    let not_running = views.iter().filter(|view| !view.is_running());
    let keys: Vec<SequenceKey> = not_running.map(View::key).filter(|key| run.in_flight(key)).collect();

    // In a completed pod, the only steps in flight are those that have yet to report a start. Let them finish.
    let has_completed = run.history.failure.is_none() && run.input.pod.metadata().deletion_timestamp_opt().is_none();
    if !has_completed || ending.deadline <= run.input.now {
        for key in &keys {
            run.urgent(key.clone(), Vec::new(), ending.since);
        }
    }

    !keys.is_empty()
}

/// Releases the pod's resources. Containers are kept until the pod is deleted or its eviction is reported. Logs are
/// kept longer.
fn tear_down(run: &mut PlanRun<'_>) {
    if super::volumes::cancel(run) || run.must_wait("teardown") || run.history.confirmed {
        return;
    }

    let steps = teardown_steps(run);
    if !steps.is_empty() {
        // The deadline cancels any setup steps that are still in flight.
        let since = run.history.ending.as_ref().map_or(run.input.now, |ending| ending.since);
        run.urgent(SequenceKey::Pod, steps, since);
    }
}

/// Returns the remaining steps that release a terminated pod's resources. For a deleted pod, the deletion is confirmed
/// once no other step remains.
fn teardown_steps(run: &PlanRun<'_>) -> Vec<Step> {
    let observed = run.input.observed;
    let pod = run.input.pod;
    let deleted = pod.metadata().deletion_timestamp_opt().is_some();

    let ready = observed.sandboxes.iter().filter(|sandbox| sandbox.ready);
    let mut steps: Vec<Step> = ready.map(|sandbox| Step::StopSandbox { id: sandbox.id.clone() }).collect();
    if deleted || is_eviction_reported(run) {
        // Keep the logs, because a client may still be reading them.
        steps.extend(observed.containers.iter().map(|container| exited::remove(container, None)));
    }
    if deleted {
        steps.extend(observed.sandboxes.iter().map(|sandbox| Step::RemoveSandbox { id: sandbox.id.clone() }));
    }

    if observed.has_devices {
        steps.push(Step::ReleaseClaims);
    }
    if observed.network.is_some() {
        steps.push(Step::DetachNetwork);
    }
    if !run.history.torn_down || !observed.volumes.is_empty() {
        steps.push(Step::RemoveVolumes);
    }

    if deleted && steps.is_empty() {
        steps.push(Step::ConfirmDeletion { uid: pod.metadata().uid().to_owned() });
    }
    steps
}

/// Returns whether the API already shows the pod as evicted. Its containers can then be removed, which frees the disk
/// space that caused the eviction.
fn is_eviction_reported(run: &PlanRun<'_>) -> bool {
    let evicted = run.history.failure.as_ref().is_some_and(|failure| failure.reason == eviction::REASON);
    evicted && run.input.pod.status().phase() == "Failed"
}
