//! Decides whether a pod has settled, so that a slow node and a fast one are observed in the same state.

use compare::CALL;

use super::journal::{Inside, Journal};
use crate::json::{items, text};
use crate::kubelet::case::{Container, PROBES, Role, containers};

/// Events after which a pod may never start.
const BLOCKING_EVENTS: [&str; 3] = ["Warning FailedMount", "Warning FailedMapVolume", "Warning FailedCreatePodSandBox"];

/// The reasons for waiting that pass by themselves.
const PASSING_REASONS: [&str; 6] =
    ["", "ContainerCreating", "PodInitializing", "CrashLoopBackOff", "RunContainerError", "PostStartHookError"];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Settled,
    /// The node reports an error, which a retry might still resolve.
    Blocked,
    /// What has yet to happen.
    Awaiting(String),
}

pub(super) fn progress(journal: &Journal) -> Progress {
    let status = &journal.pod["status"];
    let containers = containers(&journal.pod);

    if ["Succeeded", "Failed"].contains(&text(&status["phase"])) {
        let is_running = containers.iter().any(|container| container.status["state"]["running"].is_object());
        return if is_running || journal.has_processes() {
            awaiting("every container to stop")
        } else {
            Progress::Settled
        };
    }
    if journal.pod["spec"]["activeDeadlineSeconds"] == 1 {
        return awaiting("the deadline");
    }
    if items(&status["conditions"]).iter().any(|condition| condition["type"] == "PodResizeInProgress") {
        return awaiting("the resize");
    }
    if status["startTime"].is_null() {
        return awaiting("a status");
    }
    if journal.milestones.is_empty() && BLOCKING_EVENTS.iter().any(|event| journal.events.contains_key(*event)) {
        return Progress::Blocked;
    }

    let mut progress = Progress::Settled;
    for container in &containers {
        // The status can still show an error after the container has started.
        let is_running = journal.containers.get(container.name).is_some_and(|inside| inside.process.is_some());
        if is_blocked(container) && !is_running {
            progress = Progress::Blocked;
            if container.role == Role::Init || container.role == Role::Sidecar {
                break;
            }
        } else if let Some(step) = next_step(journal, container) {
            return awaiting(&format!("{} to {step}", container.name));
        }
    }

    let mut apps = containers.iter().filter(|container| container.role == Role::App);
    if progress == Progress::Settled && apps.all(|app| app.status["state"]["terminated"].is_object()) {
        return awaiting("a final phase");
    }
    progress
}

fn awaiting(step: &str) -> Progress {
    Progress::Awaiting(step.to_owned())
}

/// Returns whether the runtime has repeatedly failed to start a container. Its status then goes round in circles.
pub(super) fn fails_to_start(container: &Container<'_>) -> bool {
    let failed = |state: &str| container.status[state]["terminated"]["reason"] == "StartError";
    failed("lastState") || (failed("state") && container.status["restartCount"] != 0)
}

fn is_blocked(container: &Container<'_>) -> bool {
    fails_to_start(container) || !PASSING_REASONS.contains(&text(&container.status["state"]["waiting"]["reason"]))
}

fn next_step(journal: &Journal, container: &Container<'_>) -> Option<&'static str> {
    let running = journal.containers.get(container.name).filter(|inside| inside.process.is_some());
    if let Some(inside) = running {
        return next_step_while_running(container, inside);
    }

    let Some(code) = container.status["state"]["terminated"]["exitCode"].as_i64() else {
        return Some("run, or be reported as terminated");
    };
    restarts(journal, container, code).then_some("restart")
}

fn next_step_while_running(container: &Container<'_>, inside: &Inside) -> Option<&'static str> {
    let status = container.status;
    let failing_probe = inside.failing_probe.as_deref();

    if inside.is_exiting || failing_probe == Some("livenessProbe") {
        return Some("exit");
    }
    if status["state"]["running"].is_null() || status["restartCount"].as_u64() < Some(inside.runs as u64 - 1) {
        return Some("be reported as running");
    }
    if container.role == Role::Ephemeral {
        return None;
    }

    for field in PROBES {
        let probe = &container.spec[field];
        let is_visible = text(&probe["httpGet"]["path"]).contains(field) || probe["exec"]["command"][0] == CALL;
        if is_visible && !inside.probed.contains(field) {
            return Some("be probed");
        }
    }

    (status["ready"] != failing_probe.is_none()).then_some("change its readiness")
}

fn restarts(journal: &Journal, container: &Container<'_>, code: i64) -> bool {
    if container.role == Role::Ephemeral || (container.role == Role::Init && code == 0) {
        return false;
    }

    for rule in items(&container.spec["restartPolicyRules"]) {
        let codes = &rule["exitCodes"];
        if items(&codes["values"]).contains(&code.into()) == (codes["operator"] == "In") {
            return true;
        }
    }

    match text(container.spec.get("restartPolicy").unwrap_or(&journal.pod["spec"]["restartPolicy"])) {
        "Never" => false,
        "OnFailure" => code != 0,
        _ => true,
    }
}
