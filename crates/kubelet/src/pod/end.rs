//! Pod termination after deletion, eviction, a missed deadline, rejection or completion.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#pod-termination>.

use std::time::Duration;

use super::{
    ended, restart,
    run::Run,
    view::{Now, View},
};
use crate::{
    event::PodEvent,
    eviction,
    history::{Ending, Verdict},
    model::Kind,
    observed::Volumes,
    status,
    step::{LaneKey, Step},
    text::{later, seconds},
};

/// How long after the grace period a deletion still waits for the final status to be written.
const STATUS_PATIENCE: Duration = Duration::from_secs(10);

/// Decides whether the pod must terminate, and by when.
pub(super) fn decide(run: &mut Run<'_>) {
    evict(run);
    deadline(run);
    let (pod, now) = (run.input.pod, run.input.now);
    let deleted = pod.metadata.deletion_timestamp.is_some();
    let own = pod.spec.termination_grace_period_seconds.unwrap_or(restart::GRACE_SECONDS);
    let grace = if deleted { pod.metadata.deletion_grace_period_seconds.unwrap_or(own) } else { own };
    let over = run.history.verdict.is_some() || status::is_over(run);
    match &mut run.history.ending {
        // A second deletion can shorten the grace period but never extends it.
        Some(ending) if grace < ending.grace_seconds => {
            ending.grace_seconds = grace;
            ending.deadline = ending.deadline.min(later(now, seconds(grace)));
        }
        Some(_) => {}
        None if deleted || over => {
            let deadline = later(now, seconds(grace));
            run.history.ending = Some(Ending { since: now, deadline, grace_seconds: grace });
        }
        None => {}
    }
}

/// Delays the final deletion until the last status is written, so that watchers see how the pod ended. The delay is
/// bounded in case the API server never accepts the status.
pub(super) fn hold(run: &mut Run<'_>) {
    let Some(until) = run.history.ending.as_ref().map(|ending| later(ending.deadline, STATUS_PATIENCE)) else { return };
    if until > run.input.now && run.take_back(|step| matches!(step, Step::Confirm { .. })) {
        run.wake(until);
    }
}

/// Starts terminating an evicted pod with the eviction's grace period.
fn evict(run: &mut Run<'_>) {
    let is_over = run.history.verdict.is_some() || status::is_over(run);
    let Some(eviction) = run.input.evicted.filter(|_| !is_over) else { return };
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
    run.history.verdict = Some(Verdict { reason: eviction.reason.to_owned(), message: eviction.message.clone() });
    run.history.ending = Some(Ending { since: now, deadline, grace_seconds });
}

/// Enforces `activeDeadlineSeconds`.
fn deadline(run: &mut Run<'_>) {
    const MESSAGE: &str = "Pod was active on the node longer than the specified deadline";
    let (Some(limit), Some(since)) = (run.input.pod.spec.active_deadline_seconds, run.history.first_seen) else {
        return;
    };
    if run.history.ending.is_some() || run.history.verdict.is_some() {
        return;
    }
    let at = later(since, seconds(limit));
    if at > run.input.now {
        return run.wake(at);
    }
    run.history.verdict = Some(Verdict { reason: "DeadlineExceeded".to_owned(), message: MESSAGE.to_owned() });
    run.event(PodEvent::of_pod(false, "DeadlineExceeded", MESSAGE));
}

/// Plans the next steps of a terminating pod.
pub(super) fn advance(run: &mut Run<'_>, ending: &Ending) {
    let views = run.views();
    let busy = abandon(run, &views, ending);
    let alive: Vec<&View<'_>> = views.iter().filter(|view| matches!(view.now, Now::Running(_))).collect();
    for view in &alive {
        let attempt = view.attempt();
        if run.of(view.name()).killing_told != attempt {
            run.of(view.name()).killing_told = attempt;
            let text = format!("Stopping container {}", view.name());
            run.event(PodEvent::of(false, "Killing", view.place(), text));
        }
        restart::lane(run, view, stop_deadline(run, view, ending), is_turn(run, view, &alive, ending));
    }
    let reading = views.iter().any(|view| matches!(view.now, Now::Reading(_)));
    if alive.is_empty() && !busy && !reading {
        tear_down(run);
    } else if ending.deadline > run.input.now {
        run.wake(ending.deadline);
    }
}

