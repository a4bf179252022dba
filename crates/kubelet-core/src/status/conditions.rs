//! Computes a Pod's `status.conditions`.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#pod-conditions>.

use api::condition;
use api::gotext::quote;
use api::kinds::read;
use api_json::{Map, Value, json};

use super::Phase;
use crate::node::REJECTED;
use crate::pod::resize;
use crate::pod::run::PlanRun;
use crate::{eviction, shutdown};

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

/// Returns the kubelet's conditions, followed by the unchanged conditions of other writers.
pub(super) fn render(run: &PlanRun<'_>, phase: Phase, status: &Map) -> Vec<Value> {
    let old = read::items(&run.input.pod.status, "/conditions");
    let ready = containers_ready(run, phase, status);
    let whole = pod_ready(run, &ready, old);
    let own = [sandboxed(run, phase), initialized(run, phase, status), whole, ready, scheduled()];
    let mut all: Vec<Value> = Vec::new();
    for one in own {
        all.push(timed(run, &one, condition::find(old, one.kind)));
    }
    for one in resizing(run).into_iter().chain(disrupted(run)).chain(restarting(run, phase)) {
        all.push(timed(run, &one, condition::find(old, one.kind)));
    }
    let known: Vec<Value> = all.iter().map(|one| one["type"].clone()).collect();
    let others =
        old.iter().filter(|one| !known.contains(&one["type"]) && !RESIZE.iter().any(|own| one["type"] == *own));
    all.extend(others.cloned());
    all
}

/// Renders a condition. The transition time is preserved while the status is unchanged.
fn timed(run: &PlanRun<'_>, one: &Condition, stored: Option<&Value>) -> Value {
    let status = if one.holds { "True" } else { "False" };
    let planned = run.history.last_status.as_ref().map(|status| read::items(status, "/conditions"));
    let planned = planned.into_iter().flatten().find(|planned| planned["type"] == one.kind);
    let same = [stored, planned].into_iter().flatten().find(|old| old["status"] == status);
    let generation = run.input.pod.metadata.generation;
    let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    json!({
        "type": one.kind, "status": status, "reason": some(one.reason), "message": some(&one.message),
        "lastTransitionTime": condition::transition_time(same, status, run.input.now),
        "observedGeneration": (generation > 0).then_some(generation),
    })
}

/// Conditions that are present only during a resize.
const RESIZE: [&str; 2] = ["PodResizePending", "PodResizeInProgress"];

/// Returns the conditions for a pending or ongoing resize.
fn resizing(run: &PlanRun<'_>) -> Vec<Condition> {
    let [pending, running] = RESIZE;
    let waits = run.input.pending.map(|why| condition(pending, true, why.reason, why.message.clone()));
    let failure = run.history.step_backoffs.get(resize::BACKOFF_KEY).map(|failure| failure.message.clone());
    let reason = if failure.is_some() { "Error" } else { "" };
    let runs = resize::is_in_progress(run);
    waits.into_iter().chain(runs.then(|| condition(running, true, reason, failure.unwrap_or_default()))).collect()
}

/// Returns `DisruptionTarget` for a pod that was evicted or terminated by a node shutdown, so that failure policies can
/// ignore it.
fn disrupted(run: &PlanRun<'_>) -> Option<Condition> {
    let failure = run.history.failure.as_ref().filter(|one| {
        [eviction::REASON, shutdown::REASON].contains(&&*one.reason) && !one.message.starts_with(REJECTED)
    });
    failure.map(|one| condition("DisruptionTarget", true, "TerminationByKubelet", one.message.clone()))
}

