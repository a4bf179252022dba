//! Applies step results to the pod's history and turns them into Events.

use std::time::Duration;

use api::gotext::quote;

use super::run::PlanRun;
use super::stop::{self, StopRequest};
use super::{probes, resize};
use crate::event::PodEvent;
use crate::image;
use crate::step::{Hook, HookAction, Outcome, START_INTERRUPTED, Step, StepResult, Target};
use crate::text::{between, go_duration};

/// Attempts for which termination messages are kept: the latest, and the previous one for `lastState`.
const MESSAGES_MAX: usize = 2;

/// Applies all step results.
pub(super) fn apply(run: &mut PlanRun<'_>) {
    for result in run.input.results {
        apply_one(run, result);
    }
}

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
        Step::AttachNetwork | Step::RunSandbox { .. } => {
            report_sandbox(run, failure);
            if let (Step::RunSandbox { spec, .. }, None) = (&result.step, failure)
                && spec.attempt > 0
            {
                let text = "Pod sandbox changed, it will be killed and re-created.";
                run.event(PodEvent::of_pod(false, "SandboxChanged", text));
            }
        }
        Step::PullImage { reference, container, attempt, .. } => pulled(run, result, reference, (container, *attempt)),
        Step::PrepareContainer { name, .. } => {
            let attempt = run.container_history(name).attempts;
            report_create_error(run, (name, attempt), "CreateContainerConfigError", failure);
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
        Step::ReadTerminationMessage { target, .. } => {
            let text = if let Outcome::Text(text) = &result.outcome { text.clone() } else { String::new() };
            let messages = &mut run.container_history(&target.name).messages;
            messages.insert(target.attempt, text);
            while messages.len() > MESSAGES_MAX {
                messages.pop_first();
            }
        }
        Step::StopContainer { target, .. } => {
            let what = format!("container/{}", target.name);
            report(run, &what, "FailedKillPod", "error killing pod: ", failure);
        }
        // The sandbox is being replaced, so the retry belongs to the setup.
        Step::StopSandbox { .. } if failure.is_some() && run.history.ending.is_none() => {
            report(run, "sandbox", "FailedKillPod", "error killing pod: ", failure);
        }
        Step::StopSandbox { .. } | Step::RemoveSandbox { .. } | Step::DetachNetwork | Step::RemoveVolumes => {
            report(run, "teardown", "FailedKillPod", "error killing pod: ", failure);
            if matches!(result.step, Step::RemoveVolumes) && failure.is_none() {
                run.history.torn_down = true;
            }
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

fn report_sandbox(run: &mut PlanRun<'_>, failure: Option<&str>) {
    report(run, "sandbox", "FailedCreatePodSandBox", "Failed to create pod sandbox: ", failure);
}

/// Updates the backoff for `what`, and records a warning Event if the step failed.
fn report(run: &mut PlanRun<'_>, what: &str, reason: &'static str, prefix: &str, failure: Option<&str>) {
    if let Some(message) = failure {
        run.event(PodEvent::of_pod(true, reason, format!("{prefix}{message}")));
    }
    update_backoff(run, what, failure);
}

fn update_backoff(run: &mut PlanRun<'_>, what: &str, failure: Option<&str>) {
    match failure {
        Some(message) => run.failed(what, message),
        None => run.succeeded(what),
    }
}

fn pulled(run: &mut PlanRun<'_>, result: &StepResult, reference: &str, (name, attempt): (&str, u32)) {
    let Some((kind, _)) = run.input.pod.container(name) else { return };
    match &result.outcome {
        Outcome::Pulled(image) => {
            let took = between(result.started_at, result.finished_at);
            let took = go_duration(Duration::from_millis(u64::try_from(took.as_millis()).unwrap_or_default()));
            let text = format!(
                "Successfully pulled image {} in {took} ({took} including waiting). Image size: {} bytes.",
                quote(reference),
                image.size
            );
            run.event(PodEvent::of_container(false, "Pulled", (kind, name), text));
            run.history.images.remove(reference);
            run.container_history(name).pulled_for = Some(attempt);
        }
        Outcome::Failed { message } => {
            let text = format!("Failed to pull image {}: {message}", quote(reference));
            run.event(PodEvent::of_container(true, "Failed", (kind, name), text));
            run.event(PodEvent::of_container(true, "Failed", (kind, name), "Error: ErrImagePull"));
            let backoff = run.history.images.entry(reference.to_owned()).or_default();
            image::record_pull_failure(backoff, message.clone(), result.finished_at);
            run.container_history(name).waiting = Some(("ErrImagePull".to_owned(), message.clone()));
        }
        _ => {}
    }
}

/// Reports why a container could not be created, if the step failed.
fn report_create_error(run: &mut PlanRun<'_>, (name, attempt): (&str, u32), reason: &str, failure: Option<&str>) {
    let (Some((kind, _)), Some(message)) = (run.input.pod.container(name), failure) else { return };
    report_image_present(run, name, attempt);
    run.event(PodEvent::of_container(true, "Failed", (kind, name), format!("Error: {message}")));
    run.container_history(name).waiting = Some((reason.to_owned(), message.to_owned()));
    run.failed(&format!("container/{name}"), message);
}

fn created(run: &mut PlanRun<'_>, name: &str, attempt: u32, failure: Option<&str>) {
    let Some((kind, _)) = run.input.pod.container(name) else { return };
    if failure.is_some() {
        return report_create_error(run, (name, attempt), "CreateContainerError", failure);
    }
    run.succeeded(&format!("container/{name}"));
    report_image_present(run, name, attempt);
    run.event(PodEvent::of_container(false, "Created", (kind, name), "Container created"));
}

/// Records the "already present" Event, unless the image was pulled for this attempt.
pub(super) fn report_image_present(run: &mut PlanRun<'_>, name: &str, attempt: u32) {
    let Some((kind, spec)) = run.input.pod.container(name) else { return };
    if run.container_history(name).pulled_for != Some(attempt) {
        super::launch::warn_missing_secrets(run);

        let image = quote(&spec.image);
        let text = format!("Container image {image} already present on machine and can be accessed by the pod");
        run.event(PodEvent::of_container(false, "Pulled", (kind, name), text));
    }
}

/// Returns the backoff key for failures to start a created container. A container that exits instead uses the crash
/// loop backoff.
pub(super) fn start_backoff_key(container: &str) -> String {
    format!("start/{container}")
}

fn started(run: &mut PlanRun<'_>, target: &Target, failure: Option<&str>) {
    let Some((kind, _)) = run.input.pod.container(&target.name) else { return };
    let container_ref = (kind, target.name.as_str());
    update_backoff(run, &start_backoff_key(&target.name), failure);
    if failure == Some(START_INTERRUPTED) {
        run.container_history(&target.name).interrupted = Some(target.attempt);
    }
    match failure {
        Some(message) => {
            run.event(PodEvent::of_container(true, "Failed", container_ref, format!("Error: {message}")));
            run.container_history(&target.name).waiting = Some(("RunContainerError".to_owned(), message.to_owned()));
        }
        None => {
            run.event(PodEvent::of_container(false, "Started", container_ref, "Container started"));
            run.container_history(&target.name).waiting = None;
        }
    }
}

fn post_start_ended(run: &mut PlanRun<'_>, target: &Target, failure: Option<&str>) {
    const REASON: &str = "FailedPostStartHook";
    let Some((kind, spec)) = run.input.pod.container(&target.name) else { return };
    let Some(message) = failure else {
        run.container_history(&target.name).started_hook = Some(target.attempt);
        return;
    };

    // The hook's output can contain secrets, so as upstream it goes into the status but not into an Event.
    let view = run.view(kind, spec);
    run.event(PodEvent::of_container(true, REASON, view.event_ref(), "PostStartHook failed"));
    run.container_history(&target.name).waiting = Some(("PostStartHookError".to_owned(), message.to_owned()));

    stop::request(run, &view, StopRequest { cause: Some(REASON.to_owned()), ..StopRequest::default() });
}

fn pre_stop_ended(run: &mut PlanRun<'_>, target: &Target, action: &HookAction, failure: Option<&str>) {
    let Some((kind, _)) = run.input.pod.container(&target.name) else { return };
    run.container_history(&target.name).hook_done = Some(target.attempt);

    // A sleep that uses up the grace period has done its job.
    if failure.is_some() && !matches!(action, HookAction::Sleep(_)) {
        run.event(PodEvent::of_container(true, "FailedPreStopHook", (kind, &target.name), "PreStopHook failed"));
    }
}
