//! Computes a Pod's `containerStatuses`.

use std::collections::BTreeMap;

use api::meta::time;
use api::quantity::Quantity;
use api_json::{Value, json};
use api_views::{
    ContainerState, ContainerStatus, ResourceHealth, ResourceRequirements, VolumeMount, VolumeMountStatus,
};

use super::reported;
use crate::image;
use crate::observed::{Container, DeviceHealth, Exit, start_error};
use crate::pod::run::PlanRun;
use crate::pod::view::{AttemptState, EXIT_LOST, EXIT_UNOBSERVED, View};
use crate::pod_spec::{Kind, RestartPolicy, can_restart_all, defaults};
use crate::resize::{Resources, applied};
use crate::resources::{NANOS_PER_UNIT, quantity};

/// Returns one container's status. `is_initialized` means that the pod's init containers have completed.
pub(super) fn render(run: &PlanRun<'_>, view: &View<'_>, is_initialized: bool) -> ContainerStatus {
    let mut status = details(run, view);
    status.set_ready(view.ready(&run.input, &run.history));
    if view.kind != Kind::Ephemeral {
        status.set_started(view.started(&run.input, &run.history));
    }

    let (mut state, last_state) = states(run, view);
    if view.is_regular_init() && ContainerState::of(&state).terminated_opt().is_none() {
        if is_initialized && view.newest.is_none() && !view.restarting {
            // No record of it is left, but the main containers start only after it has succeeded.
            state = json!({"terminated": {"exitCode": 0, "reason": "Completed"}});
            status.set_ready(true);
        } else if let Some(stored) = final_state(run, view) {
            state = last_state.clone().unwrap_or_else(|| stored.to_value());
        }
    }

    status.set_state(state);
    status.set_last_state(last_state.unwrap_or_else(|| json!({})));
    status
}

/// Returns an init container's stored state if the API server requires it to stay terminated. The container still runs
/// again in a new sandbox, but reporting that would get the whole status rejected.
fn final_state<'a>(run: &PlanRun<'a>, view: &View<'_>) -> Option<&'a ContainerState> {
    let pod = run.input.pod;
    if defaults::restart_policy(pod) == RestartPolicy::Always || can_restart_all(pod) {
        return None;
    }

    let stored = reported::container(pod.status(), view.kind, view.name())?.state();
    (stored.terminated_opt()?.exit_code() == 0).then_some(stored)
}

/// Returns the fields that describe the attempt rather than its state.
fn details(run: &PlanRun<'_>, view: &View<'_>) -> ContainerStatus {
    if let (AttemptState::Lost, Some(status)) = (view.state, view.reported)
        && reported::exit(status).is_some()
    {
        return status.clone();
    }

    let mut status = ContainerStatus::from(json!({}));
    status.set_name(view.name());
    status.set_restart_count(restarts(run, view));

    if let Some(container) = view.newest {
        status.set_image(&container.image);
        status.set_image_id(image::id(&container.image, &container.repo_digest));
        status.set_container_id(container_id(run, container));
        set_user(container, &mut status);
        set_resources(view, &mut status);
    } else {
        status.set_image(view.spec.image());
        status.set_image_id("");
    }

    if !view.spec.volume_mounts().is_empty() {
        let mounts: Vec<_> = view.spec.volume_mounts().iter().map(mount_status).collect();
        status.set_volume_mounts(mounts);
    }
    if let Some(resources) = run.input.observed.devices.get(view.name()) {
        let resources: Vec<_> = resources.iter().map(|(name, devices)| resource_status(name, devices)).collect();
        status.set_allocated_resources_status(resources);
    }

    status
}

fn set_user(container: &Container, status: &mut ContainerStatus) {
    let Some(user) = &container.user else { return };

    let linux = status.user_mut().linux_mut();
    linux.set_uid(user.uid);
    linux.set_gid(user.gid);
    if !user.additional_gids.is_empty() {
        linux.set_supplemental_groups(&user.additional_gids);
    }
}

fn resource_status(name: &str, devices: &BTreeMap<String, DeviceHealth>) -> Value {
    let devices: Vec<_> = devices.iter().map(|(id, health)| device_status(id, health)).collect();
    json!({"name": name, "resources": devices})
}

fn device_status(id: &str, health: &DeviceHealth) -> ResourceHealth {
    let mut status = ResourceHealth::from(json!({"resourceID": id, "health": health.status}));
    if !health.message.is_empty() {
        status.set_message(&health.message);
    }
    status
}

