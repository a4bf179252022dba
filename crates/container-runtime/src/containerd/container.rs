//! Creates, starts, stops, lists and removes containers. [`super::tasks`] manages their processes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use containerd_client::services::v1::Container as Record;
use containerd_client::services::v1::container::Runtime;
use containerd_client::services::v1::snapshots::snapshots_client::SnapshotsClient;
use containerd_client::services::v1::snapshots::{MountsRequest, PrepareSnapshotRequest, RemoveSnapshotRequest};
use containerd_client::types::Mount;
use containerd_client::types::v1::Process;
use jiff::Timestamp;
use nix::sys::signal::Signal;
use prost_types::Any;
use tokio::time::timeout;
use tonic::Code;

use super::images::LocalImage;
use super::sandbox::{SPEC_TYPE, blocking};
use super::sandbox_container::has_container;
use super::tasks::{is_alive, is_waiting};
use super::{Containerd, handlers, time};
use crate::labels::{self, Identity};
use crate::{
    Container, ContainerId, ContainerSpec, ContainerState, Namespaces, RuntimeError, SandboxId, UserNamespaceSpec,
    layers, oci,
};

/// Maximum bytes read from an image's `/etc/passwd` and `/etc/group`.
const USERS_BYTES_MAX: u64 = 1 << 20;

impl Containerd {
    pub(super) async fn create_container(&self, spec: &ContainerSpec) -> Result<ContainerId, RuntimeError> {
        let id = ContainerId::of(&spec.sandbox, &spec.name, spec.attempt);
        if self.record(id.as_str()).await?.is_some() {
            return Ok(id);
        }
        let sandbox = self.record(spec.sandbox.as_str()).await?;
        let missing = || RuntimeError::NotFound { what: "sandbox", id: spec.sandbox.to_string() };
        let sandbox = sandbox.ok_or_else(missing)?;
        if !self.shared.pins.is_intact(&spec.sandbox) {
            let id = spec.sandbox.to_string();
            return Err(RuntimeError::Conflict { what: "sandbox", id, state: "is stopped" });
        }
        let image = self.find_image(&spec.image).await?;
        let image = image.ok_or_else(|| RuntimeError::ImageMissing(spec.image.clone()))?;
        let rootfs = self.rootfs(id.as_str(), &image.chain).await?;
        let (passwd, group) = blocking("read an image's users", move || Ok(users(&rootfs))).await?;
        let mut user = oci::resolve(spec.security.user, &image.image.config.user, &passwd, &group)?;
        user.gid = spec.security.group.filter(|_| spec.security.user.is_none()).unwrap_or(user.gid);
        let namespaces = namespaces(&sandbox)?;
        let shared = (namespaces.shared_pid && has_container(&sandbox)).then_some(sandbox.id.as_str());
        let pid_namespace = match spec.pid_target.as_ref().map(ContainerId::as_str).or(shared) {
            Some(other) => Some(self.process_namespace(other).await?),
            None => None,
        };
        let record = match &namespaces.users {
            Some(users) => {
                let spec = self.with_idmapped_volumes(&id, spec, users).await?;
                self.container_record(&id, &spec, (&sandbox, &namespaces), &image, (user, pid_namespace))?
            }
            None => self.container_record(&id, spec, (&sandbox, &namespaces), &image, (user, pid_namespace))?,
        };
        self.create_record(record).await?;
        Ok(id)
    }

