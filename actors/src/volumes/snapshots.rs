//! VolumeSnapshots of local volumes. A snapshot is a backup that retention leaves alone while its content exists.
//!
//! Only the CRDs are needed. Upstream's snapshot controller can run as well, because both write the same names and
//! status. See <https://kubernetes.io/docs/concepts/storage/volume-snapshots/>.

use api::kinds::Kind;
use api::kinds::read::{items, text};
use api::kinds::storage_class::{LOCAL, SNAPSHOT_GROUP};
use api::meta;
use api_json::{Value, json};
use apiserver::client::PatchType;
use apiserver::{ApiError, ApiServer, Client};
use jiff::Timestamp;
use store::{Scope, View};
use volume_plan::{Backup, Origin, Pin, Target};

use super::inventory::{Inventory, list};

/// The finalizer that upstream's controller adds, and expects a driver's sidecar to remove.
const CONTENT_FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";

const DEFAULT_CLASS: &str = "snapshot.storage.kubernetes.io/is-default-class";

/// Returns the watch scope of the three kinds.
pub(crate) fn scope() -> Scope {
    Scope { prefix: format!("{SNAPSHOT_GROUP}/").into(), index: None }
}

fn all(view: &View, plural: &str) -> Vec<Value> {
    list(view, &api::key::resource(SNAPSHOT_GROUP, plural)).collect()
}

/// Returns the VolumeSnapshotContents of local volumes.
pub(super) fn contents(view: &View) -> Vec<Value> {
    let mut contents = all(view, "volumesnapshotcontents");
    contents.retain(|content| content["spec"]["driver"] == LOCAL);
    contents
}

