//! Implements the `RestartAllContainers` restart rule.
//!
//! All containers are stopped immediately, without hooks, and then start in order, including init containers. The pod
//! keeps its sandbox, IP addresses, volumes and ephemeral containers.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#restart-all-containers>.

use std::time::Duration;

use super::{
    ended, restart,
    run::Run,
    view::{Now, View},
};
use crate::{model::Kind, observed::Exit, status, step::LaneKey, text::later};

/// Minimum time between starts of the triggering container, so that one that exits immediately cannot keep the node
/// busy. As upstream, there is no longer backoff, because some pods use this rule to work through a queue.
const PAUSE: Duration = Duration::from_secs(1);

/// Marks the pod as restarting if a container's exit matches the rule.
pub(super) fn notice(run: &mut Run<'_>) {
    let history = &run.history;
    if !history.restarting && history.ending.is_none() && history.verdict.is_none() && !status::is_told_over(run) {
        run.history.restarting = run.views().iter().any(|view| wants(view).is_some());
    }
}

/// Returns the container's exit if it triggers a restart of all containers.
fn wants<'a>(view: &View<'a>) -> Option<&'a Exit> {
    match view.now {
        Now::Exited(exit) if view.kind != Kind::Ephemeral && view.restarts_all(exit) => Some(exit),
        _ => None,
    }
}

/// Stops the running containers during a restart. Returns whether containers may start, which is only after all have
/// exited.
pub(super) fn advance(run: &mut Run<'_>) -> bool {
    if !run.history.restarting {
        return true;
    }
    let views: Vec<View<'_>> = run.views().into_iter().filter(|view| view.kind != Kind::Ephemeral).collect();
    let busy = views.iter().filter(|view| is_busy(run, view)).count();
    if busy > 0 || must_pause(run, &views) {
        return false;
    }
    for view in &views {
        let history = run.of(view.name());
        history.since = history.attempts;
    }
    (run.history.restarting, run.history.initialized) = (false, None);
    true
}

/// Returns whether a container has yet to stop, and plans its next step toward stopping.
fn is_busy(run: &mut Run<'_>, view: &View<'_>) -> bool {
    let (key, now) = (LaneKey::Container(view.name().to_owned()), run.input.now);
    match (view.now, view.newest) {
        (Now::Running(_), Some(newest)) => {
            restart::stop(run, view.place(), newest.attempt, Some(0), "killing");
            if let Some(stop) = &mut run.of(view.name()).stop {
                // An earlier stop may have granted a grace period.
                stop.deadline = stop.deadline.min(now);
            }
        }
        (Now::Created, Some(newest)) => run.urgent(key, vec![ended::remove(newest, None)], now),
        (Now::Reading(_), _) => {}
        // Cancel the steps in flight, which would create the container.
        _ if run.in_flight(&key) => run.urgent(key, Vec::new(), now),
        _ => return false,
    }
    true
}

fn must_pause(run: &mut Run<'_>, views: &[View<'_>]) -> bool {
    let now = run.input.now;
    let since = views.iter().filter_map(wants).map(|exit| exit.started_at).max();
    // A start time in the future means that the clock was set back.
    let until = since.filter(|since| *since <= now).map(|since| later(since, PAUSE)).filter(|until| *until > now);
    if let Some(until) = until {
        run.wake(until);
    }
    until.is_some()
}
