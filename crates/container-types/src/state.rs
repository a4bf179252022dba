//! The observed state of images, sandboxes and containers, as plain data.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::{ContainerId, PodRef, SandboxId};

/// The runtime's name and version, as shown in the Node status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The name, such as `containerd`.
    pub name: String,
    /// The version, such as `1.6.20`.
    pub version: String,
}

/// A local image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// The full reference, such as `docker.io/library/busybox:latest`.
    pub reference: String,
    /// The manifest digest, as `sha256:...`.
    pub digest: String,
    /// The stored size of its layers, in bytes.
    pub size: u64,
    /// The execution parameters.
    pub config: ImageConfig,
}

/// The execution parameters of an image's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageConfig {
    /// The executable and its leading arguments.
    pub entrypoint: Vec<String>,
    /// The default arguments.
    pub command: Vec<String>,
    /// Environment, as `NAME=value`.
    pub env: Vec<String>,
    /// The working directory.
    pub working_dir: String,
    /// `user` or `user:group`, by name or ID. Empty means root.
    pub user: String,
    /// The signal to use instead of SIGTERM, such as `SIGQUIT`.
    pub stop_signal: Option<String>,
    /// The paths that the image declares with `VOLUME`.
    pub volumes: Vec<String>,
}

/// The state of a pod sandbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sandbox {
    /// The sandbox ID.
    pub id: SandboxId,
    /// The pod that owns it.
    pub pod: PodRef,
    /// The number of earlier sandboxes.
    pub attempt: u32,
    /// Whether its namespaces exist. False after a stop or a reboot.
    pub ready: bool,
    /// When it was created.
    pub created_at: Timestamp,
    /// The labels given at creation.
    pub labels: BTreeMap<String, String>,
}

/// A container and its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    /// The container ID.
    pub id: ContainerId,
    /// The ID of its sandbox.
    pub sandbox: SandboxId,
    /// The pod that owns it.
    pub pod: PodRef,
    /// The container's name in the pod spec.
    pub name: String,
    /// The number of earlier attempts.
    pub attempt: u32,
    /// The full image reference.
    pub image: String,
    /// The image's manifest digest.
    pub image_digest: String,
    /// The digest that the image's name referred to. For a multi-platform image it is that of the index.
    pub repo_digest: String,
    /// When it was created.
    pub created_at: Timestamp,
    /// The current state.
    pub state: ContainerState,
    /// The identity of its first process, if the runtime recorded it.
    pub user: Option<ProcessUser>,
    /// The caller's labels.
    pub labels: BTreeMap<String, String>,
}

/// The user and groups that a process starts with, as in the OCI spec's `process.user`.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProcessUser {
    /// The user ID.
    pub uid: u32,
    /// The primary group ID.
    pub gid: u32,
    /// The supplemental group IDs.
    pub additional_gids: Vec<u32>,
}

/// The state of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContainerState {
    /// Created but not started.
    Created,
    /// The container is running.
    Running {
        /// When it started.
        started_at: Timestamp,
        /// The host PID of its init process.
        pid: u32,
    },
    /// The container has exited.
    Exited(Exit),
}

/// How a container exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    /// The exit code from 0 to 255, or 128 plus the signal number. `None` if the exit was not observed, as after a
    /// reboot.
    pub code: Option<i32>,
    /// Whether the OOM killer killed one of its processes.
    pub oom_killed: bool,
    /// When it started.
    pub started_at: Timestamp,
    /// When it exited, or when an unobserved exit was noticed.
    pub finished_at: Timestamp,
    /// The error, if it failed to start.
    pub message: Option<String>,
}

/// The features that a runtime supports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Features {
    /// The reason, if user namespaces are not supported.
    pub userns_error: Option<String>,
}

/// A hint that a container changed and should be relisted. Events can be lost, duplicated or late.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerEvent {
    /// The container's ID.
    pub container: ContainerId,
}
