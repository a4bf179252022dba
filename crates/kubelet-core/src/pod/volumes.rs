//! Keeps each of a pod's volumes up to date. Every volume has its own step sequence and backoff, so one that is missing,
//! broken or slow holds up no other.

use std::time::Duration;

use api::gotext::quote;
use api_views::Pod;

use super::launch::pod_ips;
use super::run::PlanRun;
use super::view::View;
use crate::event::PodEvent;
use crate::pod_spec::{Kind, PodContainers, claim_name, has_generated_files};
use crate::step::{SequenceKey, Step};
use crate::volume::{self, EXPANSION_FAILED, Source, Volume, VolumeError};

/// Maximum interval between Events about a volume's missing object, as upstream.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(122);

/// Maximum delay between pulls for an image volume, as for a container's image.
const PULL_DELAY_MAX: Duration = Duration::from_secs(300);

/// Plans the setup or refresh of every volume that needs it. Returns whether the volumes allow a sandbox to start.
pub(super) fn reconcile(run: &mut PlanRun<'_>) -> bool {
    let input = run.input;
    let pod_ips = pod_ips(run);
    let sources = run.sources(&pod_ips);

    let mut can_start = true;
    for spec in input.pod.spec().volumes() {
        let planned = volume::plan(&sources, spec, &input.observed.tokens, input.now);
        let may_be_new = may_be_new_local_volume(input.pod, spec, &planned);
        let is_used = input.pod.all_containers().any(|(_, container)| volume::is_used_by(container, spec.name()));
        if !is_used && !may_be_new {
            continue;
        }

        let is_usable = match planned {
            Ok(volume) => update(run, volume),
            Err(error) => {
                report_unresolved(run, spec.name(), &error);
                // Files that were written once stay usable when their source is deleted.
                has_generated_files(spec) && input.observed.volumes.contains_key(spec.name())
            }
        };
        if !is_usable && (may_be_new || precedes_sandbox(input.pod, spec)) {
            can_start = false;
        }
    }

    can_start
}

/// Keeps the files of a terminating pod current, because its grace period can outlast a token.
pub(super) fn refresh_files(run: &mut PlanRun<'_>) {
    let input = run.input;
    let pod_ips = pod_ips(run);
    let sources = run.sources(&pod_ips);

    for spec in input.pod.spec().volumes().iter().filter(|spec| has_generated_files(spec)) {
        // A missing source is not reported, because it is often deleted together with the pod.
        if precedes_sandbox(input.pod, spec)
            && let Ok(volume) = volume::plan(&sources, spec, &input.observed.tokens, input.now)
        {
            update(run, volume);
        }
    }
}

/// Returns whether a volume may be a local one whose directory has yet to be created. A local volume counts as
/// initialized once a pod that names it has started, and from then on a missing directory means lost data. The
/// directory is therefore created even if no container mounts it.
fn may_be_new_local_volume(pod: &Pod, spec: &api_views::Volume, planned: &Result<Volume, VolumeError>) -> bool {
    match planned {
        Ok(volume) => matches!(volume.source, Source::Persistent { create: true, .. }),
        Err(VolumeError::Waiting(_)) => claim_name(spec, pod.metadata().name()).is_some(),
        Err(_) => false,
    }
}

/// Returns whether the whole pod waits for a volume. For any other, only the containers that use it wait.
fn precedes_sandbox(pod: &Pod, spec: &api_views::Volume) -> bool {
    let mut regular = pod.all_containers().filter(|(kind, _)| *kind != Kind::Ephemeral);
    spec.image_opt().is_none() && regular.any(|(_, container)| volume::is_used_by(container, spec.name()))
}

