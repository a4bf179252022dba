//! Pod sandboxes: a containerd record plus pinned namespaces.

use containerd_client::services::v1::containers_client::ContainersClient;
use containerd_client::services::v1::{Container as Record, CreateContainerRequest, DeleteContainerRequest};
use jiff::Timestamp;
use prost_types::Any;
use tokio::task::spawn_blocking;
use tonic::Code;

use super::handlers::{self, RuntimeHandler};
use super::sandbox_container::{has_container, is_ready};
use super::{Containerd, time};
use crate::labels::{self, Identity};
use crate::{ContainerId, HandlerError, RuntimeError, Sandbox, SandboxId, SandboxSpec, oci};

/// The type URL of a container spec.
pub(super) const SPEC_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/Spec";

impl Containerd {
    /// Creates a sandbox's record and namespaces, and starts its sandbox container if the runtime handler needs one.
    pub(super) async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxId, RuntimeError> {
        oci::check_sysctls(spec.sysctls.keys(), &spec.namespaces)?;
        let id = SandboxId::of(&spec.pod.uid, spec.attempt);

        let handler = handlers::find(&self.shared.config.config, &self.shared.installed, &spec.handler);
        let handler = handler.map_err(RuntimeError::NoHandler)?;
        let has_container = handlers::needs_sandbox_container(Some(&handler.runtime()));
        if has_container && spec.namespaces.users.is_some() {
            return Err(RuntimeError::NoHandler(HandlerError::NoUserNamespaces(spec.handler.clone())));
        }

        // Create the record first, because namespaces without one would leak.
        let oci_spec = if has_container { self.describe_sandbox(&id, spec, &handler) } else { serde_json::json!({}) };
        let record = sandbox_record(&id, spec, &handler, &oci_spec);
        if has_container {
            // A sandbox kernel does not enforce the host's SELinux labels, and gVisor rejects them.
            self.create_record(record).await?;
        } else {
            self.create_labelled(record, spec).await?;
        }

        let pins = self.shared.pins.clone();
        let sandbox = id.clone();
        let mut pin_spec = spec.clone();
        self.shared.host.clamp_sysctls(&mut pin_spec.sysctls);
        // The sandbox container is the first process in the shared PID namespace.
        pin_spec.namespaces.shared_pid &= !has_container;
        blocking("create a pod's namespaces", move || pins.create(&sandbox, &pin_spec)).await?;

        self.start_sandbox(&id).await?;
        Ok(id)
    }

    /// Kills a sandbox's containers and removes its namespaces. The records stay.
    pub(super) async fn terminate_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        let _no_creation = self.shared.operations.lock(id.as_str()).await;

        for container in self.containers_of(id).await? {
            self.stop_container(&container, std::time::Duration::ZERO).await?;
        }

