//! Runs the containers of a pod under one runc shim. See ADR 110.
//!
//! A shim exits with its last task, and no sandbox container keeps it alive. So a container joins a shim only while a
//! lock prevents the deletion of that shim's tasks. The groups are not persisted: after a restart, the next container of
//! a pod starts another shim.

use std::collections::HashMap;

use containerd_client::services::v1::containers_client::ContainersClient;
use containerd_client::services::v1::{CreateTaskRequest, DeleteTaskRequest, UpdateContainerRequest};
use parking_lot::Mutex;
use prost_types::{Any, FieldMask};
use serde_json::Value;
use tonic::Status;

use crate::containerd::sandbox_container::has_container;
use crate::containerd::{Containerd, Record};
use crate::keyed_mutex::KeyedMutex;
use crate::labels;

/// The annotation that selects a shim. Its default is the container's ID.
const GROUP: &str = "io.containerd.runc.v2.group";

/// The shims that further containers can join.
#[derive(Debug, Default)]
pub(crate) struct ShimGroups {
    /// Locks by sandbox ID.
    locks: KeyedMutex,
    /// Locks by container ID.
    deletions: KeyedMutex,
    /// The containers that have a task, by ID.
    members: Mutex<HashMap<String, Member>>,
}

#[derive(Debug)]
struct Member {
    sandbox: String,
    group: String,
}

impl ShimGroups {
    fn group_of(&self, sandbox: &str) -> Option<String> {
        self.members.lock().values().find(|member| member.sandbox == sandbox).map(|member| member.group.clone())
    }

    pub(crate) fn has_members(&self, group: &str) -> bool {
        self.members.lock().values().any(|member| member.group == group)
    }

    /// Removes a container from its group. Call this before deleting its task.
    pub(crate) async fn leave(&self, id: &str) {
        let sandbox = self.members.lock().get(id).map(|member| member.sandbox.clone());
        let Some(sandbox) = sandbox else { return };

        let _no_joins = self.locks.lock(&sandbox).await;
        self.members.lock().remove(id);
    }
}

impl Containerd {
    /// Creates a container's task, under the shim of another container of its pod if there is one.
    pub(crate) async fn create_task(&self, record: &Record, create: CreateTaskRequest) -> Result<(), Status> {
        // Other shims group containers by their sandbox container.
        let sandbox = match record.labels.get(labels::SANDBOX_ID) {
            Some(sandbox) if !has_container(record) => sandbox,
            _ => return self.tasks().create(self.request(create)).await.map(drop),
        };

        let groups = &self.shared.shims;
        let _no_deletions = groups.locks.lock(sandbox).await;
        let group = groups.group_of(sandbox).unwrap_or_else(|| record.id.clone());

        self.set_group(record, &group).await?;
        self.tasks().create(self.request(create)).await?;
        groups.members.lock().insert(record.id.clone(), Member { sandbox: sandbox.clone(), group });
        Ok(())
    }

    /// Deletes a container's task, which stops its shim if it was the last one.
    ///
    /// containerd can leave the shim running if this call is cancelled, or overlaps another for the same task. The
    /// calls are therefore serialized, and each completes even if its caller is dropped.
    pub(crate) async fn delete_from_shim(&self, id: &str) -> Result<(), Status> {
        let this = self.clone();
        let container_id = id.to_owned();

        let deletion = tokio::spawn(async move {
            let _turn = this.shared.shims.deletions.lock(&container_id).await;
            this.shared.shims.leave(&container_id).await;
            this.tasks().delete(this.request(DeleteTaskRequest { container_id })).await.map(drop)
        });
        deletion.await.map_err(|error| Status::internal(error.to_string()))?
    }

    /// Writes the shim group to the annotations of a record's OCI spec. Without the annotation, the group is the
    /// record's ID.
    async fn set_group(&self, record: &Record, group: &str) -> Result<(), Status> {
        let Any { type_url, value } = record.spec.clone().unwrap_or_default();
        let mut spec: Value = serde_json::from_slice(&value).map_err(|error| Status::internal(error.to_string()))?;
        if spec["annotations"][GROUP].as_str().unwrap_or(&record.id) == group {
            return Ok(());
        }

        spec["annotations"][GROUP] = group.into();

        let spec = Some(Any { type_url, value: spec.to_string().into_bytes() });
        let update = UpdateContainerRequest {
            container: Some(Record { id: record.id.clone(), spec, ..Record::default() }),
            update_mask: Some(FieldMask { paths: vec!["spec".to_owned()] }),
        };
        ContainersClient::new(self.channel()).update(self.request(update)).await.map(drop)
    }
}

/// Returns the ID of the shim that a container was last assigned to.
pub(crate) fn group(record: &Record) -> String {
    crate::containerd::stored_spec(record)["annotations"][GROUP].as_str().unwrap_or(&record.id).to_owned()
}
