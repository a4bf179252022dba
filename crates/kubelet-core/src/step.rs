//! The steps that a plan consists of. Executing them requires no further decisions.
//!
//! Step sequences run concurrently. The steps within a [`StepSequence`] run in order, and the first failure ends it. At
//! most one sequence per key is in flight. The executor plans again after each sequence, passing in the results. A plan
//! may repeat a sequence that is already in flight.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use container_types::{ContainerId, ContainerSpec, Resources, SandboxId, SandboxSpec};
use jiff::Timestamp;

use crate::env::file::{EnvFile, EnvFiles};
use crate::observed::Image;
use crate::probe::Check;
use crate::volume::Volume;

/// The error of [`Step::StartContainer`] if an earlier try did not finish, for example because Mesh was killed.
pub const START_INTERRUPTED: &str = "the container's start was interrupted, so it will be created again";

/// Steps that run in order.
#[derive(Clone, Debug, PartialEq)]
pub struct StepSequence {
    /// Identifies what the steps act on.
    pub key: SequenceKey,
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// Controls preemption. A sequence in flight with the same key keeps running if its deadline is the same or
    /// earlier. Otherwise it is cancelled and this one runs. `None` never preempts. A sequence without steps only
    /// cancels, which counts as completing.
    pub deadline: Option<Timestamp>,
    /// Repeats the sequence this long after it started, as long as its result changes nothing and no new plan is made.
    pub repeat_after: Option<Duration>,
}

/// Identifies what a step sequence acts on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub enum SequenceKey {
    /// Network, sandbox and teardown.
    Pod,
    /// The lifecycle of the named container.
    Container(String),
    /// A probe of the named container.
    Probe(String, crate::probe::ProbeKind),
    /// Reading termination messages and removing exited attempts of the named container.
    Ended(String),
    /// Setting up or refreshing the named volume.
    Volume(String),
    /// Resizing running containers.
    Resize,
}

/// One action of the kubelet. Every step is idempotent.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Sets up or refreshes a volume, and records it in [`crate::observed::Volumes`].
    PrepareVolume(Box<Volume>),
    /// Asks DRA drivers to prepare the devices that the pod claims.
    PrepareClaims,
    /// Asks DRA drivers to unprepare the pod's devices.
    ReleaseClaims,
    /// Sets up the pod's network namespace.
    AttachNetwork,
    /// Creates a sandbox.
    RunSandbox {
        /// The sandbox to create. The agent fills in `handler` and `namespaces.users`, which require I/O to resolve.
        spec: Box<SandboxSpec>,
        /// The RuntimeClass. Empty means the default runtime.
        runtime_class: String,
    },
    /// Pulls an image. Produces [`Outcome::Pulled`].
    PullImage {
        /// The image reference, as written in the pod spec.
        reference: String,
        /// The container that needs the image.
        container: String,
        /// The container's attempt.
        attempt: u32,
        /// Names of the image pull Secrets (`kubernetes.io/dockerconfigjson`).
        secrets: Vec<String>,
        /// Whether any image with this name is acceptable, so that it may be fetched from other nodes.
        any: bool,
    },
    /// Reads a container's env files. Produces [`Outcome::Files`].
    ReadEnvFiles {
        /// The container.
        target: Target,
        /// The files to read.
        files: Vec<EnvFile>,
    },
    /// Creates the files and mounts that a container needs.
    PrepareContainer {
        /// The container's name.
        name: String,
        /// The preparations, in order.
        prepare: Vec<Prepare>,
    },
    /// Creates a container.
    CreateContainer(Box<ContainerSpec>),
    /// Starts a container.
    StartContainer(Target),
    /// Changes a running container's resources.
    ResizeContainer {
        /// The container.
        target: Target,
        /// The new cgroup settings.
        resources: Resources,
        /// A label to set on the container, replacing its old value.
        label: Option<(String, String)>,
    },
    /// Sets the limits of the pod cgroup.
    SetPodResources {
        /// The pod cgroup, which is created if missing.
        cgroup: PathBuf,
        /// The cgroup settings.
        resources: Resources,
    },
    /// Changes the limits of a running pod's cgroup. Fails if the pod uses more memory than the new limit.
    ResizePod {
        /// The pod cgroup.
        cgroup: PathBuf,
        /// The new cgroup settings.
        resources: Resources,
        /// The allocation that this step finishes applying. `None` if the step only widens the cgroup.
        completes: Option<BTreeMap<String, crate::resize::Resources>>,
    },
    /// Sends a container its stop signal, kills it at the deadline, and waits for it to exit.
    StopContainer {
        /// The container.
        target: Target,
        /// When to kill it.
        deadline: Timestamp,
        /// Minimum time between the stop signal and SIGKILL.
        grace_min: Duration,
    },
    /// Removes an exited container, and its log if `log` is given.
    RemoveContainer {
        /// The container.
        target: Target,
        /// The log to remove.
        log: Option<PathBuf>,
    },
    /// Kills everything in a sandbox and releases its namespaces.
    StopSandbox {
        /// The sandbox ID.
        id: SandboxId,
    },
    /// Removes a sandbox and its containers.
    RemoveSandbox {
        /// The sandbox ID.
        id: SandboxId,
    },
    /// Tears down the pod's network.
    DetachNetwork,
    /// Unmounts and removes `<pods_dir>/<uid>`, except for the history file.
    RemoveVolumes,
    /// Runs a lifecycle hook.
    RunHook {
        /// The container.
        target: Target,
        /// The kind of hook.
        hook: Hook,
        /// The action to run.
        action: HookAction,
        /// The timeout, if any.
        timeout: Option<Duration>,
    },
    /// Runs a probe. Produces [`Outcome::Probed`].
    Probe {
        /// The container.
        target: Target,
        /// The kind of probe.
        probe_kind: crate::probe::ProbeKind,
        /// The action to run.
        check: Check,
        /// The timeout.
        timeout: Duration,
    },
    /// Reads a container's termination message. Produces [`Outcome::Text`].
    ReadTerminationMessage {
        /// The container.
        target: Target,
        /// The file on the host.
        file: PathBuf,
        /// Maximum number of bytes in the message.
        bytes_max: usize,
        /// The log whose tail is used if the file is empty, up to [`LOG_LINES_MAX`] lines and [`LOG_BYTES_MAX`] bytes.
        log: Option<PathBuf>,
    },
    /// Deletes the Pod from the API with a grace period of 0 and a UID precondition.
    ConfirmDeletion {
        /// The pod's UID.
        uid: String,
    },
}

