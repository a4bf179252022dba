//! Handles a pod whose sandbox has stopped or was removed, as in a reboot.

use super::run::PlanRun;
use super::stop::{self, StopRequest};
use super::view::{AttemptState, View};
use crate::pod_spec::{Kind, RestartPolicy, can_restart_all, defaults};

/// Returns whether the pod must end, because a new sandbox would repeat containers that may run only once.
pub(super) fn is_fatal(run: &PlanRun<'_>) -> bool {
    let pod = run.input.pod;
    if defaults::restart_policy(pod) != RestartPolicy::Never || run.usable_sandbox().is_some() || can_restart_all(pod) {
        return false;
    }

    let views = run.views();
    let has_run = |view: &View<'_>| !matches!(view.state, AttemptState::Absent | AttemptState::Created);
    let may_restart =
        |view: &View<'_>| view.policy(pod) != RestartPolicy::Never || !view.spec.restart_policy_rules().is_empty();
    views.iter().any(has_run) && !views.iter().filter(|view| view.kind == Kind::Main).any(may_restart)
}

/// Gracefully stops the containers that have outlived their sandbox. Returns whether there are none.
pub(super) fn stop_survivors(run: &mut PlanRun<'_>) -> bool {
    if run.usable_sandbox().is_some() {
        return true;
    }

    let survivors: Vec<View<'_>> = run.views().into_iter().filter(View::is_running).collect();
    for view in &survivors {
        let restart = view.policy(run.input.pod) != RestartPolicy::Never;
        stop::request(run, view, StopRequest { restart, ..StopRequest::default() });
    }
    survivors.is_empty()
}
