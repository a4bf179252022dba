//! Starts, stops, lists and removes containers. [`super::tasks`] manages their processes.

use std::path::PathBuf;
use std::time::Duration;

use containerd_client::services::v1::Container as Record;
use containerd_client::services::v1::snapshots::snapshots_client::SnapshotsClient;
use containerd_client::services::v1::snapshots::{MountsRequest, PrepareSnapshotRequest, RemoveSnapshotRequest};
use containerd_client::types::Mount;
use containerd_client::types::v1::Process;
use jiff::Timestamp;
use nix::sys::signal::Signal;
use tokio::time::timeout;
use tonic::Code;

use super::mounts::anonymous_volumes;
use super::sandbox::blocking;
use super::tasks::{is_alive, is_waiting};
use super::{Containerd, selinux, time};
use crate::labels::{self, Identity};
use crate::{Container, ContainerId, ContainerState, RuntimeError, SandboxId};

impl Containerd {
    /// Returns a container's root filesystem, creating it if it is missing, for example after containerd's garbage
    /// collection.
    pub(super) async fn rootfs(&self, id: &str, chain: &str) -> Result<Vec<Mount>, RuntimeError> {
        let mut snapshots = SnapshotsClient::new(self.channel());
        let snapshotter = self.snapshotter();
        let key = id.to_owned();
        let prepare = PrepareSnapshotRequest {
            snapshotter: snapshotter.clone(),
            key: key.clone(),
            parent: chain.to_owned(),
            labels: Default::default(),
        };

        match snapshots.prepare(self.request(prepare)).await {
            Ok(prepared) => Ok(prepared.into_inner().mounts),
            Err(status) if status.code() == Code::AlreadyExists => {
                let response = snapshots.mounts(self.request(MountsRequest { snapshotter, key })).await;
                Ok(response.map_err(self.call_error("find a root filesystem"))?.into_inner().mounts)
            }
            Err(status) => Err(self.call_error("create a root filesystem")(status)),
        }
    }

    /// Returns the host directory that a container writes to, or `None` if it has no snapshot.
    pub(super) async fn writable_layer_of(&self, id: &ContainerId) -> Result<Option<PathBuf>, RuntimeError> {
        let request = MountsRequest { snapshotter: self.snapshotter(), key: id.to_string() };
        match SnapshotsClient::new(self.channel()).mounts(self.request(request)).await {
            Ok(response) => Ok(layer_dirs(&response.into_inner().mounts).into_iter().next()),
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(self.call_error("find a root filesystem")(status)),
        }
    }

    /// Mounts a container's root filesystem and starts its task. Does nothing if it has already started or exited.
    pub(super) async fn start_container(&self, id: &ContainerId) -> Result<(), RuntimeError> {
        let record = self.existing(id).await?;

        // The start time is recorded after the task is created, and before it is started.
        let task_was_created = record.labels.contains_key(labels::STARTED_AT);
        let has_started = task_was_created && !self.task(id.as_str()).await?.is_some_and(|task| is_waiting(&task));
        if has_started || labels::exit_from_labels(&record.labels).is_some() {
            return Ok(());
        }

        // containerd undoes a cancelled task creation in the background, over several seconds and by ID. It would refuse
        // or destroy another task with that ID.
        if !task_was_created && self.streams(id.as_str()).exists() {
            return Err(RuntimeError::Interrupted(id.to_string()));
        }

        let chain = record.labels.get(labels::IMAGE_CHAIN).cloned().unwrap_or_default();
        let rootfs = self.rootfs(id.as_str(), &chain).await?;
        let rootfs = selinux::label_rootfs(&record, rootfs).await?;
        let rootfs = self.with_idmapped_layers(&record, rootfs).await?;

        let started = self.start_task(&record, rootfs).await;
        // After any other error, a repeated start still needs the mounts.
        if matches!(started, Ok(()) | Err(RuntimeError::Start { .. })) {
            self.remove_idmapped(&record).await?;
        }

        started
    }

    /// Returns a container's record, or fails if there is none.
    pub(super) async fn existing(&self, id: &ContainerId) -> Result<Record, RuntimeError> {
        let missing = || RuntimeError::NotFound { what: "container", id: id.to_string() };
        self.record(id.as_str()).await?.ok_or_else(missing)
    }

