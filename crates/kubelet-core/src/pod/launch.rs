//! Starts one container: ensures its image, builds its configuration and plans the steps.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use api::gotext::quote;
use api_json::Value;
use api_views::{Container, Pod};
use container_types::{ContainerId, ContainerSpec, Seccomp};
use jiff::Timestamp;

use super::results::{container_backoff_key, report_image_present, start_backoff_key};
use super::run::PlanRun;
use super::view::{AttemptState, IMAGE_LABEL, View};
use super::{resize, restart};
use crate::env::file::EnvFiles;
use crate::env::{self, EnvError};
use crate::event::PodEvent;
use crate::image::{self, Decision};
use crate::observed::{Image, Reference, Sandbox};
use crate::pod_spec::{Kind, strings, target_container_name};
use crate::resize::applied;
use crate::security::SecurityError;
use crate::step::{Hook, Outcome, Prepare, Step, Target};
use crate::text::{expand, later, seconds};
use crate::volume::MountError;
use crate::{probe, resources, security, volume};

/// Seconds for which a failed pull shows as `ErrImagePull` before it shows as `ImagePullBackOff`.
const PULL_ERROR_SECONDS: i64 = 2;

/// The reason why a container's configuration cannot be built. The messages match upstream.
#[derive(Debug, thiserror::Error)]
enum ConfigureError {
    #[error(transparent)]
    Env(#[from] EnvError),
    #[error(transparent)]
    Security(#[from] SecurityError),
    #[error(transparent)]
    Mount(#[from] MountError),
    #[error("unable to find target container {0}")]
    TargetNotFound(String),
}

/// Starts a container that is not running, or records why it is waiting.
pub(super) fn launch(run: &mut PlanRun<'_>, view: &View<'_>, sandbox: &Sandbox) {
    let key = view.key();
    if run.in_flight(&key) || !resize::cgroup_fits(run) || run.must_wait(&container_backoff_key(view.name())) {
        return;
    }

    // An attempt that was already created only needs to be started, unless an earlier start was interrupted.
    if matches!(view.state, AttemptState::Created) && view.is_in(sandbox) {
        if run.must_wait(&start_backoff_key(view.name())) {
            return;
        }
        if run.container_history(view.name()).interrupted != view.attempt() {
            let mut steps = vec![Step::StartContainer(view.target())];
            steps.extend(post_start(run, view, view.target()));
            return run.add_steps(key, steps);
        }
    }

    if restart::backoff(run, view) || !super::volumes::are_ready_for(run, view) {
        return;
    }

    let attempt = next_attempt(run, view);
    let Some(image) = image_of(run, view, attempt) else { return };
    let Some(files) = env_files(run, view, attempt) else { return };

    match configure(run, view, sandbox, attempt, image, &files) {
        Ok(Configured { prepare, spec }) => {
            let target = Target { name: view.name().to_owned(), attempt, id: None };
            let mut steps = vec![
                Step::PrepareContainer { name: view.name().to_owned(), prepare },
                Step::CreateContainer(Box::new(spec)),
                Step::StartContainer(target.clone()),
            ];
            steps.extend(post_start(run, view, target));
            run.add_steps(key, steps);
        }
        // A value that the environment needs is not known yet, which is not a failure.
        Err(ConfigureError::Env(EnvError::Waiting(_))) => {}
        Err(error) => report_config_error(run, view, attempt, &error, &files),
    }
}

/// Records why a container's spec cannot be built. `files` are the env files that were read for this attempt.
fn report_config_error(run: &mut PlanRun<'_>, view: &View<'_>, attempt: u32, error: &ConfigureError, files: &EnvFiles) {
    let message = error.to_string();
    if run.set_waiting(view, "CreateContainerConfigError", message.clone()) {
        report_image_present(run, view.name(), attempt);
        run.event(view.warning("Failed", format!("Error: {message}")));
    }

    if !files.0.is_empty() {
        // Changes to env files trigger no sync, so retry with backoff.
        run.failed(&container_backoff_key(view.name()), &message);
    }
}

/// Pulls the image of a container that waits for its first turn, so that a pod's images are pulled in parallel.
pub(super) fn prefetch_image(run: &mut PlanRun<'_>, view: &View<'_>) {
    if matches!(view.state, AttemptState::Absent) && !run.in_flight(&view.key()) {
        let attempt = next_attempt(run, view);
        image_of(run, view, attempt);
    }
}

/// Returns the container's env files, or `None` while they are being read. They are read again for each attempt.
fn env_files(run: &mut PlanRun<'_>, view: &View<'_>, attempt: u32) -> Option<EnvFiles> {
    let pod_ips = pod_ips(run);
    let files = env::file::referenced_files(&run.sources(&pod_ips), view.spec);
    if files.is_empty() {
        return Some(EnvFiles::default());
    }

    let target = Target { name: view.name().to_owned(), attempt, id: None };
    for result in run.input.results {
        if let Step::ReadEnvFiles { target: reader, .. } = &result.step
            && *reader == target
            && let Outcome::Files(contents) = &result.outcome
        {
            return Some(contents.clone());
        }
    }

    run.add_steps(view.key(), vec![Step::ReadEnvFiles { target, files }]);
    None
}

fn next_attempt(run: &mut PlanRun<'_>, view: &View<'_>) -> u32 {
    let after = view.attempt().map_or(0, |attempt| attempt.saturating_add(1));
    run.container_history(view.name()).attempts.max(after)
}

/// Returns the pod's IP addresses, which are the node's for host networking.
pub(super) fn pod_ips(run: &PlanRun<'_>) -> Vec<IpAddr> {
    if run.input.pod.spec().host_network() {
        return run.input.node.addresses.clone();
    }

    run.input.observed.network.as_ref().map(|network| network.addresses.clone()).unwrap_or_default()
}

fn post_start(run: &PlanRun<'_>, view: &View<'_>, target: Target) -> Option<Step> {
    let handler = view.spec.lifecycle().post_start_opt()?;
    let action = probe::hook(handler, view.spec, pod_ips(run).first().copied());
    Some(Step::RunHook { target, hook: Hook::PostStart, action, timeout: None })
}

/// Returns the image if it is usable. Otherwise plans a pull or records why the container is waiting.
fn image_of<'a>(run: &mut PlanRun<'a>, view: &View<'_>, attempt: u32) -> Option<&'a Image> {
    let reference = view.spec.image();
    let present = run.input.observed.images.get(reference);
    let pulled = run.container_history(view.name()).pulled_for == Some(attempt);
    let backoff = run.history.images.get(reference);

    match image::decide(view.spec, present, pulled, backoff, run.input.now) {
        Decision::Present => return present,
        Decision::Pull => pull(run, view, attempt),
        Decision::Wait { reason, message, until } => {
            if reason == "ImagePullBackOff"
                && let Some(shown_until) = pull_error_shown_until(run, view)
            {
                run.wake(shown_until);
            } else {
                wait(run, view, reason, message);
            }
            if let Some(until) = until {
                run.wake(until);
            }
        }
    }

    None
}

/// Returns until when the status keeps showing `ErrImagePull`, if it shows that now.
fn pull_error_shown_until(run: &PlanRun<'_>, view: &View<'_>) -> Option<Timestamp> {
    let (reason, _) = run.history.containers.get(view.name())?.waiting.as_ref()?;
    let failed_at = run.history.images.get(view.spec.image())?.last_at?;
    let until = later(failed_at, seconds(PULL_ERROR_SECONDS));

    (reason == "ErrImagePull" && until > run.input.now).then_some(until)
}

/// Plans a pull of the container's image, and reports it in an event.
fn pull(run: &mut PlanRun<'_>, view: &View<'_>, attempt: u32) {
    let reference = view.spec.image();
    warn_missing_secrets(run);
    run.event(view.normal("Pulling", format!("Pulling image {}", quote(reference))));

    let named = run.input.pod.spec().image_pull_secrets().iter().map(|secret| secret.name().to_owned());
    let secrets = named.filter(|name| !name.is_empty());
    let step = Step::PullImage {
        reference: reference.to_owned(),
        container: view.name().to_owned(),
        attempt,
        secrets: secrets.collect(),
        any: image::policy(view.spec) == "IfNotPresent" && !run.input.observed.images.contains_key(reference),
    };
    run.add_steps(view.key(), vec![step]);
}

/// Warns about missing pull secrets in upstream's wording. The pull proceeds without them.
pub(super) fn warn_missing_secrets(run: &mut PlanRun<'_>) {
    let named = run.input.pod.spec().image_pull_secrets().iter().map(|secret| secret.name());
    let is_missing = |name: &&str| matches!(run.input.references.secret(name), Reference::Missing);
    let mut missing: Vec<&str> = named.filter(is_missing).collect();
    missing.sort_unstable();

    if !missing.is_empty() {
        let text = format!(
            "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
            missing.join(", ")
        );
        run.event(PodEvent::warning("FailedToRetrieveImagePullSecret", text));
    }
}

/// Records why a container waits for its image.
fn wait(run: &mut PlanRun<'_>, view: &View<'_>, reason: &'static str, message: String) {
    if !run.set_waiting(view, reason, message.clone()) {
        return;
    }

    let cause = match reason {
        "ImagePullBackOff" => view.normal("BackOff", format!("Back-off pulling image {}", quote(view.spec.image()))),
        "InvalidImageName" => view.warning("InspectFailed", message),
        other => view.warning(other, message),
    };

    run.event(cause);
    run.event(view.warning("Failed", format!("Error: {reason}")));
}

/// A container's spec, and what must exist before it is created.
struct Configured {
    prepare: Vec<Prepare>,
    spec: ContainerSpec,
}

/// Builds the runtime's spec for one attempt of a container, and lists the host files that must be prepared first.
fn configure(
    run: &mut PlanRun<'_>,
    view: &View<'_>,
    sandbox: &Sandbox,
    attempt: u32,
    image: &Image,
    files: &EnvFiles,
) -> Result<Configured, ConfigureError> {
    let input = run.input;
    let pod = input.pod;
    let node = input.node;
    let container = view.spec;

    let pod_ips = pod_ips(run);
    let sources = run.sources(&pod_ips);
    let (env, events) = env::resolve(&sources, files, container)?;

    let seccomp = if node.config.seccomp_default { Seccomp::RuntimeDefault } else { Seccomp::Unconfined };
    let mut security = security::resolve(pod, container, &image.user, seccomp)?;
    security.groups.extend(security::volume_groups(input.references));

    let is_first_in_sandbox = input.observed.containers.iter().all(|other| other.sandbox != sandbox.id);
    let new_container = volume::NewContainer { spec: container, attempt, env: &env, is_first_in_sandbox };
    let mounts = volume::mounts(&sources, new_container)?;
    for event in events.into_iter().chain(mounts.events) {
        run.event(event);
    }

    let pid_target = pid_target(run, container)?;
    let value_of = |name: &str| env.0.iter().find(|(variable, _)| variable == name).map(|(_, value)| value.as_str());
    let expanded = |args: &[Value]| strings(args).iter().map(|arg| expand(arg, value_of)).collect();
    let container_dir = node.pods_dir.join(pod.metadata().uid()).join(volume::CONTAINERS).join(container.name());

    let spec = ContainerSpec {
        sandbox: sandbox.id.clone(),
        name: container.name().to_owned(),
        attempt,
        image: image.reference.clone(),
        command: expanded(container.command()),
        args: expanded(container.args()),
        working_dir: Some(PathBuf::from(container.working_dir())).filter(|dir| !dir.as_os_str().is_empty()),
        mounts: mounts.mounts,
        devices: mounts.devices,
        cdi_devices: Vec::new(),
        cdi_mounts: Vec::new(),
        anonymous_volumes_dir: Some(container_dir.join(format!("{attempt}.volumes"))),
        hostname: volume::hostname(pod, node),
        hooks: Vec::new(),
        resources: resources::container_resources(pod, container, node.memory_bytes, node.pids_max),
        security,
        pid_target,
        tty: container.tty(),
        stdin: container.stdin(),
        stdin_once: container.stdin_once(),
        log_path: Some(log_path(run, container.name(), attempt)),
        log_limits: Some((node.config.container_logs.bytes_max, node.config.container_logs.files_max)),
        labels: labels(pod, view),
        env,
    };
    Ok(Configured { prepare: mounts.prepare, spec })
}

/// Returns the ID of the container whose PID namespace an ephemeral container joins.
fn pid_target(run: &PlanRun<'_>, container: &Container) -> Result<Option<ContainerId>, ConfigureError> {
    let target = target_container_name(container);
    if target.is_empty() {
        return Ok(None);
    }

    let attempts = run.input.observed.containers.iter().filter(|candidate| candidate.name == target);
    match attempts.max_by_key(|candidate| candidate.attempt) {
        Some(newest) => Ok(Some(newest.id.clone())),
        None => Err(ConfigureError::TargetNotFound(target.to_owned())),
    }
}

fn labels(pod: &Pod, view: &View<'_>) -> BTreeMap<String, String> {
    let kind = match view.kind {
        Kind::Init => "init",
        Kind::Main => "main",
        Kind::Ephemeral => "ephemeral",
    };

    let mut labels = BTreeMap::from([
        (IMAGE_LABEL.to_owned(), view.spec.image().to_owned()),
        ("mesh/kind".to_owned(), kind.to_owned()),
    ]);
    labels.extend(applied::label(pod, view.spec));
    labels
}

/// Returns the log path of a container attempt.
pub(super) fn log_path(run: &PlanRun<'_>, container: &str, attempt: u32) -> PathBuf {
    let meta = run.input.pod.metadata();
    let dir = run.input.node.logs_dir.join(format!("{}_{}_{}", meta.namespace(), meta.name(), meta.uid()));
    dir.join(container).join(format!("{attempt}.log"))
}
