//! Stops a pod's containers for a node shutdown without ending the pod. See [`crate::shutdown`].

use super::run::PlanRun;
use super::stop::{self, StopRequest};
use super::view::View;
use crate::shutdown;

/// Returns whether the pod is suspended.
pub(super) fn is_suspended(run: &PlanRun<'_>) -> bool {
    run.input.evicted.is_some_and(shutdown::is_suspension)
}

/// Stops the running containers. The sandbox and the volumes stay.
pub(super) fn advance(run: &mut PlanRun<'_>) {
    let grace_seconds = run.input.evicted.map(|eviction| eviction.grace_seconds);
    for view in run.views().into_iter().filter(View::is_running) {
        stop::request(run, &view, StopRequest { grace_seconds, ..StopRequest::default() });
    }
    stop::advance(run);
}
