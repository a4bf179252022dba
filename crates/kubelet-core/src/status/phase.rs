//! Computes a Pod's `status.phase`.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#pod-phase>.

use crate::pod::run::PlanRun;
use crate::pod::view::{AttemptState, View};
use crate::pod_spec::Kind;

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
    if mains().any(|view| awaits_first_start(run, view)) {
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

/// Returns whether a container has not started yet and has no earlier exit.
fn awaits_first_start(run: &PlanRun<'_>, view: &View<'_>) -> bool {
    let is_waiting = matches!(view.state, AttemptState::Absent | AttemptState::Created)
        || view.awaits_hook(&run.input, &run.history);
    let has_last_state = view.reported.is_some_and(|status| status.last_state().terminated_opt().is_some());
    is_waiting && view.previous.is_none() && !has_last_state
}

/// Returns the phase if the init containers determine it.
fn of_init(run: &PlanRun<'_>, views: &[View<'_>]) -> Option<Phase> {
    if run.is_initialized(views) {
        return None;
    }

    let mut is_pending = false;
    for view in views.iter().filter(|view| view.kind == Kind::Init) {
        match view.exit_code() {
            Some(code) if code != 0 && !view.restarts(run.input.pod, code) => return Some(Phase::Failed),
            Some(_) => {}
            None => is_pending |= !view.is_sidecar() || !view.started(&run.input, &run.history),
        }
    }
    is_pending.then_some(Phase::Pending)
}