/// Returns a container's `restartCount`, which is the number of its latest attempt, counted from zero.
fn restarts(run: &PlanRun<'_>, view: &View<'_>) -> u32 {
    if let Some(attempt) = view.attempt() {
        return attempt;
    }
    let Some(history) = run.history.containers.get(view.name()) else { return 0 };

    // A container that is about to restart with all others already counts as restarted.
    if history.attempts > history.since { history.attempts - 1 } else { history.attempts }
}

fn container_id(run: &PlanRun<'_>, container: &Container) -> String {
    format!("{}://{}", run.input.node.runtime, container.id)
}

/// Returns `state` and `lastState`.
fn states(run: &PlanRun<'_>, view: &View<'_>) -> (Value, Option<Value>) {
    let reason = run.history.containers.get(view.name()).and_then(|history| history.waiting.as_ref());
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

/// Returns a `waiting` state. `reason` is the recorded reason and message, if there is one.
fn waiting(run: &PlanRun<'_>, reason: Option<&(String, String)>) -> Value {
    match reason {
        Some((reason, message)) if message.is_empty() => json!({"waiting": {"reason": reason}}),
        Some((reason, message)) => json!({"waiting": {"reason": reason, "message": message}}),
        None if run.input.pod.spec().init_containers().is_empty() => {
            json!({"waiting": {"reason": "ContainerCreating"}})
        }
        None => json!({"waiting": {"reason": "PodInitializing"}}),
    }
}

/// Returns the `terminated` state of a container's status.
fn terminated(run: &PlanRun<'_>, container: &Container, exit: &Exit) -> Value {
    let message = match &exit.message {
        Some(error) => Some(start_error(error)),
        None => {
            let history = run.history.containers.get(&container.name);
            history.and_then(|history| history.messages.get(&container.attempt)).cloned()
        }
    };
    let message = message.filter(|text| !text.is_empty());

    let reason = match exit.code {
        _ if exit.oom_killed => "OOMKilled",
        _ if exit.message.is_some() => "StartError",
        None => "Unknown",
        Some(0) => "Completed",
        Some(_) => "Error",
    };

    json!({
        "exitCode": exit.code.unwrap_or(EXIT_UNOBSERVED), "reason": reason, "message": message,
        "startedAt": time(exit.started_at), "finishedAt": time(exit.finished_at),
        "containerID": container_id(run, container),
    })
}

/// Adds the actual and the allocated resources. A container that is not running reports the allocated ones for both.
fn set_resources(view: &View<'_>, status: &mut ContainerStatus) {
    let allocated = Resources::of(view.spec.resources());
    let actual = match view.newest {
        Some(container) if view.is_running() => running_resources(container, &allocated),
        _ => allocated.clone(),
    };

    let mut resources = ResourceRequirements::from(json!({}));
    if !actual.limits.is_empty() {
        resources.set_limits(&actual.limits);
    }
    if !actual.requests.is_empty() {
        resources.set_requests(&actual.requests);
    }
    status.set_resources(resources);

    if !allocated.requests.is_empty() {
        status.set_allocated_resources(&allocated.requests);
    }
}

/// Returns the resources that a running container has, in the spec's notation if they are the allocated ones.
fn running_resources(container: &Container, allocated: &Resources) -> Resources {
    let mut actual = match applied::resources(container) {
        Some(applied) if !applied::same(&applied, allocated) => applied,
        _ => allocated.clone(),
    };

    // A cgroup holds whole bytes, which a limit such as `0.1Gi` is not.
    let nanos = quantity(&actual.limits, "memory").map_or(0, |limit| limit.nanos());
    if nanos % NANOS_PER_UNIT != 0
        && let Ok(bytes) = (nanos / NANOS_PER_UNIT + 1).to_string().parse::<Quantity>()
    {
        actual.limits.insert("memory", bytes.to_string().into());
    }

    actual
}

fn mount_status(mount: &VolumeMount) -> VolumeMountStatus {
    let mut status = VolumeMountStatus::from(json!({"name": mount.name(), "mountPath": mount.mount_path()}));
    if mount.read_only() {
        // The status has the outcome, so it is never `IfPossible`.
        let is_recursive = matches!(mount.recursive_read_only(), "Enabled" | "IfPossible");
        status.set_read_only(true);
        status.set_recursive_read_only(if is_recursive { "Enabled" } else { "Disabled" });
    }
    status
}
