//! Decides which containers start next. They start one at a time, in the order of the spec (ADR 121).
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/init-containers/> and
//! <https://kubernetes.io/docs/concepts/workloads/pods/sidecar-containers/>.

use super::launch::{launch, prefetch_image};
use super::run::PlanRun;
use super::view::{AttemptState, View};
use crate::observed::Sandbox;
use crate::pod_spec::Kind;

/// Starts the containers that are due in a ready sandbox.
pub(super) fn advance(run: &mut PlanRun<'_>, sandbox: &Sandbox) {
    let views = run.views();

    // An ephemeral container waits for no other, because it may be there to debug a stuck one.
    for view in &views {
        if view.kind == Kind::Ephemeral && is_due(run, view, sandbox) {
            launch(run, view, sandbox);
        }
    }

    // While an init container is current, only it and the sidecars before it may run.
    let active: Vec<&View<'_>> = match current_init(run, &views, sandbox) {
        Some(current) => views[..current].iter().filter(|view| view.is_sidecar()).chain([&views[current]]).collect(),
        None => {
            run.history.initialized = Some(sandbox.attempt);
            views.iter().filter(|view| view.is_sidecar() || view.kind == Kind::Main).collect()
        }
    };
    start_in_order(run, &active, sandbox);
}

/// Counts a postStart hook that was cut off by a kubelet restart as finished. Upstream does not repeat it either.
pub(super) fn forget_lost_hooks(run: &mut PlanRun<'_>) {
    for view in run.views() {
        if view.is_running()
            && view.spec.lifecycle().post_start_opt().is_some()
            && !view.awaits_hook(&run.input, &run.history)
        {
            run.container_history(view.name()).started_hook = view.attempt();
        }
    }
}

/// Returns the index of the init container that the pod waits for, or `None` if the pod is initialized.
fn current_init(run: &PlanRun<'_>, views: &[View<'_>], sandbox: &Sandbox) -> Option<usize> {
    if run.is_initialized(views) {
        return None;
    }

    // Only the last one that exists matters. Earlier ones may have been pruned, or be sidecars that crashed since.
    let inits = &views[..run.input.pod.spec().init_containers().len()];
    let current = match inits.iter().rposition(|view| view.is_in(sandbox)) {
        Some(last) if is_init_done(run, &inits[last]) => last + 1,
        Some(last) => last,
        None => 0,
    };
    (current < inits.len()).then_some(current)
}

fn is_init_done(run: &PlanRun<'_>, view: &View<'_>) -> bool {
    if view.is_sidecar() {
        view.is_running() && view.started(&run.input, &run.history)
    } else {
        view.exit_code() == Some(0)
    }
}

/// Launches the due containers in the order of the spec. Once one holds up the rest (`is_held`), the later ones only
/// have their images pulled, each image once.
fn start_in_order(run: &mut PlanRun<'_>, views: &[&View<'_>], sandbox: &Sandbox) {
    let mut is_held = false;
    for (index, view) in views.iter().enumerate() {
        if !is_due(run, view, sandbox) {
            is_held |= holds_for_hook(run, view);
        } else if !is_held {
            launch(run, view, sandbox);
            is_held = !has_had_turn(run, view, sandbox);
        } else if views[..index].iter().all(|earlier| earlier.spec.image() != view.spec.image()) {
            prefetch_image(run, view);
        }
    }
}

/// Returns whether a container that is due has already tried to start, so that later ones no longer wait for it.
fn has_had_turn(run: &mut PlanRun<'_>, view: &View<'_>, sandbox: &Sandbox) -> bool {
    // If a failed start takes longer than the backoff, the container is retried without ever waiting.
    let failed_to_start = matches!(view.state, AttemptState::Exited(exit) if exit.message.is_some());
    if failed_to_start && view.is_in(sandbox) {
        return true;
    }

    !run.is_busy(&view.key()) && run.container_history(view.name()).waiting.is_some()
}

/// Returns whether later containers must wait for this one's postStart hook, or for its stop after the hook failed.
fn holds_for_hook(run: &PlanRun<'_>, view: &View<'_>) -> bool {
    let has_stopped = view.stopping && !view.is_running();
    view.awaits_hook(&run.input, &run.history) && !has_stopped
}

/// Returns whether a container needs to be started.
fn is_due(run: &PlanRun<'_>, view: &View<'_>, sandbox: &Sandbox) -> bool {
    let Some(code) = view.exit_code() else {
        return matches!(view.state, AttemptState::Absent | AttemptState::Created);
    };

    // Init containers run again in each sandbox. A main container that has completed stays completed.
    view.restarts(run.input.pod, code) || (view.kind == Kind::Init && !view.is_in(sandbox))
}
