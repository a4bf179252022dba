//! Applies step results to the pod's history and turns them into Events.

use std::time::Duration;

use api::gotext::quote;
use go_compat::duration;

use super::run::PlanRun;
use super::stop::{self, StopRequest};
use super::{probes, resize};
use crate::event::PodEvent;
use crate::image;
use crate::pod_spec::PodContainers;
use crate::step::{Hook, HookAction, Outcome, START_INTERRUPTED, Step, StepResult, Target};
use crate::text::between;

/// Attempts for which termination messages are kept: the latest, and the previous one for `lastState`.
const MESSAGES_MAX: usize = 2;

/// Applies all step results.
pub(super) fn apply(run: &mut PlanRun<'_>) {
    for result in run.input.results {
        apply_one(run, result);
    }
}

/// Updates the pod's history with the result of one step, and emits its events.
fn apply_one(run: &mut PlanRun<'_>, result: &StepResult) {
    let failure = match &result.outcome {
        Outcome::Failed { message } => Some(message.as_str()),
        _ => None,
    };

    match &result.step {
        Step::PrepareVolume(volume) => super::volumes::record_result(run, volume, failure),
        // Do not reset the backoff, because the following steps may still fail.
        Step::PrepareClaims if failure.is_none() => {}
        Step::PrepareClaims => {
            let prefix = "Failed to prepare dynamic resources: prepare dynamic resources: ";
            report(run, "sandbox", "FailedPrepareDynamicResources", prefix, failure);
        }
        Step::ReleaseClaims => {
            report(run, "teardown", "FailedKillPod", "error killing pod: unprepare dynamic resources: ", failure);
        }
        Step::AttachNetwork => report_sandbox(run, failure),
        Step::RunSandbox { spec, .. } => {
            report_sandbox(run, failure);
            if failure.is_none() && spec.attempt > 0 {
                run.event(PodEvent::normal("SandboxChanged", "Pod sandbox changed, it will be killed and re-created."));
            }
        }
        Step::PullImage { reference, container, attempt, .. } => pulled(run, result, reference, container, *attempt),
        Step::PrepareContainer { name, .. } => {
            let attempt = run.container_history(name).attempts;
            report_create_error(run, name, attempt, "CreateContainerConfigError", failure);
        }
        // The plan that starts the container consumes this result.
        Step::ReadEnvFiles { .. } => {}
        Step::CreateContainer(spec) => created(run, &spec.name, spec.attempt, failure),
        Step::StartContainer(target) => started(run, target, failure),
        Step::RunHook { target, hook, action, .. } => {
            if result.outcome == Outcome::HttpFallback {
                let text = format!("The HTTPS hook of container {} reached an HTTP server, and used HTTP", target.name);
                run.event(PodEvent::warning("LifecycleHTTPFallback", text));
            }
            match hook {
                Hook::PostStart => post_start_ended(run, target, failure),
                Hook::PreStop => pre_stop_ended(run, target, action, failure),
            }
        }
        Step::Probe { target, probe_kind, .. } => probes::record(run, target, *probe_kind, result),
        Step::ReadTerminationMessage { target, .. } => store_termination_message(run, target, &result.outcome),
        Step::StopContainer { target, .. } => report_kill(run, &container_backoff_key(&target.name), failure),
        // The sandbox is being replaced, so the retry belongs to the setup.
        Step::StopSandbox { .. } if failure.is_some() && run.history.ending.is_none() => {
            report_kill(run, "sandbox", failure);
        }
        Step::StopSandbox { .. } | Step::RemoveSandbox { .. } | Step::DetachNetwork => {
            report_kill(run, "teardown", failure)
        }
        Step::RemoveVolumes => {
            report_kill(run, "teardown", failure);
            run.history.torn_down |= failure.is_none();
        }
        // Do not reset the backoff, because the following steps may still fail.
        Step::SetPodResources { .. } | Step::ResizeContainer { .. } if failure.is_none() => {}
        Step::SetPodResources { .. } => report_sandbox(run, failure),
        Step::ResizePod { resources, completes, .. } if failure.is_none() => {
            resize::record(run, resources, completes.as_ref());
        }
        Step::ResizePod { .. } | Step::ResizeContainer { .. } => {
            report(run, resize::BACKOFF_KEY, "ResizeError", "Pod resize error: ", failure);
        }
        Step::RemoveContainer { .. } => update_backoff(run, "teardown", failure),
        Step::ConfirmDeletion { .. } => {
            update_backoff(run, "teardown", failure);
            run.history.confirmed |= failure.is_none();
        }
    }
}