    fn container_record(
        &self,
        id: &ContainerId,
        spec: &ContainerSpec,
        (sandbox, namespaces): (&Record, &Namespaces),
        image: &LocalImage,
        (user, pid_namespace): (oci::ResolvedUser, Option<PathBuf>),
    ) -> Result<Record, RuntimeError> {
        let identity = Identity::from_labels(&sandbox.labels).ok_or_else(|| not_ours(sandbox))?;
        let cgroup = sandbox.labels.get(labels::CGROUP).ok_or_else(|| not_ours(sandbox))?;
        let cgroup = Path::new(cgroup).join(id.as_str());
        let (pins, of) = (&self.shared.pins, &spec.sandbox);
        let mut oci_spec = oci::container(&oci::Input {
            spec,
            image: &image.image.config,
            user,
            namespaces,
            ipc: pins.ipc(of),
            uts: pins.uts(of),
            shm: pins.shm(of),
            pid: pid_namespace.or_else(|| namespaces.shared_pid.then(|| pins.pid(of))),
            cgroup: &cgroup,
            cgroup_unified: self.shared.cgroups.is_unified(),
            has_huge_pages: self.shared.cgroups.has_huge_pages(),
            has_swap: cgroup.parent().is_some_and(|of_pod| self.shared.cgroups.has_swap(of_pod)),
            host: &self.shared.host,
            devices: match spec.security.privileged && !sandbox.labels.contains_key(labels::HIDES_DEVICES) {
                true => oci::devices::of_host(Path::new("/dev"))?,
                false => oci::devices::of_caller(&spec.devices)?,
            },
        })?;
        if has_container(sandbox) {
            let of = sandbox.spec.as_ref().map(|spec| spec.value.as_slice()).unwrap_or_default();
            let of = serde_json::from_slice(of).unwrap_or_default();
            oci_spec["annotations"] = oci::sandbox::container_annotations(&of, &spec.name, &image.image.reference);
        }
        let identity = Identity {
            attempt: spec.attempt,
            container: Some((of.clone(), spec.name.clone())),
            caller: spec.labels.clone(),
            ..identity
        };
        let mut labels = identity.to_labels();
        labels.extend(labels::process_user(&oci_spec));
        let mut set_label = |key: &str, value: String| labels.insert(key.to_owned(), value);
        set_label(labels::CGROUP, cgroup.display().to_string());
        set_label(labels::IMAGE_CHAIN, image.chain.clone());
        set_label(labels::IMAGE_DIGEST, image.image.digest.clone());
        if let Some(path) = &spec.log_path {
            set_label(labels::LOG_PATH, path.display().to_string());
        }
        if let Some((bytes, files)) = spec.log_limits {
            set_label(labels::LOG_LIMITS, format!("{bytes}/{files}"));
        }
        if let Some(users) = &namespaces.users {
            set_label(labels::USERS, serde_json::to_string(users).expect("the path is valid UTF-8"));
        }
        if spec.tty {
            set_label(labels::TTY, true.to_string());
        }
        if spec.stdin {
            set_label(labels::STDIN, if spec.stdin_once { labels::STDIN_ONCE } else { labels::STDIN_OPEN }.to_owned());
        }
        if let Some(signal) = &image.image.config.stop_signal {
            set_label(labels::STOP_SIGNAL, signal.clone());
        }
        Ok(Record {
            id: id.to_string(),
            labels,
            image: image.image.reference.clone(),
            runtime: Some(self.runtime_of(sandbox, namespaces.users.as_ref())?),
            spec: Some(Any { type_url: SPEC_TYPE.to_owned(), value: oci_spec.to_string().into_bytes() }),
            snapshotter: self.snapshotter(),
            snapshot_key: id.to_string(),
            ..Record::default()
        })
    }

    /// Returns the runtime for a sandbox's containers.
    fn runtime_of(&self, sandbox: &Record, users: Option<&UserNamespaceSpec>) -> Result<Runtime, RuntimeError> {
        if let Some(runtime) = sandbox.runtime.as_ref().filter(|_| has_container(sandbox)) {
            return Ok(runtime.clone());
        }
        let handler = sandbox.labels.get(labels::HANDLER).map(String::as_str).unwrap_or_default();
        let runtime = match &sandbox.runtime {
            // A change of the default handler applies only to new sandboxes.
            Some(runtime) if handler.is_empty() => runtime.clone(),
            _ => {
                let found = handlers::find(&self.shared.config.config, &self.shared.installed, handler);
                found.map_err(RuntimeError::NoHandler)?.runtime()
            }
        };
        Ok(match users {
            Some(users) => Runtime { options: Some(handlers::with_io_owner(runtime.options, users.first)), ..runtime },
            None => runtime,
        })
    }

    /// Returns the PID namespace of a running container.
    async fn process_namespace(&self, id: &str) -> Result<PathBuf, RuntimeError> {
        let gone = || RuntimeError::Conflict { what: "container", id: id.to_string(), state: "is not running" };
        let process = self.task(id).await?.ok_or_else(gone)?;
        Ok(Path::new("/proc").join(process.pid.to_string()).join("ns/pid"))
    }

