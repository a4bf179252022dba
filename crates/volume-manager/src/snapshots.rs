//! VolumeSnapshots of local volumes. A snapshot is a backup that retention leaves alone until it is deleted.
//!
//! Only the CRDs are needed. Upstream's snapshot controller can run as well, because both write the same names and
//! status. See <https://kubernetes.io/docs/concepts/storage/volume-snapshots/>.

mod objects;

use api::kinds::Kind;
use api::kinds::storage_class::{LOCAL, SNAPSHOT_GROUP};
use api::meta;
use api::quantity::{Format, Quantity};
use api_json::{Value, json};
use apiserver::client::PatchType;
use apiserver::{ApiError, ApiServer, Client};
use jiff::Timestamp;
use store::{Scope, View};
use volume_core::{Backup, Origin, Pin, PinState, Target};

pub(crate) use self::objects::Content;
use self::objects::{Class, Snapshot};
use super::inventory::{Inventory, list};

/// Keeps a content until its deletion is recorded. Upstream's controller adds it too, and expects a driver to remove it.
const CONTENT_FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";

const NANOS_PER_SECOND: i64 = 1_000_000_000;
const NANOS_PER_BYTE: i128 = 1_000_000_000;

/// Why a claim cannot be filled from the VolumeSnapshot that it names.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error("VolumeSnapshot {0} does not exist")]
    NotFound(String),
    #[error("VolumeSnapshot {0} is not ready, or is not of a local volume")]
    NotReady(String),
    #[error("VolumeSnapshot {name} needs a claim of at least {bytes} bytes")]
    ClaimTooSmall { name: String, bytes: u64 },
}

#[derive(Debug, thiserror::Error)]
#[error("there is no VolumeSnapshotClass {0:?} with the driver {LOCAL}")]
struct UnknownClass(String);

/// Names the backup behind a content. It is written as `<volume>/<pin>`.
#[derive(Clone, Copy)]
struct SnapshotHandle<'a> {
    volume: &'a str,
    pin: &'a str,
}

/// Returns the watch scope of the three kinds.
pub fn scope() -> Scope {
    Scope { prefix: format!("{SNAPSHOT_GROUP}/").into(), index: None }
}

fn list_resource(view: &View, plural: &str) -> Vec<Value> {
    list(view, &api::key::resource(SNAPSHOT_GROUP, plural)).collect()
}

/// Returns the VolumeSnapshotContents of local volumes.
pub(crate) fn contents(view: &View) -> Vec<Content> {
    list_resource(view, "volumesnapshotcontents").into_iter().map(Content).filter(Content::is_local).collect()
}

