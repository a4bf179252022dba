//! Computes a Pod's `status.conditions`.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#pod-conditions>.

use api::condition;
use api::gotext::quote;
use api_json::{Value, json};
use api_views::{ContainerStatus, PodCondition, PodStatus};

use super::{Phase, reported};
use crate::pod::resize;
use crate::pod::run::PlanRun;
use crate::pod_spec::{can_restart_all, is_sidecar};
use crate::{eviction, shutdown};

/// Conditions that are present only during a resize.
const RESIZE_PENDING: &str = "PodResizePending";
const RESIZE_IN_PROGRESS: &str = "PodResizeInProgress";

/// A condition without timestamps.
struct Condition {
    kind: &'static str,
    holds: bool,
    reason: &'static str,
    message: String,
}

fn condition(kind: &'static str, holds: bool, reason: &'static str, message: String) -> Condition {
    Condition { kind, holds, reason, message }
}

/// Returns the kubelet's conditions, followed by the unchanged conditions of other writers. The container statuses must
/// be in the order of the spec.
pub(super) fn render(
    run: &PlanRun<'_>,
    phase: Phase,
    inits: &[ContainerStatus],
    mains: &[ContainerStatus],
) -> Vec<Value> {
    let containers_ready = containers_ready(run, phase, inits, mains);
    let ready = pod_ready(run, &containers_ready);
    let mut computed =
        vec![sandboxed(run, phase), initialized(run, phase, inits, mains), ready, containers_ready, scheduled()];
    computed.extend(resize_pending(run));
    computed.extend(resize_in_progress(run));
    computed.extend(disrupted(run));
    computed.extend(restarting(run, phase));

    let is_managed = |kind: &str| {
        matches!(kind, RESIZE_PENDING | RESIZE_IN_PROGRESS) || computed.iter().any(|condition| condition.kind == kind)
    };
    let foreign = run.input.pod.status().conditions().iter().filter(|stored| !is_managed(stored.type_()));
    computed.iter().map(|condition| timed(run, condition)).chain(foreign.map(PodCondition::to_value)).collect()
}

/// Returns a condition of the stored or the last computed status, if it had this value.
fn earlier<'a>(run: &'a PlanRun<'_>, kind: &str, value: &str) -> Option<&'a PodCondition> {
    let computed = run.history.last_status.as_ref().map(PodStatus::of);
    let statuses = [run.input.pod.status()].into_iter().chain(computed);
    statuses.filter_map(|status| reported::condition(status, kind)).find(|condition| condition.status() == value)
}

/// Renders a condition. The transition time is preserved while the status is unchanged.
fn timed(run: &PlanRun<'_>, condition: &Condition) -> Value {
    let status = if condition.holds { "True" } else { "False" };
    let unchanged = earlier(run, condition.kind, status).map(PodCondition::as_ref);

    let generation = run.input.pod.metadata().generation();
    let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    json!({
        "type": condition.kind, "status": status,
        "reason": non_empty(condition.reason), "message": non_empty(&condition.message),
        "lastTransitionTime": condition::transition_time(unchanged, status, run.input.now),
        "observedGeneration": (generation > 0).then_some(generation),
    })
}

fn resize_pending(run: &PlanRun<'_>) -> Option<Condition> {
    let pending = run.input.pending?;
    Some(condition(RESIZE_PENDING, true, pending.reason, pending.message.clone()))
}

fn resize_in_progress(run: &PlanRun<'_>) -> Option<Condition> {
    if !resize::is_in_progress(run) {
        return None;
    }

    Some(match run.history.step_backoffs.get(resize::BACKOFF_KEY) {
        Some(failure) => condition(RESIZE_IN_PROGRESS, true, "Error", failure.message.clone()),
        None => condition(RESIZE_IN_PROGRESS, true, "", String::new()),
    })
}

/// Returns `DisruptionTarget` for a pod that node pressure or a shutdown terminated, so that failure policies can ignore
/// it. A pod that exceeded its own storage limit gets none, or its Job would retry forever.
fn disrupted(run: &PlanRun<'_>) -> Option<Condition> {
    let failure = run.history.failure.as_ref()?;
    let is_disruption = match failure.reason.as_str() {
        eviction::REASON => failure.message.starts_with(eviction::NODE_PRESSURE),
        shutdown::REASON => true,
        _ => false,
    };

    is_disruption.then(|| condition("DisruptionTarget", true, "TerminationByKubelet", failure.message.clone()))
}

