//! Stops a pod's containers for a node shutdown without ending the pod. See [`crate::shutdown`].

use super::restart;
use super::run::PlanRun;
use super::view::AttemptState;
use crate::shutdown;

/// Returns whether the pod is suspended.
pub(super) fn is_suspended(run: &PlanRun<'_>) -> bool {
    run.input.evicted.is_some_and(|eviction| shutdown::is_suspension(run.input.pod, eviction))
}

/// Stops the running containers, sidecars last. The sandbox and the volumes stay.
pub(super) fn advance(run: &mut PlanRun<'_>) {
    let grace = run.input.evicted.map(|eviction| eviction.grace_seconds);
    let mut running = run.views();
    running.retain(|view| matches!(view.state, AttemptState::Running(_)));
    if running.iter().any(|view| !view.is_sidecar()) {
        running.retain(|view| !view.is_sidecar());
    }
    for view in running {
        let Some(attempt) = view.attempt() else { continue };
        restart::stop(run, view.event_ref(), attempt, grace, &format!("Stopping container {}", view.name()));
    }
    restart::execute_stops(run);
}