impl Inventory<'_> {
    fn snapshot(&self, namespace: &str, name: &str) -> Option<Snapshot> {
        let key = api::key::object(SNAPSHOT_GROUP, "volumesnapshots", namespace, name);
        self.view.get(&key).map(|record| Snapshot(apiserver::object::decode(record)))
    }

    fn content_of(&self, snapshot: &Snapshot) -> Option<&Content> {
        self.contents.iter().find(|content| content.refers_to(snapshot))
    }

    /// Returns the handle that a content has, or will get once its backup is taken.
    fn locate<'c>(&'c self, content: &'c Content) -> Option<SnapshotHandle<'c>> {
        if let Some(handle) = content.snapshot_handle() {
            let (volume, pin) = handle.split_once('/')?;
            return Some(SnapshotHandle { volume, pin });
        }

        let volume_handle = content.volume_handle()?;
        let (volume, _) = self.cluster.records.iter().find(|(_, record)| record.handle == volume_handle)?;
        Some(SnapshotHandle { volume, pin: content.metadata().name() })
    }

    /// Returns a copy of a content's backup, preferring one that can be read now.
    fn backup_of(&self, content: &Content) -> Option<(&Target, &Backup)> {
        let SnapshotHandle { volume, pin } = self.locate(content)?;
        let copies =
            self.cluster.records.get(volume)?.backups().filter(|(_, backup)| backup.pin.as_deref() == Some(pin));
        copies.max_by_key(|(target, _)| self.cluster.reaches(target))
    }

    pub(super) fn pins(&self, volume: &str) -> Vec<Pin> {
        let mut pins = Vec::new();
        for content in &self.contents {
            if let Some(handle) = self.locate(content)
                && handle.volume == volume
            {
                pins.push(Pin { name: handle.pin.to_owned(), state: content.pin_state() });
            }
        }
        pins
    }

    /// Returns whether a content orders the deletion of its backup, and the stored record does not say so yet.
    fn has_unrecorded_deletion(&self, content: &Content) -> bool {
        let Some(SnapshotHandle { volume, pin }) = self.locate(content) else { return false };
        let is_unrecorded = self.stored.get(volume).is_some_and(|record| !record.deleted_snapshots.contains_key(pin));

        content.pin_state() == PinState::Deleted && is_unrecorded
    }

    /// Resolves a claim's data source. The content must name the snapshot, so no namespace can use another's.
    pub(super) fn origin(&self, namespace: &str, name: &str, capacity: u64) -> Result<Origin, SourceError> {
        let snapshot = self.snapshot(namespace, name).ok_or_else(|| SourceError::NotFound(name.to_owned()))?;
        let copy = self.content_of(&snapshot).and_then(|content| self.backup_of(content));
        let (target, backup) = copy.ok_or_else(|| SourceError::NotReady(name.to_owned()))?;

        if backup.bytes > capacity {
            return Err(SourceError::ClaimTooSmall { name: name.to_owned(), bytes: backup.bytes });
        }
        Ok(Origin::of(target, backup))
    }

    /// Returns the size of a claim that is made from a backup, in bytes. Backup tools request exactly this size.
    ///
    /// The sum of the files' sizes is not enough, because directories and partly used blocks also take space.
    fn restore_size(&self, volume: &str, backup: &Backup) -> u64 {
        let current = self.cluster.volumes.get(volume).map(|volume| volume.capacity);
        let last_measured = self.cluster.records[volume].usage.map(|usage| usage.capacity);

        // A volume can outgrow a size that is not enforced.
        current.or(last_measured).unwrap_or(0).max(backup.bytes)
    }

    /// Returns a content's status, as a merge patch.
    fn content_status(&self, content: &Content) -> Value {
        const GONE: &str = "the volume or its backup no longer exists";

        let Some(SnapshotHandle { volume, pin }) = self.locate(content) else { return not_ready(GONE) };
        if let Some((_, backup)) = self.backup_of(content) {
            return json!({
                "readyToUse": true,
                "snapshotHandle": format!("{volume}/{pin}"),
                "creationTime": backup.time * NANOS_PER_SECOND,
                "restoreSize": self.restore_size(volume, backup),
                "error": null,
            });
        }

        let is_pending = self.pins(volume).contains(&Pin { name: pin.into(), state: PinState::Pending });
        if !is_pending || !self.volumes.contains_key(volume) {
            return not_ready(GONE);
        }
        not_ready(&self.cluster.problems(volume).join("; "))
    }

    /// Returns the class that a snapshot names, or else the default class if there is one.
    fn snapshot_class(&self, snapshot: &Snapshot) -> Result<Option<Class>, UnknownClass> {
        let mut classes =
            list_resource(&self.view, "volumesnapshotclasses").into_iter().map(Class).filter(Class::is_local);
        let Some(name) = snapshot.class_name() else { return Ok(classes.find(Class::is_default)) };

        let class = classes.find(|class| class.name() == name).ok_or_else(|| UnknownClass(name.to_owned()))?;
        Ok(Some(class))
    }
}

/// Creates, updates and deletes the contents, and updates the snapshots. Returns the first error after trying all.
pub(crate) async fn sync(inventory: &Inventory<'_>, server: &ApiServer, client: &Client) -> Result<(), ApiError> {
    let kind = |plural| server.catalog().borrow().by_resource(SNAPSHOT_GROUP, "v1", plural).cloned();
    let Some(snapshot_kind) = kind("volumesnapshots") else { return Ok(()) };
    let Some(content_kind) = kind("volumesnapshotcontents") else { return Ok(()) };
    let reconciler =
        Reconciler { inventory, client, snapshot_kind: snapshot_kind.clone(), content_kind: content_kind.clone() };

    let mut result = Ok(());
    for content in &inventory.contents {
        result = result.and(reconciler.sync_content(content).await);
    }
    for snapshot in list_resource(&inventory.view, "volumesnapshots") {
        result = result.and(reconciler.sync_snapshot(&Snapshot(snapshot)).await);
    }
    result
}

struct Reconciler<'a> {
    inventory: &'a Inventory<'a>,
    client: &'a Client,
    snapshot_kind: Kind,
    content_kind: Kind,
}