/// Returns `AllContainersRestarting` for pods that have a `RestartAllContainers` rule.
fn restarting(run: &PlanRun<'_>, phase: Phase) -> Option<Condition> {
    const KIND: &str = "AllContainersRestarting";
    if !can_restart_all(run.input.pod) {
        return None;
    }

    let message = "container exited with restart policy rule".to_owned();
    Some(match phase {
        Phase::Succeeded => condition(KIND, false, "PodCompleted", String::new()),
        Phase::Failed => condition(KIND, false, "PodFailed", String::new()),
        _ if run.history.restarting => condition(KIND, true, "RestartAllContainersStarted", message),
        _ => condition(KIND, false, "", String::new()),
    })
}

fn scheduled() -> Condition {
    condition("PodScheduled", true, "", String::new())
}

fn sandboxed(run: &PlanRun<'_>, phase: Phase) -> Condition {
    let holds = !phase.is_terminal() && run.usable_sandbox().is_some();
    condition("PodReadyToStartContainers", holds, "", String::new())
}

fn names(all: &[&str]) -> String {
    format!("[{}]", all.join(" "))
}

/// Returns the `Initialized` condition: every init container has completed, and every sidecar has started.
fn initialized(run: &PlanRun<'_>, phase: Phase, inits: &[ContainerStatus], mains: &[ContainerStatus]) -> Condition {
    const KIND: &str = "Initialized";
    if phase == Phase::Succeeded {
        return condition(KIND, true, "PodCompleted", String::new());
    }

    let mut incomplete = Vec::new();
    for (spec, status) in run.input.pod.spec().init_containers().iter().zip(inits) {
        // The status of a regular init container is `ready` once it has completed.
        let is_done = if is_sidecar(spec) { status.started() } else { status.ready() };
        if !is_done {
            incomplete.push(status.name());
        }
    }

    // The condition stays true when a sidecar restarts or the init containers run again.
    if incomplete.is_empty() || mains.iter().any(reported::has_run) || earlier(run, KIND, "True").is_some() {
        return condition(KIND, true, "", String::new());
    }

    let message = format!("containers with incomplete status: {}", names(&incomplete));
    condition(KIND, false, "ContainersNotInitialized", message)
}

/// Returns the `ContainersReady` condition, which covers the sidecars and the main containers.
fn containers_ready(
    run: &PlanRun<'_>,
    phase: Phase,
    inits: &[ContainerStatus],
    mains: &[ContainerStatus],
) -> Condition {
    const KIND: &str = "ContainersReady";
    match phase {
        Phase::Succeeded => return condition(KIND, false, "PodCompleted", String::new()),
        Phase::Failed => return condition(KIND, false, "PodFailed", String::new()),
        _ => {}
    }

    let inits = run.input.pod.spec().init_containers().iter().zip(inits);
    let sidecars = inits.filter(|(spec, _)| is_sidecar(spec)).map(|(_, status)| status);
    let long_running = sidecars.chain(mains);
    let unready: Vec<&str> = long_running.filter(|status| !status.ready()).map(ContainerStatus::name).collect();
    if unready.is_empty() {
        return condition(KIND, true, "", String::new());
    }

    condition(KIND, false, "ContainersNotReady", format!("containers with unready status: {}", names(&unready)))
}

/// Returns `Ready`, which requires ready containers and all readiness gates.
fn pod_ready(run: &PlanRun<'_>, containers: &Condition) -> Condition {
    const KIND: &str = "Ready";
    if !containers.holds {
        return condition(KIND, false, containers.reason, containers.message.clone());
    }

    let mut closed = Vec::new();
    for gate in run.input.pod.spec().readiness_gates() {
        let name = quote(gate.condition_type());
        match reported::condition(run.input.pod.status(), gate.condition_type()) {
            None => closed.push(format!("corresponding condition of pod readiness gate {name} does not exist.")),
            Some(stored) if stored.status() != "True" => {
                let status = stored.status();
                closed.push(format!("the status of pod readiness gate {name} is not \"True\", but {status}"));
            }
            Some(_) => {}
        }
    }

    if closed.is_empty() {
        return condition(KIND, true, "", String::new());
    }
    condition(KIND, false, "ReadinessGatesNotReady", closed.join(", "))
}
