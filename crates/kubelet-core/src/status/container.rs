//! Computes a Pod's `containerStatuses`.

use std::collections::BTreeMap;

use api::meta::time;
use api_json::{Map, Value, json};

use crate::image;
use crate::model::Kind;
use crate::observed::{Container, DeviceHealth, Exit, start_error};
use crate::pod::run::PlanRun;
use crate::pod::view::{AttemptState, EXIT_LOST, EXIT_UNOBSERVED, View};
use crate::pod_history::ContainerHistory;
use crate::resize::applied;

/// Returns one container's status. `prior` is the previously reported status.
pub(super) fn render(run: &PlanRun<'_>, view: &View<'_>, prior: Option<&Value>) -> Value {
    if let (AttemptState::Lost, Some(prior)) = (view.state, prior)
        && let Some(retained) = of_lost(run, prior)
    {
        return retained;
    }
    let (state, last) = states(run, view);
    let mut status = Map::new();
    status.insert("name", view.name().into());
    status.insert("restartCount", restarts(run, view).into());
    let reported = prior.and_then(|prior| prior.get("lastState")).filter(|last| last.get("terminated").is_some());
    // A restart of all containers removes one that was created but not started, so it leaves no exit to report.
    let last =
        last.or_else(|| reported.cloned()).or_else(|| view.was_restarted_with_all().then(restarted_by_other_state));
    status.insert("lastState", last.unwrap_or_else(|| json!({})));
    status.insert("ready", view.ready(&run.input, &run.history).into());
    if view.kind != Kind::Ephemeral {
        status.insert("started", view.started(&run.input, &run.history).into());
    }
    match view.newest {
        Some(one) => {
            status.insert("image", one.image.as_str().into());
            status.insert("imageID", image::id(&one.image, &one.image_digest).into());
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
    status.insert("state", state);
    Value::Object(status)
}

fn device_status(id: &str, health: &DeviceHealth) -> Value {
    let mut status = json!({"resourceID": id, "health": health.status});
    if !health.message.is_empty() {
        status["message"] = health.message.as_str().into();
    }
    status
}

/// Keeps the final status of a container that has been removed, for example during pod teardown.
fn of_lost(run: &PlanRun<'_>, prior: &Value) -> Option<Value> {
    let ended = prior.pointer("/state/terminated").is_some();
    let waiting = prior.pointer("/state/waiting").is_some() && run.history.ending.is_some();
    (ended || waiting).then(|| prior.clone())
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
    let ended = |one: &Container, exit: &Exit| json!({"terminated": terminated(run, one, exit)});
    let before = view.previous.map(|(one, exit)| {
        if view.was_restarted_by_other(one, exit) { restarted_by_other_state() } else { ended(one, exit) }
    });
    let reason = run.history.containers.get(view.name()).and_then(|one| one.waiting.as_ref());
    match (view.state, view.newest) {
        (AttemptState::Running(_) | AttemptState::Reading(_), _) if view.hook_runs(&run.input, &run.history) => {
            (waiting(run, None), before)
        }
        (AttemptState::Running(since), _) => (json!({"running": {"startedAt": time(since)}}), before),
        (AttemptState::Reading(exit), _) => (json!({"running": {"startedAt": time(exit.started_at)}}), before),
        (AttemptState::Exited(exit), Some(one)) => {
            let code = exit.code.unwrap_or(EXIT_UNOBSERVED);
            let again = run.history.ending.is_none() && view.restarts(run.input.pod, code);
            match reason.filter(|_| again) {
                Some(reason) => (waiting(run, Some(reason)), Some(ended(one, exit))),
                None => (ended(one, exit), before),
            }
        }
        (AttemptState::Lost, _) => {
            let lost_state = if view.restarting { restarted_by_other_state() } else { lost_state() };
            let again = run.history.ending.is_none() && view.restarts(run.input.pod, EXIT_LOST);
            if again { (waiting(run, reason), Some(lost_state)) } else { (lost_state, None) }
        }
        _ => (waiting(run, reason), before),
    }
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
    let has = has.as_ref().unwrap_or(given);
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
    let mount = |one: &crate::model::VolumeMount| {
        let recursive = one.recursive_read_only.as_deref().unwrap_or("Disabled");
        let (read_only, recursive) = if one.read_only { (Some(true), Some(recursive)) } else { (None, None) };
        json!({"name": one.name, "mountPath": one.mount_path, "readOnly": read_only, "recursiveReadOnly": recursive})
    };
    let all: Vec<Value> = view.spec.volume_mounts.iter().map(mount).collect();
    if !all.is_empty() {
        status.insert("volumeMounts", all.into());
    }
}