/// Plans a step unless the volume is current. Returns whether containers may use the volume.
fn update(run: &mut PlanRun<'_>, volume: Volume) -> bool {
    let observed = run.input.observed;
    let prepared = observed.volumes.get(&volume.name).copied();

    for request in volume.tokens().filter(|request| !request.renew) {
        if let Some(token) = observed.tokens.get(&request.key) {
            run.wake(volume::refresh_at(token, request));
        }
    }

    let has_failed = run.history.step_backoffs.contains_key(&setup_key(&volume.name));
    // A restore replaces a volume's directory while the claim cannot be resolved.
    let was_unresolved = run.history.step_backoffs.contains_key(&source_key(&volume.name));
    let has_changed = prepared != Some(volume.fingerprint()) || volume.tokens().any(|request| request.renew);
    if !has_changed && !has_failed && !was_unresolved {
        return true;
    }

    let key = SequenceKey::Volume(volume.name.clone());
    if !run.in_flight(&key) && !run.must_wait(&setup_key(&volume.name)) {
        run.add_steps(key, vec![Step::PrepareVolume(Box::new(volume))]);
    }

    // If only a refresh fails, the earlier contents are better than none.
    has_failed && prepared.is_some()
}

/// Reports why a volume cannot be planned, unless it only waits for an object to be fetched.
fn report_unresolved(run: &mut PlanRun<'_>, name: &str, error: &VolumeError) {
    if matches!(error, VolumeError::Waiting(_)) {
        return;
    }

    // The backoff limits only the Events. A missing object is used as soon as it appears.
    let key = source_key(name);
    if run.must_wait(&key) {
        return;
    }

    let message = format!("MountVolume.SetUp failed for volume {} : {error}", quote(name));
    run.failed_for(&key, &message, REPORT_INTERVAL_MAX);
    run.event(PodEvent::warning("FailedMount", message));

    // This is called for its side effect: it requests a sync when the backoff ends, which repeats the Event.
    run.must_wait(&key);
}

/// Applies the result of [`Step::PrepareVolume`].
pub(super) fn record_result(run: &mut PlanRun<'_>, volume: &Volume, failure: Option<&str>) {
    let key = setup_key(&volume.name);
    let Some(message) = failure else {
        run.succeeded(&key);
        run.succeeded(&source_key(&volume.name));
        return;
    };

    if matches!(volume.source, Source::Image { .. }) {
        run.event(PodEvent::warning("Failed", message.to_owned()));
        run.failed_for(&key, message, PULL_DELAY_MAX);
        return;
    }

    let reason = if message.starts_with(EXPANSION_FAILED) { "VolumeResizeFailed" } else { "FailedMount" };
    run.event(PodEvent::warning(reason, message.to_owned()));
    run.failed(&key, message);
}

/// Returns whether a container has the volumes that the sandbox did not wait for. Records why if a pull has failed.
pub(super) fn are_ready_for(run: &mut PlanRun<'_>, view: &View<'_>) -> bool {
    let input = run.input;
    let is_missing = |spec: &&api_views::Volume| {
        volume::is_used_by(view.spec, spec.name())
            && !precedes_sandbox(input.pod, spec)
            && !input.observed.volumes.contains_key(spec.name())
    };
    let Some(missing) = input.pod.spec().volumes().iter().find(is_missing) else { return true };

    if let Some(image) = missing.image_opt()
        && let Some(backoff) = run.history.step_backoffs.get(&setup_key(missing.name()))
    {
        let reason = match image.pull_policy() {
            "Never" => "ErrImageNeverPull",
            _ if backoff.failures > 1 => "ImagePullBackOff",
            _ => "ErrImagePull",
        };
        let message = backoff.message.clone();
        run.set_waiting(view, reason, message);
    }

    false
}

/// Cancels the volume steps in flight, which would undo a teardown. Returns whether there are any.
pub(super) fn cancel(run: &mut PlanRun<'_>) -> bool {
    let input = run.input;

    let mut is_busy = false;
    for key in input.in_flight.iter().filter(|key| matches!(key, SequenceKey::Volume(_))) {
        run.urgent(key.clone(), Vec::new(), input.now);
        is_busy = true;
    }

    is_busy
}

/// The backoff key for a volume whose step has failed.
fn setup_key(volume: &str) -> String {
    format!("volume/{volume}")
}

/// The backoff key for a volume whose source cannot be resolved.
fn source_key(volume: &str) -> String {
    format!("volume-source/{volume}")
}