    /// Returns a container's root filesystem, creating it if it is missing, for example after containerd's garbage
    /// collection.
    async fn rootfs(&self, id: &str, chain: &str) -> Result<Vec<Mount>, RuntimeError> {
        let mut snapshots = SnapshotsClient::new(self.channel());
        let (snapshotter, key) = (self.snapshotter(), id.to_owned());
        let (parent, labels) = (chain.to_owned(), Default::default());
        let prepare = PrepareSnapshotRequest { snapshotter: snapshotter.clone(), key: key.clone(), parent, labels };
        match snapshots.prepare(self.request(prepare)).await {
            Ok(prepared) => Ok(prepared.into_inner().mounts),
            Err(status) if status.code() == Code::AlreadyExists => {
                let there = snapshots.mounts(self.request(MountsRequest { snapshotter, key })).await;
                Ok(there.map_err(self.call_error("find a root filesystem"))?.into_inner().mounts)
            }
            Err(status) => Err(self.call_error("create a root filesystem")(status)),
        }
    }

    pub(super) async fn writable_layer_of(&self, id: &ContainerId) -> Result<Option<PathBuf>, RuntimeError> {
        let request = MountsRequest { snapshotter: self.snapshotter(), key: id.to_string() };
        match SnapshotsClient::new(self.channel()).mounts(self.request(request)).await {
            Ok(there) => Ok(layer_dirs(&there.into_inner().mounts).into_iter().next()),
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(self.call_error("find a root filesystem")(status)),
        }
    }

    pub(super) async fn start_container(&self, id: &ContainerId) -> Result<(), RuntimeError> {
        let record = self.existing(id).await?;
        // The start time is recorded after the task is created, and before it is started.
        let was_created = record.labels.contains_key(labels::STARTED_AT);
        let has_started = was_created && !self.task(id.as_str()).await?.is_some_and(|task| is_waiting(&task));
        if has_started || labels::exit_from_labels(&record.labels).is_some() {
            return Ok(());
        }
        // containerd undoes a cancelled task creation in the background, over several seconds and by ID. It would refuse
        // or destroy another task with that ID.
        if !was_created && self.streams(id.as_str()).exists() {
            return Err(RuntimeError::Interrupted(id.to_string()));
        }
        let chain = record.labels.get(labels::IMAGE_CHAIN).cloned().unwrap_or_default();
        let rootfs = self.rootfs(id.as_str(), &chain).await?;
        let rootfs = self.with_idmapped_layers(&record, rootfs).await?;
        let started = self.start_task(&record, rootfs).await;
        if matches!(started, Ok(()) | Err(RuntimeError::Start { .. })) {
            self.remove_idmapped(&record).await?;
        }
        started
    }

    pub(super) async fn existing(&self, id: &ContainerId) -> Result<Record, RuntimeError> {
        let missing = || RuntimeError::NotFound { what: "container", id: id.to_string() };
        self.record(id.as_str()).await?.ok_or_else(missing)
    }

    pub(super) async fn stop_container(&self, id: &ContainerId, grace: Duration) -> Result<(), RuntimeError> {
        let Some(record) = self.record(id.as_str()).await? else { return Ok(()) };
        let Some(task) = self.task(id.as_str()).await? else { return Ok(()) };
        let mut ended = !is_alive(&task);
        if !ended && !grace.is_zero() && !is_waiting(&task) {
            self.kill(id.as_str(), stop_signal(&record), false).await?;
            ended = match timeout(grace, self.wait(id.as_str())).await {
                Ok(waited) => waited.map(|()| true)?,
                Err(_) => false,
            };
        }
        if !ended {
            self.kill(id.as_str(), Signal::SIGKILL as i32, true).await?;
            self.wait(id.as_str()).await?;
        }
        let task = self.task(id.as_str()).await?;
        if let Some(record) = self.record(id.as_str()).await? {
            self.reap(&record, task.as_ref()).await?;
        }
        Ok(())
    }

    pub(super) async fn remove_container(&self, id: &ContainerId) -> Result<(), RuntimeError> {
        self.stop_container(id, Duration::ZERO).await?;
        if let Some(record) = self.record(id.as_str()).await? {
            self.remove_idmapped(&record).await?;
        }
        // A task that was lost with its shim has not been deleted.
        self.shared.shims.leave(id.as_str()).await;
        self.delete_record(id.as_str()).await?;
        self.remove_streams(id.as_str()).await;
        let remove = RemoveSnapshotRequest { snapshotter: self.snapshotter(), key: id.to_string() };
        match SnapshotsClient::new(self.channel()).remove(self.request(remove)).await {
            Err(status) if status.code() != Code::NotFound => Err(self.call_error("remove a root filesystem")(status)),
            _ => Ok(()),
        }
    }

