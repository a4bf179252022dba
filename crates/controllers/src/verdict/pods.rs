//! Decides whether a pod runs and is ready, and finds the first cause if not. Grace periods are in seconds.

use api::condition;
use api::kinds::pod::is_terminal;
use api_views::Pod;

use super::context::Context;
use super::types::Cause;
use super::{containers, references, volumes};
use crate::resource_ext::ResourceExt;

/// How long a new pod may have a definite fault. Objects that are applied together arrive in any order.
const FAULT_GRACE: i64 = 20;

/// How long a pod may wait for a node. A preemption takes a termination grace period.
const SCHEDULING_GRACE: i64 = 40;

/// How long a pod may be unready without any error. It covers image pulls and init containers.
const START_GRACE: i64 = 300;

/// How long a pod may outlive its termination grace period.
const TERMINATION_GRACE: i64 = 60;

pub(super) enum PodState {
    Serving,
    /// The pod serves some of its Services.
    PartlyServing(Cause),
    /// The pod does not serve, but a grace period is running.
    Changing,
    Failing(Cause),
}

/// Assesses a pod that is not being deleted, without regard to its Services.
pub(super) fn assess(context: &Context<'_>, pod: &Pod) -> PodState {
    if is_terminal(pod.as_value()) {
        let message = format!("pod {} was evicted or rejected by its node, and nothing replaces it", pod.name());
        return PodState::Failing(super::types::pod_cause(pod, message));
    }

    // These come before the pod's status, which nothing updates without a quorum.
    if let Some(cause) = lost_node(context, pod).or_else(|| volumes::fenced(context, pod)) {
        return PodState::Failing(cause);
    }
    if condition::holds(pod.as_value(), "Ready") || containers::is_completing(pod) {
        return PodState::Serving;
    }

    let cause = if pod.spec().node_name().is_empty() { unscheduled(context, pod) } else { unready(context, pod) };
    cause.map_or(PodState::Changing, PodState::Failing)
}

/// Returns why a terminating pod does not go away, or `None` while it has time.
pub(super) fn stuck_terminating(context: &Context<'_>, pod: &Pod) -> Option<Cause> {
    lost_node(context, pod).or_else(|| {
        let is_overdue = context.has_lasted(pod.metadata().deletion_timestamp(), TERMINATION_GRACE);
        is_overdue.then(|| super::types::pod_cause(pod, format!("pod {} does not finish terminating", pod.name())))
    })
}

fn lost_node(context: &Context<'_>, pod: &Pod) -> Option<Cause> {
    let node = pod.spec().node_name();
    context
        .is_lost(node)
        .then(|| Cause::of_node(node, format!("pod {} is on {node}, which is unreachable", pod.name())))
}

/// Returns why a pod has no node, or `None` while it may still wait for one.
fn unscheduled(context: &Context<'_>, pod: &Pod) -> Option<Cause> {
    // A queueing system holds the pod back on purpose.
    if !pod.spec().scheduling_gates().is_empty() {
        return None;
    }

    if let Some(cause) = volumes::on_lost_node(context, pod) {
        return Some(cause);
    }
    if let Some(node) = pod.spec().node_selector().get("kubernetes.io/hostname").and_then(|node| node.as_str())
        && context.is_lost(node)
    {
        return Some(Cause::of_node(node, format!("pod {} can only run on {node}, which is unreachable", pod.name())));
    }

    if !context.is_older_than(pod, SCHEDULING_GRACE) {
        return None;
    }

    // The first sentence of the scheduler's message has only counts and the names of resources and taints.
    let scheduled = pod.condition("PodScheduled").filter(|scheduled| scheduled.reason() == "Unschedulable");
    let why = scheduled.map_or("no scheduler has placed it", |scheduled| scheduled.message());
    let why = why.split(". ").next().unwrap_or(why).trim_end_matches('.');

    volumes::unbound(context, pod, why)
        .or_else(|| Some(super::types::pod_cause(pod, format!("pod {} is unschedulable: {why:.200}", pod.name()))))
}

/// Returns why a bound pod is not ready, or `None` while it still has time to start.
fn unready(context: &Context<'_>, pod: &Pod) -> Option<Cause> {
    if !context.is_older_than(pod, FAULT_GRACE) {
        return None;
    }

    let created = pod.metadata().creation_timestamp();
    let since = pod.condition("Ready").and_then(|ready| ready.last_transition_time_opt()).unwrap_or(created);

    if let Some(cause) = references::missing(context, pod).or_else(|| containers::fault(pod)) {
        return Some(cause);
    }
    if !context.has_lasted(since, FAULT_GRACE) {
        return None;
    }

    unready_node(context, pod)
        .or_else(|| volumes::unbound(context, pod, ""))
        .or_else(|| containers::failing_readiness(context, pod))
        .or_else(|| {
            let is_overdue =
                context.has_lasted(since, START_GRACE.saturating_add(containers::declared_start_time(pod)));
            is_overdue.then(|| containers::stuck(pod))
        })
}

fn unready_node(context: &Context<'_>, pod: &Pod) -> Option<Cause> {
    let name = pod.spec().node_name();
    let cause = |state: &str| Cause::of_node(name, format!("pod {} is on {name}, which {state}", pod.name()));

    match context.view.nodes().get("", name) {
        Some(node) if condition::holds(node.as_value(), "Ready") => None,
        Some(_) => Some(cause("is not ready")),
        None => Some(cause("does not exist").with_fix("set nodeName to a name from `kubectl get nodes`, or remove it")),
    }
}