fn string(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns whether a content refers to a snapshot. The UID of a content that an administrator wrote may be unset.
fn refers_to(content: &Value, snapshot: &Value) -> bool {
    let reference = &content["spec"]["volumeSnapshotRef"];
    let is_named = reference["namespace"] == meta::namespace(snapshot) && reference["name"] == meta::name(snapshot);
    let is_requested = snapshot["spec"]["source"]["volumeSnapshotContentName"] == meta::name(content);
    is_named && (reference["uid"] == meta::uid(snapshot) || is_requested && string(&reference["uid"]).is_empty())
}

impl Inventory<'_> {
    fn snapshot(&self, namespace: &str, name: &str) -> Option<Value> {
        let key = api::key::object(SNAPSHOT_GROUP, "volumesnapshots", namespace, name);
        self.view.get(&key).map(|record| apiserver::object::decode(record))
    }

    /// Returns a content's volume and pin. A snapshot handle is `<volume>/<pin>`.
    fn locate<'c>(&'c self, content: &'c Value) -> Option<(&'c str, &'c str)> {
        let source = &content["spec"]["source"];
        if let Some(handle) = source["snapshotHandle"].as_str().or(content["status"]["snapshotHandle"].as_str()) {
            return handle.split_once('/');
        }
        let (name, _) = self
            .cluster
            .records
            .iter()
            .find(|(_, record)| !record.handle.is_empty() && source["volumeHandle"] == *record.handle)?;
        Some((name, meta::name(content)))
    }

    fn backup_of(&self, content: &Value) -> Option<(&Target, &Backup)> {
        let (name, pin) = self.locate(content)?;
        let copies = self.cluster.records.get(name)?.backups().filter(|(_, backup)| backup.pin.as_deref() == Some(pin));
        copies.max_by_key(|(target, _)| self.cluster.reaches(target))
    }

    pub(super) fn pins(&self, name: &str) -> Vec<Pin> {
        let pin = |content: &Value| {
            let (_, pin) = self.locate(content).filter(|(volume, _)| *volume == name)?;
            let is_pending =
                content["status"]["snapshotHandle"].is_null() && content["spec"]["source"]["snapshotHandle"].is_null();
            Some(Pin { name: pin.to_owned(), is_pending })
        };
        self.contents.iter().filter_map(pin).collect()
    }

    /// Resolves a claim's data source. The content must name the snapshot, so no namespace can use another's.
    pub(super) fn origin(&self, namespace: &str, name: &str, capacity: u64) -> Result<Origin, String> {
        let snapshot = self.snapshot(namespace, name).ok_or_else(|| format!("VolumeSnapshot {name} does not exist"))?;
        let found = self
            .contents
            .iter()
            .find(|content| refers_to(content, &snapshot))
            .and_then(|content| self.backup_of(content));
        let (target, backup) =
            found.ok_or_else(|| format!("VolumeSnapshot {name} is not ready, or is not of a local volume"))?;
        if backup.bytes > capacity {
            return Err(format!("VolumeSnapshot {name} needs a claim of at least {} bytes", backup.bytes));
        }
        Ok(Origin::of(target, backup))
    }

    /// Returns a content's status, as a merge patch.
    fn content_status(&self, content: &Value) -> Value {
        let located = self.locate(content);
        if let Some(((volume, pin), (_, backup))) = located.zip(self.backup_of(content)) {
            let (handle, nanos) = (format!("{volume}/{pin}"), backup.time * 1_000_000_000);
            return json!({ "readyToUse": true, "snapshotHandle": handle, "creationTime": nanos, "restoreSize": backup.bytes, "error": null });
        }
        let is_pending = located
            .is_some_and(|(volume, pin)| self.pins(volume).contains(&Pin { name: pin.into(), is_pending: true }));
        let message = match located.filter(|(volume, _)| is_pending && self.volumes.contains_key(*volume)) {
            Some((volume, _)) => Some(self.cluster.problems(volume).join("; ")),
            None => Some("the volume or its backup no longer exists".to_owned()),
        };
        json!({ "readyToUse": false, "error": message.filter(|message| !message.is_empty()).map(|message| json!({ "message": message })) })
    }

    /// Returns the content for a new snapshot of a local volume, or the reason why its class prevents one.
    fn new_content(&self, snapshot: &Value) -> Option<Result<Value, String>> {
        let volume = self
            .volume_of(meta::namespace(snapshot), snapshot["spec"]["source"]["persistentVolumeClaimName"].as_str()?)?;
        let mut classes = all(&self.view, "volumesnapshotclasses").into_iter().filter(|class| class["driver"] == LOCAL);
        let class = match snapshot["spec"]["volumeSnapshotClassName"].as_str() {
            None => classes.find(|class| meta::annotation(class, DEFAULT_CLASS) == Some("true")).unwrap_or_default(),
            Some(name) => match classes.find(|class| meta::name(class) == name) {
                Some(class) => class,
                None => return Some(Err(format!("there is no VolumeSnapshotClass {name:?} with the driver {LOCAL}"))),
            },
        };
        let reference = json!({
            "apiVersion": format!("{SNAPSHOT_GROUP}/v1"), "kind": "VolumeSnapshot",
            "namespace": meta::namespace(snapshot), "name": meta::name(snapshot), "uid": meta::uid(snapshot),
        });
        Some(Ok(json!({
            "apiVersion": format!("{SNAPSHOT_GROUP}/v1"), "kind": "VolumeSnapshotContent",
            "metadata": { "name": format!("snapcontent-{}", meta::uid(snapshot)) },
            "spec": {
                "driver": LOCAL, "deletionPolicy": class["deletionPolicy"].as_str().unwrap_or("Delete"),
                "source": { "volumeHandle": text(&self.volumes[volume], "/spec/csi/volumeHandle") },
                "volumeSnapshotClassName": class["metadata"]["name"], "volumeSnapshotRef": reference,
            },
        })))
    }
}