    /// Returns a container's record, or fails if its task is not alive.
    pub(super) async fn running_record(&self, id: &ContainerId) -> Result<Record, RuntimeError> {
        let record = self.existing(id).await?;
        if !self.task(id.as_str()).await?.is_some_and(|task| is_alive(&task)) {
            return Err(RuntimeError::Conflict { what: "container", id: id.to_string(), state: "is not running" });
        }

        Ok(record)
    }

    /// Sends a container its stop signal, kills it if it still runs after `grace`, and records the exit. Succeeds if
    /// the container does not exist or has no task.
    pub(super) async fn stop_container(&self, id: &ContainerId, grace: Duration) -> Result<(), RuntimeError> {
        // A start whose caller was dropped may be about to create the task.
        // Taking the lock waits for that start to end.
        drop(self.shared.operations.lock(id.as_str()).await);

        let Some(record) = self.record(id.as_str()).await? else { return Ok(()) };
        let Some(task) = self.task(id.as_str()).await? else { return Ok(()) };

        let mut has_exited = !is_alive(&task);
        // A task that was never started has no program that could shut down gracefully.
        if !has_exited && !grace.is_zero() && !is_waiting(&task) {
            self.signal_once(id, stop_signal(&record)).await?;
            if let Ok(result) = timeout(grace, self.wait(id.as_str())).await {
                result?;
                has_exited = true;
            }
        }

        if !has_exited {
            self.kill(id.as_str(), Signal::SIGKILL as i32, true).await?;
            self.wait(id.as_str()).await?;
        }

        // Read the task before the record. A concurrent `reap` stores the exit before it deletes the task, so one of
        // them has it.
        let task = self.task(id.as_str()).await?;
        if let Some(record) = self.record(id.as_str()).await? {
            self.reap(&record, task.as_ref()).await?;
        }

        Ok(())
    }

    /// Sends the stop signal unless an earlier stop did. Many programs abort their shutdown at a second signal.
    async fn signal_once(&self, id: &ContainerId, signal: i32) -> Result<(), RuntimeError> {
        let container = id.clone();
        let send = |this: Self| async move {
            if !this.shared.signalled.lock().contains(&container) {
                this.kill(container.as_str(), signal, false).await?;
                this.shared.signalled.lock().insert(container);
            }
            Ok(())
        };

        self.run_to_completion(id.as_str(), send).await
    }

    /// Kills a container and removes its streams, mounts, files and record. Succeeds if it does not exist.
    pub(super) async fn remove_container(&self, id: &ContainerId) -> Result<(), RuntimeError> {
        self.stop_container(id, Duration::ZERO).await?;

        // A task that was lost with its shim has not been deleted.
        self.shared.shims.leave(id.as_str()).await;
        self.shared.signalled.lock().remove(id);
        self.remove_streams(id.as_str()).await;

        let record = self.record(id.as_str()).await?.unwrap_or_default();
        self.remove_idmapped(&record).await?;
        self.remove_files(id, record.labels.get(labels::ANONYMOUS_VOLUMES).map(PathBuf::from)).await?;

        // The record goes last, so that an interrupted removal is noticed and repeated.
        self.delete_record(id.as_str()).await?;
        self.suspect_leaks();
        Ok(())
    }

    /// Deletes a container's anonymous volumes and root filesystem.
    pub(super) async fn remove_files(&self, id: &ContainerId, volumes: Option<PathBuf>) -> Result<(), RuntimeError> {
        if let Some(dir) = volumes {
            blocking("remove a container's volumes", move || anonymous_volumes::remove(&dir)).await?;
        }

        let remove = RemoveSnapshotRequest { snapshotter: self.snapshotter(), key: id.to_string() };
        match SnapshotsClient::new(self.channel()).remove(self.request(remove)).await {
            Err(status) if status.code() != Code::NotFound => Err(self.call_error("remove a root filesystem")(status)),
            _ => Ok(()),
        }
    }