/// Maximum log lines used as a termination message, as upstream.
pub const LOG_LINES_MAX: usize = 80;

/// Maximum log bytes used as a termination message, as upstream.
pub const LOG_BYTES_MAX: usize = 2048;

/// Identifies one attempt of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target {
    /// The container's name.
    pub name: String,
    /// The number of earlier attempts.
    pub attempt: u32,
    /// The container ID. `None` means the container that an earlier step in the sequence created.
    pub id: Option<ContainerId>,
}

impl Target {
    pub(crate) fn of(container: &container_types::Container) -> Self {
        Self { name: container.name.clone(), attempt: container.attempt, id: Some(container.id.clone()) }
    }
}

/// A prerequisite for creating a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Prepare {
    /// A file. Parent directories are created.
    File {
        /// The absolute path.
        path: PathBuf,
        /// The contents.
        text: String,
        /// The file mode.
        mode: u32,
        /// Whether to rewrite an existing file.
        overwrite: bool,
    },
    /// A `hostPath` without a type, which is created as a directory if it is missing.
    HostPath(PathBuf),
    /// A mount point inside a volume with generated files.
    MountPoint {
        /// The directory that the container mounts.
        root: PathBuf,
        /// The mount point, relative to `root`.
        path: PathBuf,
        /// What will be mounted there. It decides between a directory and a file.
        source: PathBuf,
    },
    /// A `subPath` of a volume that containers can modify at any time. It is resolved once without leaving `root`,
    /// created as a directory if missing, and bind-mounted at `pin`. The container mounts `pin`, because the path could
    /// later be redirected.
    SubPath {
        /// The volume's directory.
        root: PathBuf,
        /// The path relative to `root`, without `..`.
        path: PathBuf,
        /// The bind mount point, in a directory that no container can write to.
        pin: PathBuf,
        /// The error to report on failure. It reveals nothing about the host.
        error_message: String,
    },
}

/// The kind of a lifecycle hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    /// Runs after the container starts.
    PostStart,
    /// Runs before the container is stopped.
    PreStop,
}

/// The action of a lifecycle hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HookAction {
    /// The same action as a probe. Any HTTP response is a success.
    Check(Check),
    /// Sleep for the duration.
    Sleep(Duration),
}

/// The result of a step. It is passed to the next plan once, and losing it is harmless.
#[derive(Clone, Debug, PartialEq)]
pub struct StepResult {
    /// The step that ran.
    pub step: Step,
    /// When the step started.
    pub started_at: Timestamp,
    /// When the step finished.
    pub finished_at: Timestamp,
    /// The outcome.
    pub outcome: Outcome,
}

/// The outcome of a step.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The step succeeded.
    Done,
    /// The step failed.
    Failed {
        /// The error message shown to users.
        message: String,
    },
    /// An HTTPS hook succeeded over HTTP, because its server does not use TLS.
    HttpFallback,
    /// The image was pulled.
    Pulled(Image),
    /// The result of a probe.
    Probed(crate::probe::ProbeResult),
    /// The text that was read.
    Text(String),
    /// The env files that were read.
    Files(EnvFiles),
}