    pub(super) async fn list_containers(&self, pod: Option<&str>) -> Result<Vec<Container>, RuntimeError> {
        let records = self.records(labels::CONTAINER, pod.map(|uid| (labels::UID, uid))).await?;
        let may_run = |record: &&Record| labels::exit_from_labels(&record.labels).is_none();
        let tasks = self.tasks_of(records.iter().filter(may_run).collect()).await?;
        let mut found = Vec::with_capacity(records.len());
        for record in records {
            let Some(identity) = Identity::from_labels(&record.labels) else { continue };
            let Some((sandbox, name)) = identity.container.clone() else { continue };
            // The container was removed during the listing.
            let Some(state) = self.state(&record, tasks.get(&record.id)).await? else { continue };
            found.push(container(record, identity, sandbox, name, state));
        }
        Ok(found)
    }

    /// Returns a container's state. A newly noticed exit is stored in the record.
    async fn state(&self, record: &Record, task: Option<&Process>) -> Result<Option<ContainerState>, RuntimeError> {
        if let Some(exit) = labels::exit_from_labels(&record.labels) {
            return Ok(Some(ContainerState::Exited(exit)));
        }
        match task {
            Some(task) if is_waiting(task) => Ok(Some(ContainerState::Created)),
            Some(task) if is_alive(task) => Ok(Some(running(record, task))),
            None if !record.labels.contains_key(labels::STARTED_AT) => Ok(Some(ContainerState::Created)),
            _ => self.ended(&record.id).await,
        }
    }

    /// Confirms an exit. The record and the task were not read atomically, so read the task and then the record again.
    /// See [`Self::reap`] and [`Self::start_task`] for the order of their writes.
    async fn ended(&self, id: &str) -> Result<Option<ContainerState>, RuntimeError> {
        let task = self.task(id).await?;
        let Some(record) = self.record(id).await? else { return Ok(None) };
        match task {
            Some(task) if is_waiting(&task) => Ok(Some(ContainerState::Created)),
            Some(task) if is_alive(&task) => Ok(Some(running(&record, &task))),
            task => Ok(Some(ContainerState::Exited(self.reap(&record, task.as_ref()).await?))),
        }
    }
}

fn not_ours(sandbox: &Record) -> RuntimeError {
    RuntimeError::NotFound { what: "sandbox", id: sandbox.id.clone() }
}

fn namespaces(sandbox: &Record) -> Result<Namespaces, RuntimeError> {
    let known = sandbox.labels.get(labels::NAMESPACES).and_then(|text| serde_json::from_str(text).ok());
    known.ok_or_else(|| not_ours(sandbox))
}

fn running(record: &Record, task: &Process) -> ContainerState {
    let started_at = labels::time(&record.labels, labels::STARTED_AT).unwrap_or_else(clock::now);
    ContainerState::Running { started_at, pid: task.pid }
}

fn container(record: Record, identity: Identity, sandbox: SandboxId, name: String, state: ContainerState) -> Container {
    Container {
        id: ContainerId::from(record.id),
        sandbox,
        pod: identity.pod,
        name,
        attempt: identity.attempt,
        image: record.image,
        image_digest: record.labels.get(labels::IMAGE_DIGEST).cloned().unwrap_or_default(),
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
fn layer_dirs(rootfs: &[Mount]) -> Vec<PathBuf> {
    let mut dirs: Vec<PathBuf> = Vec::new();
    for mount in rootfs {
        let named = |name: &str| mount.options.iter().find_map(|option| option.strip_prefix(name)?.strip_prefix('='));
        dirs.extend(named("upperdir").map(PathBuf::from));
        dirs.extend(named("lowerdir").into_iter().flat_map(|lower| lower.split(':')).map(PathBuf::from));
        if mount.r#type == "bind" {
            dirs.push(PathBuf::from(&mount.source));
        }
    }
    dirs
}

/// Reads an image's `/etc/passwd` and `/etc/group`.
fn users(rootfs: &[Mount]) -> (String, String) {
    let layers = layer_dirs(rootfs);
    let read = |path| layers::read(&layers, path, USERS_BYTES_MAX).unwrap_or_default();
    (read("/etc/passwd"), read("/etc/group"))
}