    /// Lists the containers of the pod with the UID `pod`, or of all pods.
    pub(super) async fn list_containers(&self, pod: Option<&str>) -> Result<Vec<Container>, RuntimeError> {
        let records = self.records(labels::CONTAINER, pod.map(|uid| (labels::UID, uid))).await?;
        let may_run = |record: &&Record| labels::exit_from_labels(&record.labels).is_none();
        let tasks = self.tasks_of(records.iter().filter(may_run).collect()).await?;

        let mut containers = Vec::with_capacity(records.len());
        for record in records {
            let Some(identity) = Identity::from_labels(&record.labels) else { continue };
            let Some(labels::ContainerIdentity { sandbox, name }) = identity.container.clone() else { continue };

            // A container has no state if it was removed during the listing.
            let Some(state) = self.state(&record, tasks.get(&record.id)).await? else { continue };
            containers.push(container(record, identity, sandbox, name, state));
        }

        Ok(containers)
    }

    /// Returns a container's state, or `None` if its record was removed meanwhile. A newly noticed exit is stored in
    /// the record.
    async fn state(&self, record: &Record, task: Option<&Process>) -> Result<Option<ContainerState>, RuntimeError> {
        if let Some(exit) = labels::exit_from_labels(&record.labels) {
            return Ok(Some(ContainerState::Exited(exit)));
        }

        match task {
            Some(task) if is_waiting(task) => Ok(Some(ContainerState::Created)),
            Some(task) if is_alive(task) => Ok(Some(running(record, task))),
            None if !record.labels.contains_key(labels::STARTED_AT) => Ok(Some(ContainerState::Created)),
            _ => self.confirm_exit(&record.id).await,
        }
    }

    /// Returns the state of a container that seems to have exited, or `None` if its record is gone. The record and the
    /// task were not read atomically, so this reads the task and then the record again. See [`Self::reap`] and
    /// [`Self::start_task`] for the order of their writes.
    async fn confirm_exit(&self, id: &str) -> Result<Option<ContainerState>, RuntimeError> {
        let task = self.task(id).await?;
        let Some(record) = self.record(id).await? else { return Ok(None) };

        match task {
            Some(task) if is_waiting(&task) => Ok(Some(ContainerState::Created)),
            Some(task) if is_alive(&task) => Ok(Some(running(&record, &task))),
            task => Ok(Some(ContainerState::Exited(self.reap(&record, task.as_ref()).await?))),
        }
    }
}

fn running(record: &Record, task: &Process) -> ContainerState {
    let started_at = labels::time(&record.labels, labels::STARTED_AT).unwrap_or_else(clock::now);
    ContainerState::Running { started_at, pid: task.pid }
}

fn container(record: Record, identity: Identity, sandbox: SandboxId, name: String, state: ContainerState) -> Container {
    let image_digest = record.labels.get(labels::IMAGE_DIGEST).cloned().unwrap_or_default();
    // Containers that release 0.2.0 created have no label for the repository digest.
    let repo_digest = record.labels.get(labels::REPO_DIGEST).unwrap_or(&image_digest).clone();

    Container {
        id: ContainerId::from(record.id),
        sandbox,
        pod: identity.pod,
        name,
        attempt: identity.attempt,
        image: record.image,
        repo_digest,
        image_digest,
        created_at: time(record.created_at.as_ref()).unwrap_or(Timestamp::UNIX_EPOCH),
        state,
        user: record.labels.get(labels::PROCESS_USER).and_then(|user| serde_json::from_str(user).ok()),
        labels: identity.caller,
    }
}

/// Returns the image's stop signal if it is valid, and otherwise SIGTERM.
fn stop_signal(record: &Record) -> i32 {
    let named = record.labels.get(labels::STOP_SIGNAL);
    named.and_then(|name| crate::stop_signal::parse(name)).unwrap_or(Signal::SIGTERM as i32)
}

/// Returns the directories of a root filesystem: the writable layer, then the image layers from top to bottom.
pub(super) fn layer_dirs(rootfs: &[Mount]) -> Vec<PathBuf> {
    let mut dirs: Vec<PathBuf> = Vec::new();
    for mount in rootfs {
        let option = |name: &str| mount.options.iter().find_map(|option| option.strip_prefix(name)?.strip_prefix('='));

        if let Some(upper) = option("upperdir") {
            dirs.push(upper.into());
        }
        if let Some(lower) = option("lowerdir") {
            dirs.extend(lower.split(':').map(PathBuf::from));
        }
        if mount.r#type == "bind" {
            dirs.push(PathBuf::from(&mount.source));
        }
    }

    dirs
}
