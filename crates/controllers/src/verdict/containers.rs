//! Explains the statuses of a pod's containers. Their `message` fields can hold secrets, and are never read.

use api::meta;
use api_views::{Container, ContainerStatus, Pod};

use super::context::Context;
use super::types::Cause;
use crate::resource_ext::ResourceExt;

/// How long a container may run without becoming ready, beyond the time that its probes declare. In seconds.
const READINESS_GRACE: i64 = 60;

/// A restarted container has recovered once it outlives its last attempt by this many seconds.
const RECOVERY_MARGIN: i64 = 10;

/// The longest attempt that a restarted container must outlive, in seconds.
const ATTEMPT_SECONDS_MAX: i64 = 60;

/// The exit code after SIGKILL.
const KILLED: i64 = 137;

pub(super) fn specs(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec().init_containers().iter().chain(pod.spec().containers())
}

pub(super) fn statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status().init_container_statuses().iter().chain(pod.status().container_statuses())
}

/// Returns whether a pod is unready only because some of its containers have done their work.
pub(super) fn is_completing(pod: &Pod) -> bool {
    let statuses = pod.status().container_statuses();
    let is_done = |status: &ContainerStatus| status.state().terminated_opt().is_some_and(|exit| exit.exit_code() == 0);

    pod.spec().restart_policy() != "Always"
        && statuses.iter().any(is_done)
        && statuses.iter().all(|status| status.ready() || is_done(status))
}

/// Returns whether a container may merely be between two crashes. Without a probe, it is ready in that time.
pub(super) fn may_crash_again(context: &Context<'_>, pod: &Pod) -> bool {
    statuses(pod).any(|status| {
        let last = status.last_state().terminated();
        let Some(started) = meta::parse_time(last.started_at()) else { return false };
        let Some(finished) = meta::parse_time(last.finished_at()) else { return false };

        let attempt = finished.duration_since(started).as_secs().clamp(0, ATTEMPT_SECONDS_MAX);
        !context.has_lasted(status.state().running().started_at(), attempt + RECOVERY_MARGIN)
    })
}

/// Returns the first error that the kubelet has reported.
pub(super) fn fault(pod: &Pod) -> Option<Cause> {
    statuses(pod).find_map(|status| {
        let image = specs(pod).find(|spec| spec.name() == status.name()).map(Container::image).unwrap_or_default();
        let what = match status.state().waiting().reason() {
            "CrashLoopBackOff" if status.restart_count() > 0 => return Some(crash_loop(pod, status)),
            "ErrImagePull" | "ImagePullBackOff" => format!("cannot pull its image {image:.200}"),
            "ErrImageNeverPull" => format!("lacks its image {image:.200}, and the pull policy is Never"),
            // The name may be invalid because it contains a password.
            "InvalidImageName" => "has an invalid image name".to_owned(),
            "CreateContainerConfigError" => "has an invalid configuration".to_owned(),
            "CreateContainerError" | "RunContainerError" => "cannot be started".to_owned(),
            _ => return None,
        };
        Some(cause(pod, status, &what))
    })
}

fn crash_loop(pod: &Pod, status: &ContainerStatus) -> Cause {
    let exit = status.last_state().terminated();
    let what = match exit.reason() {
        // In these cases the log is empty, and the Events have the reason.
        "StartError" => return cause(pod, status, "is in a crash loop: its command cannot be started"),
        "Error" if exit.exit_code() == KILLED => {
            return cause(pod, status, "is in a crash loop: it is killed, for example after a failed liveness probe");
        }
        "OOMKilled" => "is in a crash loop: it runs out of memory (OOMKilled)".to_owned(),
        _ => format!("is in a crash loop: it exits with code {}", exit.exit_code()),
    };

    let fix = format!("run `kubectl -n {} logs {} -c {} --previous`", pod.namespace(), pod.name(), status.name());
    cause(pod, status, &what).with_fix(fix)
}

/// Reports a running container that has failed its readiness probe for longer than its grace period.
pub(super) fn failing_readiness(context: &Context<'_>, pod: &Pod) -> Option<Cause> {
    statuses(pod).filter(|status| !status.ready()).find_map(|status| {
        let running = status.state().running_opt()?;
        let probe = specs(pod).find(|spec| spec.name() == status.name())?.readiness_probe_opt()?;

        // The kubelet restarts a container whose startup probe keeps failing.
        if status.started_opt() == Some(false) {
            return None;
        }

        let first_success = probe.period_seconds() * probe.success_threshold();
        let grace = probe.initial_delay_seconds() + READINESS_GRACE.max(first_success * 2);
        context.has_lasted(running.started_at(), grace).then(|| cause(pod, status, "fails its readiness probe"))
    })
}

/// Returns the seconds that the pod's probes allow for its start.
pub(super) fn declared_start_time(pod: &Pod) -> i64 {
    let of_container = |spec: &Container| {
        let startup = spec.startup_probe();
        let delay = startup.initial_delay_seconds().max(spec.readiness_probe().initial_delay_seconds());
        delay + startup.period_seconds() * startup.failure_threshold()
    };
    specs(pod).map(of_container).fold(0, i64::saturating_add)
}

/// Describes a pod that stays unready without an error.
pub(super) fn stuck(pod: &Pod) -> Cause {
    let Some(status) = statuses(pod).find(|status| !status.ready()) else {
        return super::types::pod_cause(pod, format!("pod {} does not become ready", pod.name()));
    };

    let what = if status.state().waiting_opt().is_some() {
        "is still waiting for its image, volumes or network"
    } else if pod.status().phase() == "Pending" {
        "does not finish initializing"
    } else {
        "does not become ready"
    };
    cause(pod, status, what)
}

fn cause(pod: &Pod, status: &ContainerStatus, what: &str) -> Cause {
    super::types::pod_cause(pod, format!("container {} of pod {} {what}", status.name(), pod.name()))
}
