//! Restarts containers after a spec change, and applies the crash loop backoff.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#restart-policy>.

use std::time::Duration;

use go_compat::duration;

use super::run::PlanRun;
use super::stop::{self, StopRequest};
use super::view::{AttemptState, IMAGE_LABEL, View, has_other_image, needs_replacement};
use crate::observed::{Container, ContainerState, Exit};
use crate::pod_history::{Backoff, exponential_delay};
use crate::pod_spec::Kind;
use crate::resize::applied::RESOURCES_LABEL;
use crate::text::{between, later, pod_name};

/// The restart delay after a container's second exit. It doubles with each further exit, as upstream.
const INITIAL_BACKOFF: Duration = Duration::from_secs(10);

/// The backoff resets after a container has run this long.
const BACKOFF_RESET: Duration = Duration::from_secs(600);

/// Requests a stop of each container whose image changed or whose resize needs a restart. A regular init container
/// finishes with the image that it has.
pub(super) fn stop_outdated(run: &mut PlanRun<'_>) {
    for view in run.views().into_iter().filter(View::is_running) {
        let Some(running) = view.newest else { continue };
        let is_replaceable = view.kind == Kind::Main || view.is_sidecar();
        if !is_replaceable || !needs_replacement(run.input.pod, &run.history, running, view.spec) {
            continue;
        }

        let cause = if has_other_image(running, view.spec) {
            format!("Container {} definition changed, will be restarted", view.name())
        } else {
            format!("Container {} resize requires restart", view.name())
        };
        stop::request(run, &view, StopRequest { cause: Some(cause), grace_seconds: None, restart: true });
    }
}

fn restart_delay(failures: u32, max_delay: Duration) -> Duration {
    exponential_delay(INITIAL_BACKOFF, failures.saturating_sub(1), max_delay)
}

/// Returns whether an exit came so soon after a restart that the backoff continues.
fn is_crash_loop(restarts: &Backoff, exit: &Exit) -> bool {
    restarts.last_at.is_some_and(|restarted_at| between(restarted_at, exit.finished_at) <= BACKOFF_RESET)
}

/// Returns whether an exited container is in crash loop backoff. If so, reports it and schedules a wake-up.
pub(super) fn backoff(run: &mut PlanRun<'_>, view: &View<'_>) -> bool {
    let AttemptState::Exited(exit) = view.state else { return false };
    let Some(exited) = view.newest else { return false };

    // A new image or new resources may fix the crash, and a restart that applies them is not a crash.
    if has_other_image(exited, view.spec) || view.resize_action(&run.input, &run.history).is_some() {
        return false;
    }

    let now = run.input.now;
    let restarts = run.container_history(view.name()).restarts.clone();
    let wait = restart_delay(restarts.failures, run.input.node.config.max_restart_backoff);
    let until = later(exit.finished_at, wait);
    // An exit time in the future means that the clock was set back, so the elapsed time is unknown.
    if !is_crash_loop(&restarts, exit) || until <= now || exit.finished_at > now {
        return false;
    }

    let pod = pod_name(run.input.pod);
    let name = view.name();
    let message = format!("back-off {} restarting failed container={name} pod={pod}", duration::format(wait));
    if run.set_waiting(view, "CrashLoopBackOff", message) {
        let text = format!("Back-off restarting failed container {name} in pod {pod}");
        run.event(view.warning("BackOff", text));
    }

    run.wake(until);
    true
}

/// Counts a restart. The next delay grows unless the previous attempt ran long enough or had another image or other
/// resources.
pub(super) fn count(run: &mut PlanRun<'_>, restarted: &Container) {
    let name = restarted.name.as_str();
    let since = run.container_history(name).since;
    let attempts = run.input.observed.containers.iter().filter(|container| container.name == name);
    let earlier = attempts.filter(|container| (since..restarted.attempt).contains(&container.attempt));
    let Some(previous) = earlier.max_by_key(|container| container.attempt) else { return };
    let ContainerState::Exited(exit) = &previous.state else { return };

    if [IMAGE_LABEL, RESOURCES_LABEL].iter().any(|key| previous.labels.get(*key) != restarted.labels.get(*key)) {
        run.container_history(name).restarts = Backoff::default();
        return;
    }
    // An unobserved exit, as in a reboot, does not count as a crash.
    if exit.code.is_none() {
        return;
    }

    let now = run.input.now;
    let restarts = &mut run.container_history(name).restarts;
    restarts.failures = if is_crash_loop(restarts, exit) { restarts.failures.saturating_add(1) } else { 1 };
    restarts.last_at = Some(now);
}
