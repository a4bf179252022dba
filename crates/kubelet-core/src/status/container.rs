//! Computes a Pod's `containerStatuses`.

use std::collections::BTreeMap;

use api::meta::time;
use api::quantity::Quantity;
use api_json::{Map, Value, json};
use api_views::{ContainerState, ContainerStatus};

use super::reported;
use crate::image;
use crate::model::{Kind, RestartPolicy, VolumeMount};
use crate::observed::{Container, DeviceHealth, Exit, start_error};
use crate::pod::run::PlanRun;
use crate::pod::view::{AttemptState, EXIT_LOST, EXIT_UNOBSERVED, View};
use crate::pod_history::ContainerHistory;
use crate::resize::applied;
use crate::resources::quantity;

const NANOS_PER_BYTE: i128 = 1_000_000_000;

/// Returns one container's status. `is_initialized` means that the pod's init containers have completed.
pub(super) fn render(run: &PlanRun<'_>, view: &View<'_>, is_initialized: bool) -> ContainerStatus {
    let mut status = details(run, view);
    status.insert("ready", view.ready(&run.input, &run.history).into());
    if view.kind != Kind::Ephemeral {
        status.insert("started", view.started(&run.input, &run.history).into());
    }

    let (mut state, last_state) = states(run, view);
    if view.is_regular_init() && ContainerState::of(&state).terminated_opt().is_none() {
        if is_initialized && view.newest.is_none() && !view.restarting {
            // No record of it is left, but the main containers start only after it has succeeded.
            state = json!({"terminated": {"exitCode": 0, "reason": "Completed"}});
            status.insert("ready", true.into());
        } else if let Some(stored) = final_state(run, view) {
            state = last_state.clone().unwrap_or_else(|| stored.to_value());
        }
    }

    status.insert("state", state);
    status.insert("lastState", last_state.unwrap_or_else(|| json!({})));
    Value::Object(status).into()
}

/// Returns an init container's stored state if the API server requires it to stay terminated. The container still runs
/// again in a new sandbox, but reporting that would get the whole status rejected.
fn final_state<'a>(run: &PlanRun<'a>, view: &View<'_>) -> Option<&'a ContainerState> {
    let pod = run.input.pod;
    if pod.spec.restart_policy == RestartPolicy::Always || pod.can_restart_all() {
        return None;
    }

    let stored = reported::container(pod.stored_status(), view.kind, view.name())?.state();
    (stored.terminated_opt()?.exit_code() == 0).then_some(stored)
}

/// Returns the fields that describe the attempt rather than its state.
fn details(run: &PlanRun<'_>, view: &View<'_>) -> Map {
    if let (AttemptState::Lost, Some(status)) = (view.state, view.reported)
        && reported::exit(status).is_some()
    {
        return status.as_object().cloned().unwrap_or_default();
    }

    let mut status = Map::new();
    status.insert("name", view.name().into());
    status.insert("restartCount", restarts(run, view).into());
    match view.newest {
        Some(one) => {
            status.insert("image", one.image.as_str().into());
            status.insert("imageID", image::id(&one.image, &one.repo_digest).into());
            status.insert("containerID", container_id(run, one).into());
            if let Some(user) = &one.user {
                let groups = Some(&user.additional_gids).filter(|groups| !groups.is_empty());
                let linux = json!({"uid": user.uid, "gid": user.gid, "supplementalGroups": groups});
                status.insert("user", json!({"linux": linux}));
            }
        }
        None => {
            status.insert("image", view.spec.image.as_str().into());
            status.insert("imageID", "".into());
        }
    }

    if view.newest.is_some() {
        resources(view, &mut status);
    }
    mounts(view, &mut status);

    if let Some(devices) = run.input.observed.devices.get(view.name()) {
        let of = |(name, ids): (&String, &BTreeMap<String, DeviceHealth>)| {
            let all: Vec<Value> = ids.iter().map(|(id, health)| device_status(id, health)).collect();
            json!({"name": name, "resources": all})
        };
        status.insert("allocatedResourcesStatus", devices.iter().map(of).collect());
    }
    status
}

fn device_status(id: &str, health: &DeviceHealth) -> Value {
    let mut status = json!({"resourceID": id, "health": health.status});
    if !health.message.is_empty() {
        status["message"] = health.message.as_str().into();
    }
    status
}

fn restarts(run: &PlanRun<'_>, view: &View<'_>) -> u32 {
    // A container that is about to restart with all others already counts as restarted.
    let known = |one: &ContainerHistory| one.attempts.saturating_sub(u32::from(one.attempts > one.since));
    view.attempt().unwrap_or_else(|| run.history.containers.get(view.name()).map_or(0, known))
}

fn container_id(run: &PlanRun<'_>, one: &Container) -> String {
    format!("{}://{}", run.input.node.runtime, one.id)
}