        self.stop_sandbox_container(id).await?;
        self.remove_namespaces(id).await
    }

    pub(super) async fn remove_namespaces(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        let pins = self.shared.pins.clone();
        let id = id.clone();
        blocking("remove a pod's namespaces", move || pins.remove(&id)).await
    }

    /// Stops a sandbox and removes its containers and its record. The pod's last sandbox also removes the pod's cgroup.
    pub(super) async fn delete_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        self.terminate_sandbox(id).await?;
        for container in self.containers_of(id).await? {
            self.remove_container(&container).await?;
        }

        let Some(mut record) = self.record(id.as_str()).await? else { return Ok(()) };
        let cgroup = record.labels.remove(labels::CGROUP).unwrap_or_default();

        // A pod's sandboxes share its cgroup, and removing that kills its processes. It goes with the last sandbox.
        // Without the lock, two removals could each leave it to the other.
        let _turn = self.shared.operations.lock(&cgroup).await;
        if self.records(labels::SANDBOX, Some((labels::CGROUP, &cgroup))).await?.len() == 1 {
            let cgroups = self.shared.cgroups.clone();
            blocking("remove a pod's cgroup", move || cgroups.remove(cgroup.as_ref())).await?;
        }

        self.delete_record(id.as_str()).await
    }

    pub(super) async fn list_sandboxes(&self, pod: Option<&str>) -> Result<Vec<Sandbox>, RuntimeError> {
        let records = self.records(labels::SANDBOX, pod.map(|uid| (labels::UID, uid))).await?;
        let tasks = self.tasks_of(records.iter().filter(|record| has_container(record)).collect()).await?;

        let sandboxes = records.into_iter().filter_map(|record| {
            let is_container_ready = is_ready(&record, tasks.get(&record.id));
            self.sandbox(record, is_container_ready)
        });
        Ok(sandboxes.collect())
    }

    /// Converts a record to a sandbox. Returns `None` if its labels do not identify a pod.
    fn sandbox(&self, record: Record, is_container_ready: bool) -> Option<Sandbox> {
        let identity = Identity::from_labels(&record.labels)?;
        let id = SandboxId::from(record.id);

        Some(Sandbox {
            ready: is_container_ready && self.shared.pins.is_intact(&id),
            id,
            pod: identity.pod,
            attempt: identity.attempt,
            created_at: time(record.created_at.as_ref()).unwrap_or(Timestamp::UNIX_EPOCH),
            labels: identity.caller,
        })
    }

    async fn containers_of(&self, id: &SandboxId) -> Result<Vec<ContainerId>, RuntimeError> {
        let records = self.records(labels::CONTAINER, Some((labels::SANDBOX_ID, id.as_str()))).await?;
        Ok(records.into_iter().map(|record| ContainerId::from(record.id)).collect())
    }

    /// Creates a record unless it already exists.
    pub(super) async fn create_record(&self, record: Record) -> Result<(), RuntimeError> {
        let request = self.request(CreateContainerRequest { container: Some(record) });
        match ContainersClient::new(self.channel()).create(request).await {
            Err(status) if status.code() != Code::AlreadyExists => Err(self.call_error("create a container")(status)),
            _ => Ok(()),
        }
    }

    pub(super) async fn delete_record(&self, id: &str) -> Result<(), RuntimeError> {
        let request = self.request(DeleteContainerRequest { id: id.to_owned() });
        match ContainersClient::new(self.channel()).delete(request).await {
            Err(status) if status.code() != Code::NotFound => Err(self.call_error("delete a container")(status)),
            _ => Ok(()),
        }
    }
}

/// Returns the record that represents a sandbox in containerd. Its labels hold the settings for the pod's containers.
fn sandbox_record(
    id: &SandboxId,
    spec: &SandboxSpec,
    handler: &RuntimeHandler,
    oci_spec: &serde_json::Value,
) -> Record {
    let identity =
        Identity { pod: spec.pod.clone(), attempt: spec.attempt, container: None, caller: spec.labels.clone() };

    let mut labels = identity.to_labels();
    labels.insert(labels::CGROUP.to_owned(), spec.cgroup_parent.display().to_string());
    labels.insert(labels::HANDLER.to_owned(), spec.handler.clone());
    let namespaces = serde_json::to_string(&spec.namespaces).expect("namespace paths are valid UTF-8");
    labels.insert(labels::NAMESPACES.to_owned(), namespaces);
    if handler.hides_devices {
        labels.insert(labels::HIDES_DEVICES.to_owned(), true.to_string());
    }

    Record {
        id: id.to_string(),
        labels,
        // containerd requires a runtime and a spec even for a record that never runs.
        runtime: Some(handler.runtime()),
        spec: Some(Any { type_url: SPEC_TYPE.to_owned(), value: oci_spec.to_string().into_bytes() }),
        ..Record::default()
    }
}

/// Runs blocking work on the blocking thread pool.
pub(super) async fn blocking<T: Send + 'static>(
    action: &'static str,
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, RuntimeError> {
    spawn_blocking(work).await.map_err(std::io::Error::other).flatten().map_err(RuntimeError::host(action))
}