/// Stores an attempt's termination message, which is empty if it could not be read, and drops the oldest ones.
fn store_termination_message(run: &mut PlanRun<'_>, target: &Target, outcome: &Outcome) {
    let text = if let Outcome::Text(text) = outcome { text.clone() } else { String::new() };

    let messages = &mut run.container_history(&target.name).messages;
    messages.insert(target.attempt, text);
    while messages.len() > MESSAGES_MAX {
        messages.pop_first();
    }
}

fn report_kill(run: &mut PlanRun<'_>, backoff_key: &str, failure: Option<&str>) {
    report(run, backoff_key, "FailedKillPod", "error killing pod: ", failure);
}

fn report_sandbox(run: &mut PlanRun<'_>, failure: Option<&str>) {
    report(run, "sandbox", "FailedCreatePodSandBox", "Failed to create pod sandbox: ", failure);
}

/// Updates a backoff, and records a warning Event if the step failed.
fn report(run: &mut PlanRun<'_>, backoff_key: &str, reason: &'static str, prefix: &str, failure: Option<&str>) {
    if let Some(message) = failure {
        run.event(PodEvent::warning(reason, format!("{prefix}{message}")));
    }
    update_backoff(run, backoff_key, failure);
}

fn update_backoff(run: &mut PlanRun<'_>, backoff_key: &str, failure: Option<&str>) {
    match failure {
        Some(message) => run.failed(backoff_key, message),
        None => run.succeeded(backoff_key),
    }
}

/// Records the result of an image pull for the container `name`. A failure extends the image's backoff.
fn pulled(run: &mut PlanRun<'_>, result: &StepResult, reference: &str, name: &str, attempt: u32) {
    let Some((kind, _)) = run.input.pod.container(name) else { return };

    match &result.outcome {
        Outcome::Pulled(image) => {
            let took = between(result.started_at, result.finished_at);
            let took = duration::format(Duration::from_millis(u64::try_from(took.as_millis()).unwrap_or_default()));
            let text = format!(
                "Successfully pulled image {} in {took} ({took} including waiting). Image size: {} bytes.",
                quote(reference),
                image.size
            );
            run.event(PodEvent::normal("Pulled", text).for_container(kind, name));

            run.history.images.remove(reference);
            run.container_history(name).pulled_for = Some(attempt);
        }
        Outcome::Failed { message } => {
            let text = format!("Failed to pull image {}: {message}", quote(reference));
            run.event(PodEvent::warning("Failed", text).for_container(kind, name));
            run.event(PodEvent::warning("Failed", "Error: ErrImagePull".to_owned()).for_container(kind, name));

            let backoff = run.history.images.entry(reference.to_owned()).or_default();
            image::record_pull_failure(backoff, message.clone(), result.finished_at);
            run.container_history(name).waiting = Some(("ErrImagePull".to_owned(), message.clone()));
        }
        _ => {}
    }
}

/// Reports why a container could not be created, if the step failed.
fn report_create_error(run: &mut PlanRun<'_>, name: &str, attempt: u32, reason: &str, failure: Option<&str>) {
    let Some(message) = failure else { return };
    let Some((kind, _)) = run.input.pod.container(name) else { return };

    report_image_present(run, name, attempt);
    run.event(PodEvent::warning("Failed", format!("Error: {message}")).for_container(kind, name));

    run.container_history(name).waiting = Some((reason.to_owned(), message.to_owned()));
    run.failed(&container_backoff_key(name), message);
}