/// Returns `state` and `lastState`.
fn states(run: &PlanRun<'_>, view: &View<'_>) -> (Value, Option<Value>) {
    let reason = run.history.containers.get(view.name()).and_then(|known| known.waiting.as_ref());
    let earlier = earlier_exit(run, view);
    if view.awaits_hook(&run.input, &run.history) {
        return (waiting(run, reason), earlier);
    }
    if let Some(started_at) = view.running_since() {
        return (json!({"running": {"startedAt": time(started_at)}}), earlier);
    }
    let Some(code) = view.exit_code() else { return (waiting(run, reason), earlier) };

    let exit = match (view.state, view.newest, view.reported.and_then(reported::exit)) {
        (AttemptState::Exited(exit), Some(container), _) => json!({"terminated": terminated(run, container, exit)}),
        (_, _, Some(exit)) => json!({"terminated": exit.to_value()}),
        _ if view.restarting => restarted_by_other_state(),
        _ => lost_state(),
    };

    // A container that the kubelet stopped in order to restart it never shows as terminated. Under `Never` and
    // `OnFailure`, the API server would not let it leave that state.
    let restarts = run.history.ending.is_none() && view.restarts(run.input.pod, code);
    if restarts && (reason.is_some() || view.must_restart || view.newest.is_none()) {
        return (waiting(run, reason), Some(exit));
    }
    (exit, earlier)
}

/// Returns the terminated state of the attempt before the latest.
fn earlier_exit(run: &PlanRun<'_>, view: &View<'_>) -> Option<Value> {
    // If the attempts in between were removed, the reported status is more recent.
    if let Some((container, exit)) = view.previous
        && container.attempt.saturating_add(1) >= restarts(run, view)
    {
        if view.was_restarted_by_other(container, exit) {
            return Some(restarted_by_other_state());
        }
        return Some(json!({"terminated": terminated(run, container, exit)}));
    }

    let reported = view.reported.map(ContainerStatus::last_state).filter(|state| state.terminated_opt().is_some());
    // A restart of all containers removes one that was created but not started, so it leaves no exit to report.
    reported.map(ContainerState::to_value).or_else(|| view.was_restarted_with_all().then(restarted_by_other_state))
}

/// Returns the terminated state of a container that cannot be found.
pub(super) fn lost_state() -> Value {
    json!({"terminated": {
        "exitCode": EXIT_LOST, "reason": "ContainerStatusUnknown",
        "message": "The container could not be located when the pod was terminated",
    }})
}

/// Returns the terminated state of a container that was stopped by `RestartAllContainers`.
fn restarted_by_other_state() -> Value {
    json!({"terminated": {
        "exitCode": EXIT_LOST, "reason": "RestartingAllContainers",
        "message": "The container is removed because RestartAllContainers in place",
    }})
}

fn waiting(run: &PlanRun<'_>, reason: Option<&(String, String)>) -> Value {
    match reason {
        Some((reason, message)) if message.is_empty() => json!({"waiting": {"reason": reason}}),
        Some((reason, message)) => json!({"waiting": {"reason": reason, "message": message}}),
        None if run.input.pod.spec.init_containers.is_empty() => json!({"waiting": {"reason": "ContainerCreating"}}),
        None => json!({"waiting": {"reason": "PodInitializing"}}),
    }
}

fn terminated(run: &PlanRun<'_>, one: &Container, exit: &Exit) -> Value {
    let termination_message = run.history.containers.get(&one.name).and_then(|known| known.messages.get(&one.attempt));
    let message = exit
        .message
        .as_deref()
        .map(start_error)
        .or_else(|| termination_message.cloned())
        .filter(|text| !text.is_empty());
    let reason = match exit.code {
        _ if exit.oom_killed => "OOMKilled",
        _ if exit.message.is_some() => "StartError",
        None => "Unknown",
        Some(0) => "Completed",
        Some(_) => "Error",
    };
    json!({
        "exitCode": exit.code.unwrap_or(EXIT_UNOBSERVED), "reason": reason, "message": message,
        "startedAt": time(exit.started_at), "finishedAt": time(exit.finished_at), "containerID": container_id(run, one),
    })
}

/// Adds the actual and the allocated resources. A container that is not running reports the allocated ones for both.
fn resources(view: &View<'_>, status: &mut Map) {
    let given = &view.spec.resources;
    let running = view.newest.filter(|_| matches!(view.state, AttemptState::Running(_)));
    let has = running.and_then(applied::resources).filter(|has| !applied::same(has, given));
    let mut has = has.unwrap_or_else(|| given.clone());

    // A cgroup holds whole bytes, which a limit such as `0.1Gi` is not.
    let nanos = quantity(&has.limits, "memory").map_or(0, |limit| limit.nanos());
    if running.is_some()
        && nanos % NANOS_PER_BYTE != 0
        && let Ok(bytes) = (nanos / NANOS_PER_BYTE + 1).to_string().parse::<Quantity>()
    {
        has.limits.insert("memory".to_owned(), bytes.to_string().into());
    }

    let mut shown = Map::new();
    for (field, list) in [("limits", &has.limits), ("requests", &has.requests)] {
        if !list.is_empty() {
            shown.insert(field, json!(list));
        }
    }
    status.insert("resources", shown.into());
    if !given.requests.is_empty() {
        status.insert("allocatedResources", json!(given.requests));
    }
}

fn mounts(view: &View<'_>, status: &mut Map) {
    if !view.spec.volume_mounts.is_empty() {
        status.insert("volumeMounts", view.spec.volume_mounts.iter().map(mount_status).collect());
    }
}

fn mount_status(mount: &VolumeMount) -> Value {
    let mut status = json!({"name": mount.name, "mountPath": mount.mount_path});
    if mount.read_only {
        // The status has the outcome, so it is never `IfPossible`.
        let is_recursive = matches!(mount.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible"));
        status["readOnly"] = true.into();
        status["recursiveReadOnly"] = if is_recursive { "Enabled" } else { "Disabled" }.into();
    }
    status
}
