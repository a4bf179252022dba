//! The pod sync logic: [`plan`] computes one pod's next steps and its status.
//!
//! Planning is level-triggered. The same input gives the same plan, and it is safe to plan again while steps are in
//! flight.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/>.

use std::collections::BTreeSet;

use api_json::Value;
use api_views::Pod;
use jiff::Timestamp;

use crate::event::PodEvent;
use crate::eviction::Eviction;
use crate::observed::{NodeInfo, Observed, References};
use crate::pod_history::{PodFailure, PodHistory};
use crate::resize::PendingResize;
use crate::step::{SequenceKey, StepResult, StepSequence};
use crate::{node, status};

mod exited;
mod fence;
pub(crate) mod launch;
mod order;
mod orphan;
mod probes;
pub(crate) mod resize;
mod restart;
mod restart_all;
mod results;
pub(crate) mod run;
mod sandbox_loss;
mod start;
mod stop;
mod suspend;
mod termination;
pub(crate) mod view;
mod volumes;

#[cfg(test)]
mod tests;

use run::PlanRun;

/// The input of [`plan`].
#[derive(Clone, Copy, Debug)]
pub struct Input<'a> {
    /// The latest known version of the pod.
    pub pod: &'a Pod,
    /// The observed state on the node.
    pub observed: &'a Observed,
    /// The history from the previous plan, or the default for a new pod.
    pub history: &'a PodHistory,
    /// The results of steps since the previous plan, oldest first.
    pub results: &'a [StepResult],
    /// The keys of the step sequences in flight.
    pub in_flight: &'a BTreeSet<SequenceKey>,
    /// The objects that the pod references.
    pub references: &'a References,
    /// The node.
    pub node: &'a NodeInfo,
    /// The rejection from [`crate::node::admit`], which runs when the pod is first seen.
    pub rejection: Option<&'a PodFailure>,
    /// Set if a resize is pending. `pod` then carries the allocated resources. See [`crate::resize`].
    pub pending: Option<&'a PendingResize>,
    /// Set if the pod must be evicted. See [`crate::eviction::plan`].
    pub evicted: Option<&'a Eviction>,
    /// The current time.
    pub now: Timestamp,
}

/// The next actions for a pod.
///
/// Apply them in this order: store [`Self::history`] (on disk if [`Self::persist`]), record the Events, write the
/// status, and start the step sequences.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// Step sequences to start, unless one with the same key is in flight. See [`StepSequence::deadline`].
    pub sequences: Vec<StepSequence>,
    /// Events to record.
    pub events: Vec<PodEvent>,
    /// The complete `.status`, if it differs from the pod's.
    pub status: Option<Value>,
    /// The updated history, which replaces the input's.
    pub history: PodHistory,
    /// Whether the history has a change that must survive a restart.
    pub persist: bool,
    /// When to plan again if nothing else triggers it.
    pub wake_at: Option<Timestamp>,
    /// Whether the pod is deleted and fully cleaned up, so that its history and directory can be removed.
    pub finished: bool,
}

/// Computes the next actions for a pod.
#[must_use]
pub fn plan(input: &Input<'_>) -> Plan {
    let mut run = PlanRun::new(input);
    update_history(&mut run);
    results::apply(&mut run);
    order::forget_lost_hooks(&mut run);
    restart_all::detect(&mut run);
    termination::decide(&mut run);
    exited::read_messages(&mut run);

    match run.history.ending.clone() {
        Some(ending) => termination::advance(&mut run, &ending),
        None if suspend::is_suspended(&run) => suspend::advance(&mut run),
        None => {
            if restart_all::advance(&mut run) && sandbox_loss::stop_survivors(&mut run) {
                start::advance(&mut run);
            }
            restart::stop_outdated(&mut run);
            stop::advance(&mut run);
            resize::advance(&mut run);
        }
    }

    probes::schedule(&mut run);
    if input.pod.metadata().deletion_timestamp_opt().is_none() {
        exited::prune(&mut run);
    }

    let status = status::render(&mut run);
    if status.is_some() {
        termination::delay_deletion(&mut run);
    }

    run.into_plan(status)
}

/// Updates the history from the input before anything is planned.
fn update_history(run: &mut PlanRun<'_>) {
    let input = run.input;
    if run.history.first_seen.is_none() {
        let reported = api::meta::parse_time(input.pod.status().start_time());
        run.history.first_seen = Some(reported.unwrap_or(input.now));
        recover_attempts(run);
    }

    if let Some(rejection) = input.rejection
        && run.history.failure.is_none()
        && input.observed.sandboxes.is_empty()
    {
        let text = rejection.message.strip_prefix(node::REJECTED).unwrap_or(&rejection.message);
        run.event(PodEvent::warning(node::reason(&rejection.reason), text.to_owned()));
        run.history.failure = Some(rejection.clone());
    }

    crate::resize::record_allocation(input.pod, &mut run.history);

    for sandbox in &input.observed.sandboxes {
        run.history.sandboxes = run.history.sandboxes.max(sandbox.attempt.saturating_add(1));
    }

    for container in &input.observed.containers {
        let history = run.container_history(&container.name);
        let is_new_attempt = container.attempt >= history.attempts;
        if is_new_attempt {
            history.attempts = container.attempt.saturating_add(1);
            restart::count(run, container);
        }
    }
}

/// Takes the number of attempts from the stored status. Otherwise a node that has lost both its history and its
/// containers would reset the restart counts, and run completed containers again.
fn recover_attempts(run: &mut PlanRun<'_>) {
    for view in run.views() {
        let Some(reported) = view.reported.filter(|status| !status.container_id().is_empty()) else { continue };
        if view.newest.is_none() {
            let restarts = u32::try_from(reported.restart_count()).unwrap_or_default();
            run.container_history(view.name()).attempts = restarts.saturating_add(1);
        }
    }
}

/// Plans the graceful stop of a pod that no longer exists, from its last known version. `grace_seconds` overrides the
/// pod's grace period. Once no container is running, continue with [`plan_orphan`].
#[must_use]
pub fn plan_removed(input: &Input<'_>, grace_seconds: Option<i64>) -> Plan {
    let mut run = PlanRun::new(input);
    results::apply(&mut run);

    let ending = termination::begin(&mut run, grace_seconds);
    termination::stop_containers(&mut run, &ending);
    Plan { finished: false, ..run.into_plan(None) }
}

/// Plans the cleanup of a pod that no longer exists in the API. Its containers are stopped with the minimum grace
/// period and everything is removed. [`Plan::finished`] means that nothing is left.
#[must_use]
pub fn plan_orphan(
    observed: &Observed,
    history: &PodHistory,
    results: &[StepResult],
    in_flight: &BTreeSet<SequenceKey>,
    now: Timestamp,
) -> Plan {
    orphan::plan(observed, history, results, in_flight, now)
}