/// Returns a container's stop deadline. A container that was already being stopped keeps its deadline if that is
/// earlier.
fn stop_deadline(run: &Run<'_>, view: &View<'_>, ending: &Ending) -> jiff::Timestamp {
    let own = run.history.containers.get(view.name()).and_then(|one| one.stop.as_ref());
    let own = own.filter(|stop| Some(stop.attempt) == view.attempt()).map(|stop| stop.deadline);
    own.map_or(ending.deadline, |own| own.min(ending.deadline))
}

/// Cancels the steps in flight for containers that are not running. Returns whether there are any.
fn abandon(run: &mut Run<'_>, views: &[View<'_>], ending: &Ending) -> bool {
    let idle = views.iter().filter(|view| !matches!(view.now, Now::Running(_)));
    let keys: Vec<LaneKey> =
        idle.map(|view| LaneKey::Container(view.name().to_owned())).filter(|key| run.in_flight(key)).collect();
    // In a completed pod, the only steps in flight are those that have yet to report a start. Let them finish.
    let done = run.history.verdict.is_none() && run.input.pod.metadata.deletion_timestamp.is_none();
    let given_up: &[LaneKey] = if done && ending.deadline > run.input.now { &[] } else { &keys };
    for key in given_up {
        run.urgent(key.clone(), Vec::new(), ending.since);
    }
    !keys.is_empty()
}

/// Returns whether a container may stop now. Sidecars stop after the main containers, in reverse order, unless the
/// grace period is over.
fn is_turn(run: &Run<'_>, view: &View<'_>, alive: &[&View<'_>], ending: &Ending) -> bool {
    if !view.is_sidecar() || ending.deadline <= run.input.now {
        return true;
    }
    let place = |name: &str| run.input.pod.spec.init_containers.iter().position(|one| one.name == name);
    alive.iter().all(|other| match other.kind {
        Kind::Main => false,
        Kind::Init => !other.is_sidecar() || place(other.name()) <= place(view.name()),
        Kind::Ephemeral => true,
    })
}

/// Releases the pod's resources. Containers are kept until the pod is deleted or its eviction is reported. Logs are
/// kept longer.
fn tear_down(run: &mut Run<'_>) {
    let (observed, pod) = (run.input.observed, run.input.pod);
    if run.must_wait("teardown") || run.history.confirmed {
        return;
    }
    let deleted = pod.metadata.deletion_timestamp.is_some();
    let ready = observed.sandboxes.iter().filter(|one| one.ready);
    let mut steps: Vec<Step> = ready.map(|one| Step::StopSandbox { id: one.id.clone() }).collect();
    if deleted || is_told_evicted(run) {
        // Keep the logs, because a client may still be reading them.
        steps.extend(observed.containers.iter().map(|one| ended::remove(one, None)));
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
        steps.push(Step::Confirm { uid: pod.metadata.uid.clone() });
    }
    let since = run.history.ending.as_ref().map_or(run.input.now, |ending| ending.since);
    if !steps.is_empty() {
        // Cancel any setup steps that are still in flight.
        run.urgent(LaneKey::Pod, steps, since);
    }
}

/// Returns whether the API already shows the pod as evicted. Its containers can then be removed, which frees the disk
/// space that caused the eviction.
fn is_told_evicted(run: &Run<'_>) -> bool {
    let evicted = run.history.verdict.as_ref().is_some_and(|verdict| verdict.reason == eviction::REASON);
    evicted && run.input.pod.status["phase"] == "Failed"
}