/// Records the result of a container's creation. `failure` is the error message, if it failed.
fn created(run: &mut PlanRun<'_>, name: &str, attempt: u32, failure: Option<&str>) {
    let Some((kind, _)) = run.input.pod.container(name) else { return };
    if failure.is_some() {
        return report_create_error(run, name, attempt, "CreateContainerError", failure);
    }

    run.succeeded(&container_backoff_key(name));
    report_image_present(run, name, attempt);
    run.event(PodEvent::normal("Created", "Container created").for_container(kind, name));
}

/// Records the "already present" Event, unless the image was pulled for this attempt.
pub(super) fn report_image_present(run: &mut PlanRun<'_>, name: &str, attempt: u32) {
    let Some((kind, spec)) = run.input.pod.container(name) else { return };
    if run.container_history(name).pulled_for != Some(attempt) {
        super::launch::warn_missing_secrets(run);

        let image = quote(spec.image());
        let text = format!("Container image {image} already present on machine and can be accessed by the pod");
        run.event(PodEvent::normal("Pulled", text).for_container(kind, name));
    }
}

/// Returns the backoff key for failures to create or stop a container.
pub(super) fn container_backoff_key(container: &str) -> String {
    format!("container/{container}")
}

/// Returns the backoff key for failures to start a created container. A container that exits instead uses the crash
/// loop backoff.
pub(super) fn start_backoff_key(container: &str) -> String {
    format!("start/{container}")
}

/// Records the result of a container's start. `failure` is the error message, if it failed.
fn started(run: &mut PlanRun<'_>, target: &Target, failure: Option<&str>) {
    let Some((kind, _)) = run.input.pod.container(&target.name) else { return };

    update_backoff(run, &start_backoff_key(&target.name), failure);
    if failure == Some(START_INTERRUPTED) {
        run.container_history(&target.name).interrupted = Some(target.attempt);
    }

    match failure {
        Some(message) => {
            run.event(PodEvent::warning("Failed", format!("Error: {message}")).for_container(kind, &target.name));
            run.container_history(&target.name).waiting = Some(("RunContainerError".to_owned(), message.to_owned()));
        }
        None => {
            run.event(PodEvent::normal("Started", "Container started").for_container(kind, &target.name));
            run.container_history(&target.name).waiting = None;
        }
    }
}

/// Records the result of a `postStart` hook. A failure stops the container.
fn post_start_ended(run: &mut PlanRun<'_>, target: &Target, failure: Option<&str>) {
    const REASON: &str = "FailedPostStartHook";
    let Some((kind, spec)) = run.input.pod.container(&target.name) else { return };
    let Some(message) = failure else {
        run.container_history(&target.name).started_hook = Some(target.attempt);
        return;
    };

    // The hook's output can contain secrets, so as upstream it goes into the status but not into an Event.
    let view = run.view(kind, spec);
    run.event(view.warning(REASON, "PostStartHook failed".to_owned()));
    run.container_history(&target.name).waiting = Some(("PostStartHookError".to_owned(), message.to_owned()));

    stop::request(run, &view, StopRequest { cause: Some(REASON.to_owned()), ..StopRequest::default() });
}

/// Records that a `preStop` hook has run. A failure is reported, and the stop continues.
fn pre_stop_ended(run: &mut PlanRun<'_>, target: &Target, action: &HookAction, failure: Option<&str>) {
    let Some((kind, _)) = run.input.pod.container(&target.name) else { return };
    run.container_history(&target.name).hook_done = Some(target.attempt);

    // A sleep that uses up the grace period has done its job.
    if failure.is_some() && !matches!(action, HookAction::Sleep(_)) {
        let event = PodEvent::warning("FailedPreStopHook", "PreStopHook failed".to_owned());
        run.event(event.for_container(kind, &target.name));
    }
}
