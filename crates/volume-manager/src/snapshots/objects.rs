//! Views of the snapshot API's objects. They are custom resources, so `api-views` has none.

use api::kinds::storage_class::{LOCAL, SNAPSHOT_GROUP};
use api::meta;
use api_json::{Value, json};
use api_views::{ObjectMeta, ObjectReference, PersistentVolume};
use volume_core::PinState;

use super::CONTENT_FINALIZER;

const DEFAULT_CLASS: &str = "snapshot.storage.kubernetes.io/is-default-class";

/// A VolumeSnapshot.
pub(super) struct Snapshot(pub(super) Value);

impl Snapshot {
    pub(super) fn metadata(&self) -> &ObjectMeta {
        ObjectMeta::of(&self.0["metadata"])
    }

    pub(super) fn claim_name(&self) -> Option<&str> {
        self.0["spec"]["source"]["persistentVolumeClaimName"].as_str()
    }

    fn requested_content(&self) -> Option<&str> {
        self.0["spec"]["source"]["volumeSnapshotContentName"].as_str()
    }

    pub(super) fn class_name(&self) -> Option<&str> {
        self.0["spec"]["volumeSnapshotClassName"].as_str()
    }

    pub(super) fn was_bound(&self) -> bool {
        !self.0["status"]["boundVolumeSnapshotContentName"].is_null()
    }
}

/// A VolumeSnapshotClass.
pub(super) struct Class(pub(super) Value);

impl Class {
    pub(super) fn name(&self) -> &str {
        meta::name(&self.0)
    }

    pub(super) fn is_local(&self) -> bool {
        self.0["driver"] == LOCAL
    }

    pub(super) fn is_default(&self) -> bool {
        meta::annotation(&self.0, DEFAULT_CLASS) == Some("true")
    }

    fn deletion_policy(&self) -> Option<&str> {
        self.0["deletionPolicy"].as_str()
    }
}

/// A VolumeSnapshotContent.
pub(crate) struct Content(pub(super) Value);

impl Content {
    /// Returns the content for a new snapshot of a local volume.
    pub(super) fn new(snapshot: &Snapshot, volume: &PersistentVolume, class: Option<&Class>) -> Self {
        let snapshot = snapshot.metadata();
        let api_version = format!("{SNAPSHOT_GROUP}/v1");

        Self(json!({
            "apiVersion": api_version,
            "kind": "VolumeSnapshotContent",
            "metadata": { "name": format!("snapcontent-{}", snapshot.uid()), "finalizers": [CONTENT_FINALIZER] },
            "spec": {
                "driver": LOCAL,
                "deletionPolicy": class.and_then(Class::deletion_policy).unwrap_or("Delete"),
                "source": { "volumeHandle": volume.spec().csi().volume_handle() },
                "sourceVolumeMode": "Filesystem",
                "volumeSnapshotClassName": class.map(Class::name),
                "volumeSnapshotRef": {
                    "apiVersion": api_version,
                    "kind": "VolumeSnapshot",
                    "namespace": snapshot.namespace(),
                    "name": snapshot.name(),
                    "uid": snapshot.uid(),
                },
            },
        }))
    }

    pub(super) fn metadata(&self) -> &ObjectMeta {
        ObjectMeta::of(&self.0["metadata"])
    }

    pub(super) fn is_local(&self) -> bool {
        self.0["spec"]["driver"] == LOCAL
    }

    pub(super) fn is_deleted_with_snapshot(&self) -> bool {
        self.0["spec"]["deletionPolicy"] == "Delete"
    }

    pub(super) fn pin_state(&self) -> PinState {
        if !meta::is_being_deleted(&self.0) {
            return if self.snapshot_handle().is_some() { PinState::Held } else { PinState::Pending };
        }

        if self.is_deleted_with_snapshot() { PinState::Deleted } else { PinState::Held }
    }

    pub(super) fn snapshot_ref(&self) -> &ObjectReference {
        ObjectReference::of(&self.0["spec"]["volumeSnapshotRef"])
    }

    pub(super) fn refers_to(&self, snapshot: &Snapshot) -> bool {
        let reference = self.snapshot_ref();
        let metadata = snapshot.metadata();
        if reference.namespace() != metadata.namespace() || reference.name() != metadata.name() {
            return false;
        }

        // An administrator may write a content without the UID. The snapshot must then name that content.
        if reference.uid().is_empty() {
            return snapshot.requested_content() == Some(self.metadata().name());
        }
        reference.uid() == metadata.uid()
    }

    pub(super) fn volume_handle(&self) -> Option<&str> {
        self.0["spec"]["source"]["volumeHandle"].as_str().filter(|handle| !handle.is_empty())
    }

    /// Returns the handle that an administrator gave, or else the one in the status.
    pub(super) fn snapshot_handle(&self) -> Option<&str> {
        self.0["spec"]["source"]["snapshotHandle"].as_str().or(self.0["status"]["snapshotHandle"].as_str())
    }

    pub(super) fn is_ready(&self) -> bool {
        self.0["status"]["readyToUse"] == true
    }

    pub(super) fn creation_nanos(&self) -> Option<i64> {
        self.0["status"]["creationTime"].as_i64()
    }

    pub(super) fn restore_bytes(&self) -> Option<i64> {
        self.0["status"]["restoreSize"].as_i64()
    }

    pub(super) fn error(&self) -> &Value {
        &self.0["status"]["error"]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_deleted_content_with_the_policy_delete_gives_up_its_backup() {
        const DELETED: Option<&str> = Some("2026-01-01T00:00:00Z");

        for (policy, deleted_at, handle, expected) in [
            ("Delete", None, None, PinState::Pending),
            ("Delete", None, Some("v/p"), PinState::Held),
            ("Delete", DELETED, Some("v/p"), PinState::Deleted),
            ("Delete", DELETED, None, PinState::Deleted),
            ("Retain", DELETED, Some("v/p"), PinState::Held),
            ("Retain", DELETED, None, PinState::Held),
            ("", DELETED, Some("v/p"), PinState::Held),
        ] {
            let mut content = json!({ "spec": { "deletionPolicy": policy }, "status": { "snapshotHandle": handle } });
            if let Some(time) = deleted_at {
                content["metadata"] = json!({ "deletionTimestamp": time });
            }

            assert_eq!(Content(content).pin_state(), expected, "{policy} {deleted_at:?} {handle:?}");
        }
    }
}