/// Returns `AllContainersRestarting` for pods that have a `RestartAllContainers` rule.
fn restarting(run: &PlanRun<'_>, phase: Phase) -> Option<Condition> {
    const KIND: &str = "AllContainersRestarting";
    let rules = run.input.pod.all_containers().flat_map(|(_, one)| &one.restart_policy_rules);
    rules.into_iter().find(|rule| rule.restarts_all())?;
    let why = "container exited with restart policy rule".to_owned();
    Some(match phase {
        Phase::Succeeded => condition(KIND, false, "PodCompleted", String::new()),
        Phase::Failed => condition(KIND, false, "PodFailed", String::new()),
        _ if run.history.restarting => condition(KIND, true, "RestartAllContainersStarted", why),
        _ => condition(KIND, false, "", String::new()),
    })
}

fn scheduled() -> Condition {
    condition("PodScheduled", true, "", String::new())
}

fn sandboxed(run: &PlanRun<'_>, phase: Phase) -> Condition {
    let network = run.input.pod.spec.host_network || run.input.observed.network.is_some();
    let holds = !phase.is_terminal() && network && run.sandbox().is_some_and(|one| one.ready);
    condition("PodReadyToStartContainers", holds, "", String::new())
}

fn list<'a>(status: &'a Map, field: &str) -> &'a [Value] {
    status.get(field).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn names(all: &[&str]) -> String {
    format!("[{}]", all.join(" "))
}

fn initialized(run: &PlanRun<'_>, phase: Phase, status: &Map) -> Condition {
    const KIND: &str = "Initialized";
    let ran = |one: &Value| {
        let state = |field: &str| one.pointer(field).is_some();
        state("/state/running") || state("/state/terminated") || state("/lastState/terminated")
    };
    if phase == Phase::Succeeded {
        return condition(KIND, true, "PodCompleted", String::new());
    }
    if list(status, "containerStatuses").iter().any(ran) {
        return condition(KIND, true, "", String::new());
    }
    let mut incomplete = Vec::new();
    for (spec, one) in run.input.pod.spec.init_containers.iter().zip(list(status, "initContainerStatuses")) {
        let done = if spec.is_sidecar() { one["started"] == true } else { one["ready"] == true };
        if !done {
            incomplete.push(spec.name.as_str());
        }
    }
    if incomplete.is_empty() {
        return condition(KIND, true, "", String::new());
    }
    let message = format!("containers with incomplete status: {}", names(&incomplete));
    condition(KIND, false, "ContainersNotInitialized", message)
}

fn containers_ready(run: &PlanRun<'_>, phase: Phase, status: &Map) -> Condition {
    const KIND: &str = "ContainersReady";
    match phase {
        Phase::Succeeded => return condition(KIND, false, "PodCompleted", String::new()),
        Phase::Failed => return condition(KIND, false, "PodFailed", String::new()),
        _ => {}
    }
    let inits = run.input.pod.spec.init_containers.iter().zip(list(status, "initContainerStatuses"));
    let sidecars = inits.filter(|(spec, _)| spec.is_sidecar()).map(|(_, one)| one);
    let all = sidecars.chain(list(status, "containerStatuses"));
    let unready: Vec<&str> = all.filter(|one| one["ready"] != true).filter_map(|one| one["name"].as_str()).collect();
    if unready.is_empty() {
        return condition(KIND, true, "", String::new());
    }
    condition(KIND, false, "ContainersNotReady", format!("containers with unready status: {}", names(&unready)))
}

/// Returns `Ready`, which requires ready containers and all readiness gates.
fn pod_ready(run: &PlanRun<'_>, containers: &Condition, old: &[Value]) -> Condition {
    const KIND: &str = "Ready";
    if !containers.holds {
        return condition(KIND, false, containers.reason, containers.message.clone());
    }
    let mut closed = Vec::new();
    for gate in &run.input.pod.spec.readiness_gates {
        let name = quote(&gate.condition_type);
        match condition::find(old, &gate.condition_type) {
            None => closed.push(format!("corresponding condition of pod readiness gate {name} does not exist.")),
            Some(one) if one["status"] != "True" => {
                let status = one["status"].as_str().unwrap_or_default();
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
