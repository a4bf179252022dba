//! Applies an admitted resize to a running pod.
//!
//! A container's limits cannot exceed the pod cgroup's. The pod cgroup is therefore first widened to cover both the old
//! and the new limits. Then the containers are resized or restarted, and finally the pod cgroup gets the new limits.

use api_views::PodStatus;

use super::run::PlanRun;
use super::view::View;
use crate::event::PodEvent;
use crate::pod_history::CgroupLimits;
use crate::resize::applied::{self, ResizeAction};
use crate::resize::{Allocation, summary, with_allocation};
use crate::step::{SequenceKey, Step};
use crate::{resources, status};

/// The backoff key for failed resizes.
pub(crate) const BACKOFF_KEY: &str = "resize";

/// A container that does not have its allocated resources yet.
struct DueResize<'a> {
    view: View<'a>,
    action: ResizeAction,
}

impl DueResize<'_> {
    fn is_running(&self) -> bool {
        self.view.running_since().is_some()
    }
}

/// Returns whether the pod's actual resources may differ from the allocated ones.
pub(crate) fn is_in_progress(run: &PlanRun<'_>) -> bool {
    run.history.actuated.is_some() && run.history.ending.is_none()
}

/// Returns whether the pod cgroup is known to allow the allocated limits, so that containers can start.
pub(super) fn cgroup_fits(run: &PlanRun<'_>) -> bool {
    if run.history.actuated.is_none() {
        return true;
    }
    let Some(widened) = run.history.widened else { return false };

    let allocated = limits(&resources::pod_resources(run.input.pod));
    widened.max(allocated) == widened
}

/// Plans the next steps of a resize. Containers that must restart get their new resources with the restart.
pub(super) fn advance(run: &mut PlanRun<'_>) {
    report_pending(run);

    if !run.sandbox().is_some_and(|sandbox| sandbox.ready) {
        // The next sandbox gets the allocated resources, unless it is already being created.
        if !run.in_flight(&SequenceKey::Pod) {
            run.history.actuated = None;
            run.history.widened = None;
        }
        return;
    }

    let due = due_resizes(run);
    // A container may have been created with the previous resources while the last resize was completing.
    if due.iter().any(DueResize::is_running) && run.history.actuated.is_none() {
        run.history.actuated = Some(run.history.allocated.clone());
    }

    report_progress(run);
    if run.history.actuated.is_some() && !run.in_flight(&SequenceKey::Resize) && !run.must_wait(BACKOFF_KEY) {
        let steps = steps(run, &due);
        run.add_steps(SequenceKey::Resize, steps);
    }
}

/// Returns the running or replaced containers that do not have the spec's resources yet, and how to resize each.
fn due_resizes<'a>(run: &PlanRun<'a>) -> Vec<DueResize<'a>> {
    let mut due = Vec::new();
    for view in run.views().into_iter().filter(|view| view.running_since().is_some() || view.replaced) {
        if let Some(action) = view.resize_action(&run.input, &run.history) {
            due.push(DueResize { view, action });
        }
    }

    due
}

/// Returns the steps of a resize: widen the pod's cgroup to fit both the old and the new limits, resize the running
/// containers, then set the cgroup to the new limits. The last step waits while any container needs a restart.
fn steps(run: &PlanRun<'_>, due: &[DueResize<'_>]) -> Vec<Step> {
    let pod = run.input.pod;
    let node = run.input.node;
    let history = &run.history;
    let cgroup = resources::cgroup_parent(&node.cgroup_root, pod);
    let desired = resources::pod_resources(pod);

    let actuated = history.actuated.as_ref().unwrap_or(&history.allocated);
    let current = history.widened.unwrap_or_else(|| limits(&resources::pod_resources(&with_allocation(pod, actuated))));
    let CgroupLimits { cpu_quota, memory_bytes_max } = current.max(limits(&desired));
    let wide = container_types::Resources { cpu_quota, memory_bytes_max, ..desired.clone() };
    let widen = Step::ResizePod { cgroup: cgroup.clone(), resources: wide, completes: None };

    // The widened limits are checkpointed before any container uses them.
    if !cgroup_fits(run) {
        return vec![widen];
    }

    let in_place = due.iter().filter(|resize| resize.action == ResizeAction::InPlace && resize.is_running());
    let to_step = |DueResize { view, .. }: &DueResize<'_>| Step::ResizeContainer {
        target: view.target(),
        resources: resources::container_resources(pod, view.spec, node.memory_bytes, node.pids_max),
        label: applied::label(pod, view.spec),
    };
    let mut steps: Vec<Step> = in_place.map(to_step).collect();
    if !steps.is_empty() {
        // The result of a step that narrowed the cgroup may have been lost in a restart.
        steps.insert(0, widen);
    }

    if due.iter().all(|resize| resize.action == ResizeAction::InPlace) {
        steps.push(Step::ResizePod { cgroup, resources: desired, completes: Some(history.allocated.clone()) });
    }

    steps
}

/// Records a successful [`Step::ResizePod`]. `completes` is the allocation that the step finished applying, or `None`
/// if it only widened the cgroup.
pub(super) fn record(run: &mut PlanRun<'_>, resources: &container_types::Resources, completes: Option<&Allocation>) {
    let history = &mut run.history;
    match completes {
        None => history.widened = history.actuated.is_some().then(|| limits(resources)),
        Some(applied) => {
            history.widened = None;
            // If the allocation changed again meanwhile, the resize continues from the one just applied.
            history.actuated = (*applied != history.allocated).then(|| applied.clone());
        }
    }
}

fn limits(resources: &container_types::Resources) -> CgroupLimits {
    CgroupLimits { cpu_quota: resources.cpu_quota, memory_bytes_max: resources.memory_bytes_max }
}

/// Records the Events for the start and the completion of a resize. Both reset the backoff.
fn report_progress(run: &mut PlanRun<'_>) {
    let pod = run.input.pod;
    let resizing = run.history.actuated.is_some().then_some(pod.metadata().generation());
    if run.history.resizing == resizing {
        return;
    }

    run.history.resizing = resizing;
    run.succeeded(BACKOFF_KEY);

    if resizing.is_some() {
        run.event(PodEvent::normal("ResizeStarted", format!("Pod resize started: {}", summary(pod))));
    } else {
        run.event(PodEvent::normal("ResizeCompleted", format!("Pod resize completed: {}", summary(pod))));
    }
}

/// Records an Event when a resize becomes pending.
fn report_pending(run: &mut PlanRun<'_>) {
    let Some(pending) = run.input.pending else { return };
    if let Some(last_status) = &run.history.last_status
        && let Some(reported) = status::reported::condition(PodStatus::of(last_status), "PodResizePending")
        && reported.reason() == pending.reason
        && reported.observed_generation_opt() == Some(run.input.pod.metadata().generation())
    {
        return;
    }

    let mut summary = pending.summary.clone();
    summary["error"] = pending.message.as_str().into();
    let reason = if pending.is_deferred() { "ResizeDeferred" } else { "ResizeInfeasible" };
    run.event(PodEvent::warning(reason, format!("Pod resize {}: {summary}", pending.reason)));
}
