//! Runs the commands that a pod's annotations request before and after a backup of its volumes (ADR 118).

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::kinds::pod::{POD, is_terminal};
use api::meta;
use api_json::json;
use api_views::{Pod, VolumeMount};
use apiserver::ApiError;
use auth::backup_hook::{self, CONTAINER};
pub(super) use auth::backup_hook::{POST, PRE};
use container_runtime::{Container, ContainerState, RuntimeError};
use kubelet::prober::{ExecError, ExecOutput, Prober};
use tokio::time::timeout;
use tracing::warn;

use super::{KubeletHandles, Worker};

/// A hook is killed after this time.
const HOOK_TIMEOUT: Duration = Duration::from_secs(3600);

/// How long a hook waits for its audit record. It covers the timeout of one unresponsive voter.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The reason that a hook failed. It is published in Events, so it must never contain the hook's output.
#[derive(Debug, thiserror::Error)]
enum HookError {
    #[error("no container mounts the volume; set {CONTAINER}")]
    NoContainer,
    #[error("container {0} is not running")]
    NotRunning(String),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error("it was not run, because it could not be audited: {0}")]
    NotAudited(ApiError),
    #[error("it could not be run: {0}")]
    Exec(ExecError),
    #[error("it did not finish within {HOOK_TIMEOUT:?}")]
    TimedOut,
    #[error("it exited with {code}; its output is in {path} on node {node}")]
    Exited { code: i32, path: PathBuf, node: String },
    #[error("it exited with {code}, and its output could not be saved: {cause}")]
    ExitedWithoutOutput { code: i32, cause: io::Error },
}

/// One hook of one pod.
struct Hook<'a> {
    kubelet: &'a KubeletHandles,
    node: &'a str,
    pod: &'a Pod,
    /// [`PRE`] or [`POST`].
    annotation: &'a str,
    container: Option<&'a str>,
    command: Vec<String>,
}

impl Worker {
    /// Runs one of the hooks in each pod of the volume that has it. Returns whether any did.
    ///
    /// A post hook undoes a pre hook, so it runs even if the task was stopped or another pod's post hook failed.
    pub(super) fn run_hooks(&self, annotation: &str) -> io::Result<bool> {
        let is_post = annotation == POST;
        // Waiting for the kubelet fails once the task is stopped.
        let kubelet = if is_post { self.runner.kubelet.as_ref() } else { self.kubelet()? };
        let Some(kubelet) = kubelet else { return Ok(false) };

        let mut has_run = false;
        let mut failures = Vec::new();
        for pod in self.pods(kubelet).iter().filter(|pod| !is_terminal(pod)) {
            let Some(text) = backup_hook::text(pod, annotation) else { continue };
            let pod = Pod::of(pod);
            let container = self.hook_container(pod);
            let node = &self.runner.node.name;
            let hook = Hook { kubelet, node, pod, annotation, container, command: parse_command(text) };

            if !is_post {
                self.bridge.block_on(hook.run())?;
            } else if let Err(error) = self.bridge.runtime.block_on(hook.run()) {
                failures.push(error.to_string());
            }
            has_run = true;
        }

        if !failures.is_empty() {
            return Err(io::Error::other(failures.join("; ")));
        }
        Ok(has_run)
    }

    /// Returns the name of the container in which a pod's hooks run.
    fn hook_container<'a>(&self, pod: &'a Pod) -> Option<&'a str> {
        if let Some(name) = meta::annotation(pod.as_value(), CONTAINER) {
            return Some(name);
        }

        let is_backed_up = |mount: &VolumeMount| self.volume_names(pod).any(|name| name == mount.name());
        let container =
            pod.spec().containers().iter().find(|container| container.volume_mounts().iter().any(is_backed_up))?;
        container.name_opt()
    }
}

impl Hook<'_> {
    async fn run(&self) -> io::Result<()> {
        let result = timeout(HOOK_TIMEOUT, self.execute()).await.unwrap_or(Err(HookError::TimedOut));
        let pod = self.pod.metadata().name();
        result.map_err(|error| io::Error::other(format!("{} of pod {pod} failed: {error}", self.annotation)))
    }

    async fn execute(&self) -> Result<(), HookError> {
        let container = self.running_container().await?;
        self.audit(&container.name).await?;

        let prober = Prober { runtime: &*self.kubelet.runtime, container: container.id };
        let ExecOutput { code, output } = prober.exec(&self.command).await.map_err(HookError::Exec)?;

        let path = self.output_path();
        match save_output(&path, &output) {
            _ if code == 0 => Ok(()),
            Ok(()) => Err(HookError::Exited { code, path, node: self.node.to_owned() }),
            Err(cause) => Err(HookError::ExitedWithoutOutput { code, cause }),
        }
    }

    async fn running_container(&self) -> Result<Container, HookError> {
        let name = self.container.ok_or(HookError::NoContainer)?;
        let containers = self.kubelet.runtime.containers_of_pod(self.pod.metadata().uid()).await?;

        containers
            .into_iter()
            .find(|container| container.name == name && matches!(container.state, ContainerState::Running { .. }))
            .ok_or_else(|| HookError::NotRunning(name.to_owned()))
    }

    /// Reports the run to a voter, which records it in the audit log as an exec.
    async fn audit(&self, container: &str) -> Result<(), HookError> {
        let namespace = self.pod.metadata().namespace();
        let pod = self.pod.metadata().name();
        let report = json!({ "hook": self.annotation, "container": container, "command": self.command });

        let reporting = self.kubelet.api.create_subresource(&POD, namespace, pod, "exec", &report);
        let error = match timeout(AUDIT_TIMEOUT, reporting).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error,
            Err(_) => ApiError::unavailable("no voter responded"),
        };

        if self.annotation == PRE {
            return Err(HookError::NotAudited(error));
        }

        warn!(%error, namespace, pod, container, hook = self.annotation, "running a backup hook that was not audited");
        Ok(())
    }

    /// Returns the file with the output of the last run. It is deleted with the pod.
    fn output_path(&self) -> PathBuf {
        let name = if self.annotation == PRE { "pre-backup-hook.log" } else { "post-backup-hook.log" };
        self.kubelet.pods_dir.join(self.pod.metadata().uid()).join(name)
    }
}

/// Writes a file that only the node's administrator can read, because the output can contain the pod's Secrets.
fn save_output(path: &Path, output: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(output.as_bytes())
}

/// A JSON array is a program and its arguments. Any other text is a shell command.
fn parse_command(text: &str) -> Vec<String> {
    serde_json::from_str(text).unwrap_or_else(|_| ["/bin/sh", "-c", text].map(str::to_owned).into())
}
