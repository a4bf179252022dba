//! Computes a Pod's `status.phase`.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#pod-phase>.

use crate::model::{Kind, RestartPolicy};
use crate::pod::run::PlanRun;
use crate::pod::view::{AttemptState, View};

/// `status.phase`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Not all containers have started.
    Pending,
    /// All containers have started, and at least one is running or will restart.
    Running,
    /// All containers have succeeded and will not restart.
    Succeeded,
    /// All containers have terminated and will not restart, and at least one failed.
    Failed,
}

impl Phase {
    /// Returns the API's name for the phase.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "Pending",
            Self::Running => "Running",
            Self::Succeeded => "Succeeded",
            Self::Failed => "Failed",
        }
    }

    /// Returns whether the phase is final.
    #[must_use]
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        [Self::Pending, Self::Running, Self::Succeeded, Self::Failed].into_iter().find(|phase| phase.as_str() == text)
    }
}

/// Derives the phase from the containers. `terminating` means that none will restart.
pub(super) fn of(run: &PlanRun<'_>, views: &[View<'_>], terminating: bool) -> Phase {
    if let Some(phase) = of_init(run, views) {
        return phase;
    }
    let mains = || views.iter().filter(|view| view.kind == Kind::Main);
    if mains().any(|view| matches!(view.state, AttemptState::Absent | AttemptState::Created) && view.previous.is_none())
    {
        return Phase::Pending;
    }
    let is_active = |view: &View<'_>| match view.exit_code() {
        None => true,
        Some(code) => !terminating && view.restarts(run.input.pod, code),
    };
    if mains().any(is_active) {
        Phase::Running
    } else if mains().all(|view| view.exit_code() == Some(0)) {
        Phase::Succeeded
    } else {
        Phase::Failed
    }
}

fn of_init(run: &PlanRun<'_>, views: &[View<'_>]) -> Option<Phase> {
    let pod = run.input.pod;
    let sandbox = run.sandbox().map(|sandbox| sandbox.attempt);
    let initialized = run.history.initialized.is_some() && run.history.initialized == sandbox;
    let main_ran = views.iter().any(|view| view.kind == Kind::Main && !matches!(view.state, AttemptState::Absent));
    let (mut pending, mut failed) = (false, false);
    for view in views.iter().filter(|view| view.kind == Kind::Init) {
        match (view.is_sidecar(), view.exit_code()) {
            (true, _) => {
                let up = view.started(&run.input, &run.history) || view.exit_code().is_some();
                pending |= !up && !initialized && !main_ran;
            }
            (false, Some(0)) => {}
            (false, Some(_)) => failed = true,
            (false, None) => pending = true,
        }
    }
    let never = |view: &View<'_>| view.spec.restart_policy.unwrap_or(pod.spec.restart_policy) == RestartPolicy::Never;
    let failed_permanently =
        |view: &View<'_>| view.exit_code().is_some_and(|code| code != 0 && !view.restarts(pod, code)) && never(view);
    if views.iter().any(|view| view.kind == Kind::Init && !view.is_sidecar() && failed_permanently(view)) {
        return Some(Phase::Failed);
    }
    (pending || failed).then_some(Phase::Pending)
}
