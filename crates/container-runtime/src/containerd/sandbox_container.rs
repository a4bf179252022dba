//! The sandbox container for shims that run their own kernel or VM, such as gVisor and Kata. Its task starts the kernel
//! in which the pod's containers later run. See ADR 110.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use containerd_client::services::v1::{CreateTaskRequest, StartRequest};
use containerd_client::types::Mount;
use containerd_client::types::v1::Process;
use host_fs::atomic::AtomicFile;
use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::time::timeout;
use tonic::Code;

use super::handlers::{self, RuntimeHandler};
use super::sandbox::blocking;
use super::tasks::{is_alive, is_waiting};
use super::{Containerd, Record};
use crate::{RuntimeError, SandboxId, SandboxSpec, oci, pause};

/// The shared root filesystem under the state directory, and the binary in it.
const ROOT: &str = "pause";
const PROGRAM: &str = "pause";

/// Mount points for the OCI runtime, which cannot create them in a read-only root.
const MOUNT_POINTS: [&str; 4] = ["dev/shm", "etc", "proc", "sys"];

/// How long to wait for a killed sandbox kernel to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

impl Containerd {
    /// Returns the OCI spec of a sandbox container.
    pub(super) fn describe_sandbox(&self, id: &SandboxId, spec: &SandboxSpec, handler: &RuntimeHandler) -> Value {
        let pins = &self.shared.pins;
        let environment = oci::sandbox::SandboxEnv {
            ipc: &pins.ipc(id),
            uts: &pins.uts(id),
            shm: &pins.shm(id),
            program: &format!("/{PROGRAM}"),
            oom_score_adj: self.shared.host.clamp_oom_score_adj(oci::sandbox::OOM_SCORE),
            unified: self.shared.cgroups.is_unified(),
        };
        oci::sandbox::container(id, spec, &environment, handler.allowed_annotations(&spec.annotations))
    }

    /// Starts the sandbox container if its shim needs one and it is not running.
    pub(super) async fn start_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        let Some(record) = self.record(id.as_str()).await?.filter(has_container) else {
            return Ok(());
        };

        match self.task(id.as_str()).await? {
            Some(task) if is_running(&task) => return Ok(()),
            Some(_) => self.end_task(id.as_str()).await?,
            None => {}
        }

        let dir = self.shared.config.state.join(ROOT);
        let source = dir.display().to_string();
        blocking("create the sandbox's root filesystem", move || write_root(&dir)).await?;

        let options = ["rbind", "ro"].map(str::to_owned).to_vec();
        let rootfs = vec![Mount { r#type: "bind".to_owned(), source, options, ..Mount::default() }];
        let create = CreateTaskRequest { container_id: record.id.clone(), rootfs, ..CreateTaskRequest::default() };

        let sandbox_error = |status: tonic::Status| RuntimeError::Sandbox { message: status.message().to_owned() };
        match self.tasks().create(self.request(create)).await {
            Err(status) if status.code() != Code::AlreadyExists => return Err(sandbox_error(status)),
            _ => {}
        }

        let start = StartRequest { container_id: record.id, exec_id: String::new() };
        match self.tasks().start(self.request(start)).await {
            Ok(_) => Ok(()),
            Err(status) => {
                // Clean up, so that the next try starts from scratch.
                let _ = self.end_task(id.as_str()).await;
                Err(sandbox_error(status))
            }
        }
    }

    /// Stops the sandbox container, if there is one.
    pub(super) async fn stop_sandbox_container(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        match self.record(id.as_str()).await?.filter(has_container) {
            Some(_) => self.end_task(id.as_str()).await,
            None => Ok(()),
        }
    }

    /// Kills a task if it is alive, waits for its exit, and deletes it.
    pub(super) async fn end_task(&self, id: &str) -> Result<(), RuntimeError> {
        let Some(task) = self.task(id).await? else { return Ok(()) };
        if is_alive(&task) {
            self.kill(id, Signal::SIGKILL as i32, true).await?;
            let ended = timeout(EXIT_TIMEOUT, self.wait(id)).await;
            // The first `?` is for the timeout, and the second for a failure of the wait.
            ended.map_err(|_| RuntimeError::Sandbox { message: format!("did not exit within {EXIT_TIMEOUT:?}") })??;
        }

        self.delete_task(id).await
    }
}

/// Returns whether a sandbox has a sandbox container.
pub(super) fn has_container(record: &Record) -> bool {
    handlers::needs_sandbox_container(record.runtime.as_ref())
}

/// Returns whether the sandbox container is running, or true if none is needed.
pub(super) fn is_ready(record: &Record, task: Option<&Process>) -> bool {
    !has_container(record) || task.is_some_and(is_running)
}

/// Returns whether a task is alive and has been started. A crash can leave one that was created but never started.
fn is_running(task: &Process) -> bool {
    is_alive(task) && !is_waiting(task)
}

/// Writes the pause root filesystem once. The binary appears atomically.
fn write_root(dir: &Path) -> std::io::Result<()> {
    if dir.join(PROGRAM).exists() {
        return Ok(());
    }

    let unknown = || std::io::Error::other("no pause binary is available for this architecture");
    let program = pause::program::bytes().ok_or_else(unknown)?;

    for mount_point in MOUNT_POINTS {
        fs::create_dir_all(dir.join(mount_point))?;
    }

    // Sandboxes can start concurrently, so each thread writes its own temporary file.
    let temporary = dir.join(format!("{PROGRAM}.{:?}", std::thread::current().id()));
    let mut file = AtomicFile::create_via(&dir.join(PROGRAM), temporary, 0o700)?;
    file.write_all(&program)?;
    file.as_file().set_permissions(fs::Permissions::from_mode(0o755))?;
    file.commit_unsynced()
}