/// Creates, updates and deletes the contents, and updates the snapshots. Returns the first error after trying all.
pub(super) async fn sync(inventory: &Inventory<'_>, server: &ApiServer, client: &Client) -> Result<(), ApiError> {
    let kinds = ["volumesnapshots", "volumesnapshotcontents"]
        .map(|plural| server.catalog().borrow().by_resource(SNAPSHOT_GROUP, "v1", plural));
    let ([Some(snapshots), Some(contents)], mut result) = (kinds, Ok(())) else { return Ok(()) };
    for content in &inventory.contents {
        result = result.and(sync_content(inventory, client, contents, content).await);
    }
    for snapshot in all(&inventory.view, "volumesnapshots").iter().filter(|snapshot| !meta::is_being_deleted(snapshot))
    {
        let done = match inventory.contents.iter().find(|content| refers_to(content, snapshot)) {
            Some(content) => set_status(client, snapshots, snapshot, snapshot_status(content)).await,
            // A snapshot whose content was deleted is not taken again, because that would be of a later time.
            None if !snapshot["status"]["boundVolumeSnapshotContentName"].is_null() => Ok(()),
            None => match inventory.new_content(snapshot) {
                Some(Ok(content)) => client.create(contents, "", &content).await.map(drop),
                Some(Err(message)) => {
                    set_status(
                        client,
                        snapshots,
                        snapshot,
                        json!({ "readyToUse": false, "error": { "message": message } }),
                    )
                    .await
                }
                None => Ok(()),
            },
        };
        result = result.and(done);
    }
    result
}

async fn sync_content(
    inventory: &Inventory<'_>,
    client: &Client,
    kind: &'static Kind,
    content: &Value,
) -> Result<(), ApiError> {
    let (reference, name) = (&content["spec"]["volumeSnapshotRef"], meta::name(content));
    let snapshot = inventory
        .snapshot(string(&reference["namespace"]), string(&reference["name"]))
        .filter(|one| refers_to(content, one));
    let patch = match (snapshot, string(&reference["uid"])) {
        _ if meta::is_being_deleted(content) && meta::finalizers(content).any(|one| one == CONTENT_FINALIZER) => {
            let others: Vec<Value> = items(content, "/metadata/finalizers")
                .iter()
                .filter(|one| **one != CONTENT_FINALIZER)
                .cloned()
                .collect();
            json!({ "metadata": { "finalizers": others, "resourceVersion": meta::resource_version(content) } })
        }
        _ if meta::is_being_deleted(content) => return Ok(()),
        (Some(snapshot), "") => json!({ "spec": { "volumeSnapshotRef": { "uid": meta::uid(&snapshot) } } }),
        (None, uid) if !uid.is_empty() && content["spec"]["deletionPolicy"] == "Delete" => {
            return client
                .delete(kind, "", name, &json!({ "preconditions": { "uid": meta::uid(content) } }))
                .await
                .map(drop);
        }
        _ => return set_status(client, kind, content, inventory.content_status(content)).await,
    };
    client.patch(kind, "", name, "", &patch, PatchType::MergePatch).await.map(drop)
}

fn snapshot_status(content: &Value) -> Value {
    let status = &content["status"];
    let time = status["creationTime"].as_i64().and_then(|nanos| Timestamp::from_nanosecond(nanos.into()).ok());
    let size = status["restoreSize"]
        .as_i64()
        .and_then(|bytes| api::quantity::Quantity::from_json(&format!("{}Ki", (bytes + 1023) / 1024).into()).ok());
    let mut new = json!({
        "boundVolumeSnapshotContentName": meta::name(content), "readyToUse": status["readyToUse"] == true,
        "creationTime": time.map(meta::time), "error": status["error"],
    });
    new["restoreSize"] = size.map(|size| size.to_string()).into();
    new
}

/// Patches a status unless it already has these fields.
async fn set_status(client: &Client, kind: &'static Kind, object: &Value, status: Value) -> Result<(), ApiError> {
    let is_same = |(key, new): (&str, &Value)| match (key, &object["status"][key]) {
        // Upstream's controller adds a time to an error, and formats a size differently.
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
