//! The messages about volumes between members. **Stable format**: JSON whose fields are only added.

use net_cluster::rpc::{Hold, Json, Then};
use net_cluster::{NodeId, declare_calls};
use node_base::handles::local_volumes::Access;
use serde::{Deserialize, Serialize};
use volume_core::deletion::Permit;
use volume_core::settings::S3;
use volume_core::{Report, Subject, Task};
use volume_data::key::RepositoryKey;

declare_calls! {
    /// Runs a task on the callee's volumes. The largest report is a survey, whose frame fits 200,000 backups.
    pub(crate) VOLUME_TASK = Rpc 0x211 for Voters: Then<Json<TaskRequest>, Hold> => Json<Report>;

    /// Gives a member access to the callee's disk until either side ends the call. Returns the error, if any.
    pub(crate) GRANT = Rpc 0x212 for Voters: Then<Json<Grant>, Hold> => Then<Json<Option<String>>, Hold>;
}

/// A task with everything that its node needs to run it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TaskRequest {
    pub(super) task: Task,
    #[serde(flatten)]
    pub(super) first: PartRef,
    #[serde(default)]
    pub(super) others: Vec<PartRef>,
    pub(super) permit: Option<Permit>,
    pub(super) bytes_per_second: u64,
}

/// One volume of a task.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PartRef {
    #[serde(flatten)]
    pub(super) subject: Subject,
    /// The member that has the repository or receives the volume.
    pub(super) peer: Option<NodeId>,
    pub(super) repository: Option<RepositoryRef>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RepositoryRef {
    /// The path below the S3 prefix or the peer's backups directory.
    pub(super) path: String,
    pub(super) key: RepositoryKey,
    /// `None` if the repository is on the peer.
    pub(super) s3: Option<S3>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Grant {
    pub(super) member: NodeId,
    pub(super) access: Access,
    /// For an automatic backup, the bytes that it is expected to add.
    pub(super) automatic_bytes: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_stored_request_and_ignores_new_fields() {
        let stored =
            r#"{"more":1,"task":{"clean":[7,"SetAside"]},"volume":{"handle":"v"},"backup":{},"bytesPerSecond":0}"#;
        let request: TaskRequest = serde_json::from_str(stored).unwrap();
        assert_eq!(
            (request.task, &*request.first.subject.volume.handle),
            (Task::Clean(7, volume_core::CleanupKind::SetAside), "v")
        );
    }
}
