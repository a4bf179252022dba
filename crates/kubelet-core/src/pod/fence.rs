//! Holds back a pod whose volume is fenced. The node would kill any process that it started.

use std::time::Duration;

use super::run::PlanRun;
use crate::event::PodEvent;
use crate::pod_history::Backoff;
use crate::text::later;

/// How often a fenced pod is planned, because the end of a fence triggers no sync.
const RECHECK: Duration = Duration::from_secs(1);

const REASON: &str = "VolumeFenced";

/// Reports why the pod's containers do not start.
pub(super) fn wait(run: &mut PlanRun<'_>, message: &str) {
    let mut needs_event = false;
    for view in run.views() {
        // The container did not crash, so it starts as soon as the fence ends.
        run.container_history(view.name()).restarts = Backoff::default();
        needs_event |= run.set_waiting(&view, REASON, message.to_owned());
    }

    if needs_event {
        run.event(PodEvent::warning(REASON, message.to_owned()));
    }
    run.wake(later(run.input.now, RECHECK));
}

/// Removes the reports of a fence that has ended.
pub(super) fn clear(run: &mut PlanRun<'_>) {
    for container in run.history.containers.values_mut() {
        container.waiting.take_if(|(reason, _)| reason == REASON);
    }
}
