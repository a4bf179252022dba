//! Implements the `RestartAllContainers` restart rule.
//!
//! All containers are stopped immediately, without hooks, and then start in order, including init containers. The pod
//! keeps its sandbox, IP addresses, volumes and ephemeral containers.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#restart-all-containers>.

use std::time::Duration;

use super::exited;
use super::run::PlanRun;
use super::stop::{self, StopRequest};
use super::view::{AttemptState, View};
use crate::observed::Exit;
use crate::pod_spec::Kind;
use crate::status;
use crate::text::later;

/// Minimum time between starts of the triggering container, so that one that exits immediately cannot keep the node
/// busy. As upstream, there is no longer backoff, because some pods use this rule to work through a queue.
const MIN_RESTART_INTERVAL: Duration = Duration::from_secs(1);

/// Marks the pod as restarting if a container's exit matches the rule.
pub(super) fn detect(run: &mut PlanRun<'_>) {
    let history = &run.history;
    if !history.restarting
        && history.ending.is_none()
        && history.failure.is_none()
        && !status::is_reported_terminal(run)
    {
        run.history.restarting = run.views().iter().any(|view| triggering_exit(view).is_some());
    }
}

/// Returns the container's exit if it triggers a restart of all containers.
fn triggering_exit<'a>(view: &View<'a>) -> Option<&'a Exit> {
    match view.state {
        AttemptState::Exited(exit) if view.kind != Kind::Ephemeral && view.restarts_all(exit) => Some(exit),
        _ => None,
    }
}

/// Stops the running containers during a restart. Returns whether containers may start, which is only after all have
/// exited.
pub(super) fn advance(run: &mut PlanRun<'_>) -> bool {
    if !run.history.restarting {
        return true;
    }

    let views: Vec<View<'_>> = run.views().into_iter().filter(|view| view.kind != Kind::Ephemeral).collect();
    let mut is_stopping = false;
    for view in &views {
        is_stopping |= plan_stop(run, view);
    }
    if is_stopping || must_pause(run, &views) {
        return false;
    }

    for view in &views {
        let history = run.container_history(view.name());
        history.since = history.attempts;
    }

    run.history.restarting = false;
    run.history.initialized = None;
    true
}

/// Plans a container's next step toward stopping. Returns whether it has yet to stop.
fn plan_stop(run: &mut PlanRun<'_>, view: &View<'_>) -> bool {
    let key = view.key();
    let now = run.input.now;

    match (view.state, view.newest) {
        (AttemptState::Running(_), _) => {
            let cause = Some("killing".to_owned());
            stop::request(run, view, StopRequest { cause, grace_seconds: Some(0), restart: true });
        }
        (AttemptState::Created, Some(newest)) => run.urgent(key, vec![exited::remove(newest, None)], now),
        (AttemptState::Reading(_), _) => {}
        // Cancel the steps in flight, which would create the container.
        _ if run.in_flight(&key) => run.urgent(key, Vec::new(), now),
        _ => return false,
    }

    true
}

/// Returns whether [`MIN_RESTART_INTERVAL`] has yet to pass. If so, schedules a wake-up.
fn must_pause(run: &mut PlanRun<'_>, views: &[View<'_>]) -> bool {
    let now = run.input.now;
    let start_times = views.iter().filter_map(triggering_exit).map(|exit| exit.started_at);
    let Some(started_at) = start_times.max() else { return false };

    // A start time in the future means that the clock was set back.
    let until = later(started_at, MIN_RESTART_INTERVAL);
    if started_at > now || until <= now {
        return false;
    }

    run.wake(until);
    true
}
