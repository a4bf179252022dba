//! Stops running containers: the preStop hook, then the stop signal in sidecar order, then SIGKILL at the deadline.

use std::time::Duration;

use api_views::Pod;
use jiff::Timestamp;

use super::launch::pod_ips;
use super::results::container_backoff_key;
use super::run::PlanRun;
use super::view::View;
use crate::pod_history::ContainerStop;
use crate::pod_spec::{Kind, defaults};
use crate::probe;
use crate::step::{Hook, Step};
use crate::text::{between, later, seconds};

/// Minimum time between the stop signal and SIGKILL.
pub(super) const GRACE_MIN: Duration = Duration::from_secs(2);

/// How to stop a container while its pod keeps running.
#[derive(Debug, Default)]
pub(super) struct StopRequest {
    /// The message of the `Killing` Event, if there is a specific cause.
    pub(super) cause: Option<String>,
    /// Overrides the pod's grace period.
    pub(super) grace_seconds: Option<i64>,
    /// Whether the container starts again whatever its exit code.
    pub(super) restart: bool,
}

/// Returns the given grace period, or else the pod's.
pub(super) fn grace_seconds(pod: &Pod, given: Option<i64>) -> i64 {
    given.unwrap_or_else(|| defaults::grace_period_seconds(pod))
}

/// Requests a stop of a container's latest attempt. Another request can only bring the deadline forward.
pub(super) fn request(run: &mut PlanRun<'_>, view: &View<'_>, request: StopRequest) {
    let Some(attempt) = view.attempt() else { return };
    let deadline = later(run.input.now, seconds(grace_seconds(run.input.pod, request.grace_seconds)));

    let stop = &mut run.container_history(view.name()).stop;
    match stop {
        Some(earlier) if earlier.attempt == attempt => earlier.deadline = earlier.deadline.min(deadline),
        _ => {
            let message = request.cause.unwrap_or_default();
            *stop = Some(ContainerStop { attempt, deadline, message: message.clone(), restart: request.restart });
            announce(run, view, &message);
        }
    }
}

/// Plans the next step for each container that must stop, on request or because the pod is terminating.
pub(super) fn advance(run: &mut PlanRun<'_>) {
    // A container whose start is in flight may already run, although the runtime has yet to report it.
    let is_terminating = run.history.ending.is_some();
    let may_run = |view: &View<'_>| view.is_running() || (is_terminating && run.in_flight(&view.key()));

    let mut stopping = run.views();
    stopping.retain(|view| may_run(view) && deadline(run, view).is_some());

    for (index, view) in stopping.iter().enumerate().filter(|(_, view)| view.is_running()) {
        let Some(deadline) = deadline(run, view) else { continue };
        announce(run, view, "");
        if run.must_wait(&container_backoff_key(view.name())) {
            continue;
        }

        // A sidecar outlives the main containers and the later sidecars, but not the grace period.
        let is_needed = view.is_sidecar()
            && stopping[index + 1..].iter().any(|later| later.kind == Kind::Main || later.is_sidecar());
        if let Some(hook) = pre_stop(run, view, deadline) {
            run.urgent(view.key(), vec![hook], deadline);
        } else if is_needed && deadline > run.input.now {
            run.wake(deadline);
        } else {
            let step = Step::StopContainer { target: view.target(), deadline, grace_min: GRACE_MIN };
            run.urgent(view.key(), vec![step], deadline);
        }
    }
}

/// Returns when a container is killed, or `None` if it may keep running.
fn deadline(run: &PlanRun<'_>, view: &View<'_>) -> Option<Timestamp> {
    let stop = run.history.containers.get(view.name()).and_then(|history| history.stop.as_ref());
    let of_container = stop.filter(|stop| Some(stop.attempt) == view.attempt()).map(|stop| stop.deadline);
    let of_pod = run.history.ending.as_ref().map(|ending| ending.deadline);
    of_container.into_iter().chain(of_pod).min()
}

/// Records the `Killing` Event, once for each attempt.
fn announce(run: &mut PlanRun<'_>, view: &View<'_>, cause: &str) {
    let history = run.container_history(view.name());
    if history.killing_reported == view.attempt() {
        return;
    }
    history.killing_reported = view.attempt();

    let message = if cause.is_empty() { format!("Stopping container {}", view.name()) } else { cause.to_owned() };
    run.event(view.normal("Killing", message));
}

/// Returns the preStop hook, if it has yet to finish and there is time for it.
fn pre_stop(run: &mut PlanRun<'_>, view: &View<'_>, deadline: Timestamp) -> Option<Step> {
    let handler = view.spec.lifecycle().pre_stop_opt()?;
    let time_left = between(run.input.now, deadline);
    if time_left.is_zero() || run.container_history(view.name()).hook_done == view.attempt() {
        return None;
    }

    let action = probe::hook(handler, view.spec, pod_ips(run).first().copied());
    Some(Step::RunHook { target: view.target(), hook: Hook::PreStop, action, timeout: Some(time_left) })
}
