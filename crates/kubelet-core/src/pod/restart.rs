//! Stops and restarts individual containers while their pod keeps running.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#restart-policy>.

use std::time::Duration;

use jiff::Timestamp;

use super::run::PlanRun;
use super::view::{AttemptState, IMAGE_LABEL, View, has_other_image, needs_replacement};
use crate::event::PodEvent;
use crate::model::{Kind, RestartPolicy};
use crate::observed::{Container, ContainerState};
use crate::pod_history::{Backoff, ContainerStop};
use crate::probe;
use crate::resize::applied::RESOURCES_LABEL;
use crate::step::{Hook, SequenceKey, Step};
use crate::text::{between, go_duration, later, pod_name, seconds};

/// The restart delay after a container's second exit. It doubles with each further exit, as upstream.
const INITIAL_BACKOFF: Duration = Duration::from_secs(10);

/// The backoff resets after a container has run this long.
const BACKOFF_RESET: Duration = Duration::from_secs(600);

/// Minimum time between the stop signal and SIGKILL.
pub(super) const GRACE_MIN: Duration = Duration::from_secs(2);

/// The default termination grace period, in seconds.
pub(super) const GRACE_SECONDS: i64 = 30;

/// Appends "will be restarted" to a message if the restart policy allows it.
pub(super) fn intent(run: &PlanRun<'_>, message: String) -> String {
    match run.input.pod.spec.restart_policy {
        RestartPolicy::Never => message,
        _ => format!("{message}, will be restarted"),
    }
}

/// Requests a stop of one container attempt.
pub(super) fn stop(run: &mut PlanRun<'_>, (kind, name): (Kind, &str), attempt: u32, grace: Option<i64>, message: &str) {
    let grace = grace.or(run.input.pod.spec.termination_grace_period_seconds).unwrap_or(GRACE_SECONDS);
    let deadline = later(run.input.now, seconds(grace));
    if run.container_history(name).stop.as_ref().is_some_and(|old| old.attempt == attempt) {
        return;
    }
    run.container_history(name).stop = Some(ContainerStop { attempt, deadline, message: message.to_owned() });
    run.container_history(name).killing_reported = Some(attempt);
    run.event(PodEvent::of_container(false, "Killing", (kind, name), message));
}

/// Executes the requested stops, and requests one for each container whose image changed or whose resize needs a
/// restart.
pub(super) fn execute_stops(run: &mut PlanRun<'_>) {
    for view in run.views() {
        let (AttemptState::Running(_), Some(newest)) = (view.state, view.newest) else { continue };
        if view.kind != Kind::Ephemeral && needs_replacement(run.input.pod, &run.history, newest, view.spec) {
            let text = match has_other_image(newest, view.spec) {
                true => format!("Container {} definition changed, will be restarted", view.name()),
                false => format!("Container {} resize requires restart", view.name()),
            };
            stop(run, view.event_ref(), newest.attempt, None, &text);
        }
        let due = run.container_history(view.name()).stop.clone().filter(|stop| stop.attempt == newest.attempt);
        if let Some(stop) = due {
            plan_stop(run, &view, stop.deadline, true);
        }
    }
}

/// Plans the next step of stopping a running container: the preStop hook, then the stop itself if `turn` is set.
pub(super) fn plan_stop(run: &mut PlanRun<'_>, view: &View<'_>, deadline: Timestamp, turn: bool) {
    let (key, now) = (SequenceKey::Container(view.name().to_owned()), run.input.now);
    if run.must_wait(&format!("container/{}", view.name())) {
        return;
    }
    let hook_ended = run.container_history(view.name()).hook_done == view.attempt();
    if let Some(handler) = view.spec.lifecycle.pre_stop.as_ref().filter(|_| !hook_ended && deadline > now) {
        let ip = super::launch::pod_ips(run).first().copied();
        let action = probe::hook(handler, view.spec, ip);
        let timeout = Some(between(now, deadline));
        let step = Step::RunHook { target: view.target(), hook: Hook::PreStop, action, timeout };
        return run.urgent(key, vec![step], deadline);
    }
    if turn {
        run.urgent(key, vec![Step::StopContainer { target: view.target(), deadline, grace_min: GRACE_MIN }], deadline);
    }
}

fn restart_delay(failures: u32, max_delay: Duration) -> Duration {
    INITIAL_BACKOFF.saturating_mul(1 << failures.saturating_sub(1).min(16)).min(max_delay)
}

/// Returns whether an exited container is in crash loop backoff. If so, reports it and schedules a wake-up.
pub(super) fn backoff(run: &mut PlanRun<'_>, view: &View<'_>) -> bool {
    let (AttemptState::Exited(exit), Some(exited)) = (view.state, view.newest) else { return false };
    // A new image or new resources may fix the crash, and a restart that applies them is not a crash.
    if has_other_image(exited, view.spec) || view.resize_action(&run.input, &run.history).is_some() {
        return false;
    }
    let (now, restarts) = (run.input.now, run.container_history(view.name()).restarts.clone());
    let wait = restart_delay(restarts.failures, run.input.node.config.max_restart_backoff);
    let until = later(exit.finished_at, wait);
    let fresh = restarts.last_at.is_none_or(|last| between(last, exit.finished_at) > BACKOFF_RESET);
    // An exit time in the future means that the clock was set back, so the elapsed time is unknown.
    if fresh || until <= now || exit.finished_at > now {
        return false;
    }
    let (pod, name) = (pod_name(run.input.pod), view.name());
    let message = format!("back-off {} restarting failed container={name} pod={pod}", go_duration(wait));
    if run.set_waiting(view, "CrashLoopBackOff", message) {
        let text = format!("Back-off restarting failed container {name} in pod {pod}");
        run.event(PodEvent::of_container(true, "BackOff", view.event_ref(), text));
    }
    run.wake(until);
    true
}

/// Counts a restart. The next delay grows unless the previous attempt ran long enough or had another image or other
/// resources.
pub(super) fn count(run: &mut PlanRun<'_>, restarted: &Container) {
    let (name, attempt) = (restarted.name.as_str(), restarted.attempt);
    let since = run.container_history(name).since;
    let earlier = |one: &&Container| one.name == name && (since..attempt).contains(&one.attempt);
    let before = run.input.observed.containers.iter().filter(earlier);
    let Some(before) = before.max_by_key(|one| one.attempt) else { return };
    let ContainerState::Exited(exit) = &before.state else { return };
    if [IMAGE_LABEL, RESOURCES_LABEL].iter().any(|key| before.labels.get(*key) != restarted.labels.get(*key)) {
        run.container_history(name).restarts = Backoff::default();
        return;
    }
    // An unobserved exit, as in a reboot, does not count as a crash.
    if exit.code.is_none() {
        return;
    }
    let (now, finished) = (run.input.now, exit.finished_at);
    let restarts = &mut run.container_history(name).restarts;
    let fresh = restarts.last_at.is_none_or(|last| between(last, finished) > BACKOFF_RESET);
    restarts.failures = if fresh { 1 } else { restarts.failures.saturating_add(1) };
    restarts.last_at = Some(now);
}