impl Reconciler<'_> {
    /// Creates the content of a new VolumeSnapshot, or copies the status of its existing content.
    async fn sync_snapshot(&self, snapshot: &Snapshot) -> Result<(), ApiError> {
        if meta::is_being_deleted(&snapshot.0) {
            return Ok(());
        }
        if let Some(content) = self.inventory.content_of(snapshot) {
            return set_status(self.client, &self.snapshot_kind, &snapshot.0, snapshot_status(content)).await;
        }

        // A snapshot whose content was deleted is not taken again, because that would be of a later time.
        if snapshot.was_bound() {
            return Ok(());
        }

        let Some(claim) = snapshot.claim_name() else { return Ok(()) };
        let Some(volume) = self.inventory.volume_of(snapshot.metadata().namespace(), claim) else { return Ok(()) };
        match self.inventory.snapshot_class(snapshot) {
            Ok(class) => {
                let content = Content::new(snapshot, &self.inventory.volumes[volume], class.as_ref());
                self.client.create(&self.content_kind, "", &content.0).await.map(drop)
            }
            Err(error) => {
                set_status(self.client, &self.snapshot_kind, &snapshot.0, not_ready(&error.to_string())).await
            }
        }
    }

    /// Binds a content to its VolumeSnapshot, deletes it after that snapshot, or else updates its status.
    async fn sync_content(&self, content: &Content) -> Result<(), ApiError> {
        if meta::is_being_deleted(&content.0) {
            if self.inventory.has_unrecorded_deletion(content) {
                return Ok(());
            }
            return self.remove_finalizer(content).await;
        }
        if !meta::finalizers(&content.0).any(|name| name == CONTENT_FINALIZER) {
            return self.add_finalizer(content).await;
        }

        let reference = content.snapshot_ref();
        let is_bound = !reference.uid().is_empty();
        let snapshot = self.inventory.snapshot(reference.namespace(), reference.name());

        match snapshot.filter(|snapshot| content.refers_to(snapshot)) {
            Some(snapshot) if !is_bound => {
                let patch = json!({ "spec": { "volumeSnapshotRef": { "uid": snapshot.metadata().uid() } } });
                self.patch_content(content, &patch).await
            }
            None if is_bound && content.is_deleted_with_snapshot() => {
                // A backup tool may have changed the policy to `Retain` since this view.
                let metadata = content.metadata();
                let preconditions = json!({ "uid": metadata.uid(), "resourceVersion": metadata.resource_version() });
                let options = json!({ "preconditions": preconditions });
                self.client.delete(&self.content_kind, "", metadata.name(), &options).await.map(drop)
            }
            _ => set_status(self.client, &self.content_kind, &content.0, self.inventory.content_status(content)).await,
        }
    }

    async fn add_finalizer(&self, content: &Content) -> Result<(), ApiError> {
        let finalizers: Vec<&str> = meta::finalizers(&content.0).chain([CONTENT_FINALIZER]).collect();
        let version = content.metadata().resource_version();

        let patch = json!({ "metadata": { "finalizers": finalizers, "resourceVersion": version } });
        self.patch_content(content, &patch).await
    }

    async fn remove_finalizer(&self, content: &Content) -> Result<(), ApiError> {
        let metadata = content.metadata();
        let others: Vec<_> = metadata.finalizers().iter().filter(|name| **name != CONTENT_FINALIZER).collect();
        if others.len() == metadata.finalizers().len() {
            return Ok(());
        }

        let patch = json!({ "metadata": { "finalizers": others, "resourceVersion": metadata.resource_version() } });
        self.patch_content(content, &patch).await
    }

    async fn patch_content(&self, content: &Content, patch: &Value) -> Result<(), ApiError> {
        let name = content.metadata().name();
        self.client.patch(&self.content_kind, "", name, "", patch, PatchType::MergePatch).await.map(drop)
    }
}

/// Returns the status of a snapshot or content without a backup. An empty message clears the error.
fn not_ready(message: &str) -> Value {
    let error =
        if message.is_empty() { Value::Null } else { json!({ "message": message, "time": meta::time(clock::now()) }) };
    json!({ "readyToUse": false, "error": error })
}

fn snapshot_status(content: &Content) -> Value {
    let time = content.creation_nanos().and_then(|nanos| Timestamp::from_nanosecond(nanos.into()).ok());
    let size = content.restore_bytes().map(exact_quantity);

    json!({
        "boundVolumeSnapshotContentName": content.metadata().name(),
        "readyToUse": content.is_ready(),
        "creationTime": time.map(meta::time),
        "restoreSize": size.map(|size| size.to_string()),
        "error": content.error(),
    })
}

/// Rounding up would make a backup tool enlarge the claim that it restores.
fn exact_quantity(bytes: i64) -> Quantity {
    let format = if bytes % 1024 == 0 { Format::BinarySi } else { Format::DecimalSi };
    Quantity::from_nanos(i128::from(bytes) * NANOS_PER_BYTE, format)
}

/// Patches a status unless it already has these fields.
async fn set_status(client: &Client, kind: &Kind, object: &Value, status: Value) -> Result<(), ApiError> {
    let is_same = |(key, new): (&str, &Value)| match (key, &object["status"][key]) {
        // An error keeps the time at which it first occurred. Upstream's controller formats a size differently.
        ("error", old) => old["message"] == new["message"],
        ("restoreSize", old) => old.is_null() == new.is_null(),
        (_, old) => old == new,
    };
    if api::kinds::read::entries(&status, "").all(is_same) {
        return Ok(());
    }

    let patch = json!({ "metadata": { "uid": meta::uid(object) }, "status": status });
    client
        .patch(kind, meta::namespace(object), meta::name(object), "status", &patch, PatchType::MergePatch)
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_reports_its_size_without_rounding() {
        for (bytes, expected) in [(1 << 30, "1Gi"), (1_000_000_000, "1G"), (3_000_001, "3000001"), (0, "0")] {
            let content = Content(json!({ "status": { "restoreSize": bytes } }));

            assert_eq!(snapshot_status(&content)["restoreSize"], expected);
        }
    }
}
