//! Makes PersistentVolumes, claims and pods follow the volumes' records.

use api::kinds::node::NODE;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::POD;
use api::kinds::read::{is_true, text};
use api::kinds::storage_class::{
    HOLD_MOVING, LOCAL_DRAINING, LOCAL_HOLD, LOCAL_INITIALIZED, LOCAL_LAST_BACKUP, LOCAL_LAST_VERIFIED, LOCAL_NODE,
    LOCAL_PROBLEM, LOCAL_SOURCE, LOCAL_USED_BYTES,
};
use api::meta;
use api_client::events::{self, Recorder};
use api_json::{Value, json};
use api_views::StorageClass;
use apiserver::client::PatchType;
use apiserver::{Client, object};
use jiff::Timestamp;
use store::View;
use supervisor::Error;
use tracing::{info, warn};
use volume_plan::{Action, Event, STATE};

use super::COMPONENT;
use crate::volumes::inventory::{HOSTNAME, Inventory, bytes, node_of};

/// Writes objects and Events as the leader.
pub(super) struct Objects {
    pub(super) client: Client,
    pub(super) recorder: Recorder,
}

impl Objects {
    /// Logs an Event, and records it on the volume's claim, on the volume, or for the cluster's state on `kube-system`.
    pub(super) fn record(&self, view: &View, event: Event) {
        let Event { volume, is_warning, reason, message } = event;
        let name = volume.as_str();
        if is_warning {
            warn!(volume = name, "{message}")
        } else {
            info!(volume = name, "{message}")
        }

        let volume = view.get(&object::key(&PERSISTENT_VOLUME, "", name)).map(|record| object::decode(record));
        let involved = match volume.as_ref().map(|volume| &volume["spec"]["claimRef"]).filter(|claim| claim.is_object())
        {
            Some(claim) => {
                json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": claim["namespace"], "name": claim["name"], "uid": claim["uid"] })
            }
            None if name == STATE => {
                json!({ "apiVersion": "v1", "kind": "Namespace", "namespace": "kube-system", "name": "kube-system" })
            }
            None => json!({ "apiVersion": "v1", "kind": "PersistentVolume", "name": name }),
        };
        let kind = if is_warning { "Warning" } else { "Normal" };
        self.recorder.record(events::Event {
            involved,
            component: COMPONENT,
            kind,
            reason: reason.into(),
            action: "",
            message,
            at: clock::now(),
        });
    }

    async fn patch(&self, inventory: &Inventory<'_>, name: &str, mut patch: Value) -> Result<(), Error> {
        let Some(volume) = inventory.volumes.get(name) else { return Ok(()) };
        meta::set_uid(&mut patch, meta::uid(volume));
        match self.client.patch(&PERSISTENT_VOLUME, "", name, "", &patch, PatchType::MergePatch).await {
            Err(error) if error.code() != 404 => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub(super) async fn hold(&self, inventory: &Inventory<'_>, name: &str, hold: Option<&str>) -> Result<(), Error> {
        let mut annotations = json!({ LOCAL_HOLD: hold });
        if hold == Some(HOLD_MOVING) {
            // The directory is about to be renamed, and a kubelet must not create an empty one in its place.
            annotations[LOCAL_INITIALIZED] = "true".into();
        }
        self.patch(inventory, name, json!({ "metadata": { "annotations": annotations } })).await
    }

    pub(super) async fn place(
        &self,
        inventory: &Inventory<'_>,
        name: &str,
        node: &str,
        hold: Option<&str>,
    ) -> Result<(), Error> {
        let annotations = json!({ LOCAL_NODE: node, LOCAL_INITIALIZED: "true", LOCAL_HOLD: hold, LOCAL_SOURCE: null });
        let mut patch = json!({ "metadata": { "annotations": annotations } });
        if inventory.volumes.get(name).is_some_and(|volume| node_of(volume) != node) {
            let object = inventory.get(&NODE, "", node).unwrap_or_default();
            let here = json!({ "key": HOSTNAME, "operator": "In", "values": [meta::label(&object, HOSTNAME).unwrap_or(node)] });
            patch["spec"] =
                json!({ "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [here] }] } } });
        }
        self.patch(inventory, name, patch).await
    }

    /// Returns why a pod cannot be stopped yet, such as a PodDisruptionBudget.
    pub(super) async fn stop_pods(
        &self,
        inventory: &Inventory<'_>,
        name: &str,
        except: Option<&str>,
    ) -> Option<String> {
        let mut blocked = None;
        for pod in inventory.pods(name) {
            let namespace = meta::namespace(&pod);
            let pod_name = meta::name(&pod);
            let node = text(&pod, "/spec/nodeName");

            let mut options = json!({ "preconditions": { "uid": meta::uid(&pod) } });
            // A move waits for the kubelet, which alone knows that the pod has stopped writing.
            let is_move =
                inventory.cluster.records[name].operation.as_ref().is_some_and(|operation| operation.origin.is_none());
            let result = if node.is_empty() || Some(node) == except {
                continue;
            } else if except.is_some() || !is_move && !inventory.cluster.is_up(node) {
                options["gracePeriodSeconds"] = 0.into();
                self.client.delete(&POD, namespace, pod_name, &options).await
            } else if meta::is_being_deleted(&pod) {
                continue;
            } else {
                let metadata = json!({ "name": pod_name, "namespace": namespace });
                let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata, "deleteOptions": options });
                self.client.create_subresource(&POD, namespace, pod_name, "eviction", &eviction).await
            };
            let error = result.err().filter(|error| !matches!(error.code(), 404 | 409));
            blocked = blocked.or(error.map(|error| format!("waiting to stop pod {pod_name}: {error}")));
        }
        blocked
    }

    /// Updates the annotations that the dashboard and metrics read, and follows a claim's expansion.
    pub(super) async fn publish(&self, inventory: &Inventory<'_>, name: &str) -> Result<(), Error> {
        let Some(volume) = inventory.volumes.get(name) else { return Ok(()) };
        let record = &inventory.cluster.records[name];

        let time =
            |seconds: Option<i64>| seconds.and_then(|seconds| Timestamp::from_second(seconds).ok()).map(meta::time);
        let wanted = [
            (LOCAL_USED_BYTES, record.usage.filter(|usage| !usage.is_missing).map(|usage| usage.bytes.to_string())),
            (LOCAL_LAST_BACKUP, time(record.last_backup())),
            (LOCAL_LAST_VERIFIED, time(record.last_verified())),
            (LOCAL_PROBLEM, Some(inventory.cluster.problems(name).join("; ")).filter(|text| !text.is_empty())),
        ];
        let mut patch = json!({});
        for (key, value) in wanted.into_iter().filter(|(key, value)| meta::annotation(volume, key) != value.as_deref())
        {
            patch["metadata"]["annotations"][key] = value.into();
        }

        let claim = inventory.claim(volume).filter(|claim| text(claim, "/status/phase") == "Bound").unwrap_or_default();
        let requested = claim.pointer("/spec/resources/requests/storage");
        let capacity = volume.pointer("/spec/capacity/storage");
        let is_applied = record.usage.is_some_and(|usage| usage.capacity == bytes(capacity));

        if should_grow(bytes(capacity), bytes(requested), inventory.class(volume).as_ref().map(StorageClass::of)) {
            patch["spec"] = json!({ "capacity": { "storage": requested } });
        } else if is_applied && !claim.is_null() && bytes(claim.pointer("/status/capacity/storage")) < bytes(capacity) {
            let status =
                json!({ "metadata": { "uid": meta::uid(&claim) }, "status": { "capacity": { "storage": capacity } } });
            self.client
                .patch(
                    &PERSISTENT_VOLUME_CLAIM,
                    &record.namespace,
                    &record.claim,
                    "status",
                    &status,
                    PatchType::MergePatch,
                )
                .await?;
        }

        if patch == json!({}) { Ok(()) } else { self.patch(inventory, name, patch).await }
    }

    /// Starts the move that an eviction has requested, and returns whether it did. The eviction repeats its request.
    pub(super) async fn start_drain(&self, inventory: &Inventory<'_>, name: &str) -> Result<bool, Error> {
        let Some(volume) = inventory.volumes.get(name) else { return Ok(false) };
        let record = &inventory.cluster.records[name];

        let Some(node) = meta::annotation(volume, LOCAL_DRAINING).filter(|_| record.operation.is_none()) else {
            return Ok(false);
        };
        self.patch(inventory, name, json!({ "metadata": { "annotations": { LOCAL_DRAINING: null } } })).await?;
        let is_cordoned = inventory.get(&NODE, "", node).is_some_and(|node| is_true(&node, "/spec/unschedulable"));
        // The request may be from before a move that failed. Only a drain that is still waiting asks again.
        if node != node_of(volume)
            || !is_cordoned
            || record.outcome.as_ref().is_some_and(|last| last.at.abs_diff(inventory.cluster.now) <= 1)
        {
            return Ok(false);
        }

        match inventory.cluster.request(name, &Action::Move { to: None, force: true }, inventory) {
            Ok(changes) => inventory.writer().save(&changes.records).await.map(|()| true),
            Err(why) => {
                let message = format!("The drain of node {node} is waiting: {why}");
                let event = Event { volume: name.to_owned(), is_warning: true, reason: "VolumeMoveFailed", message };
                self.record(&inventory.view, event);
                Ok(false)
            }
        }
    }
}

/// Admission checks the class only if a request is raised, but a new claim can declare itself bound to a smaller volume.
fn should_grow(capacity: u64, requested: u64, class: Option<&StorageClass>) -> bool {
    requested > capacity && class.is_some_and(StorageClass::allow_volume_expansion)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_grows_only_if_its_class_allows() {
        let class = |allows: bool| StorageClass::from(json!({ "allowVolumeExpansion": allows }));

        assert!(should_grow(1, 2, Some(&class(true))));
        assert!(!should_grow(1, 2, Some(&class(false))));
        assert!(!should_grow(1, 2, None));
    }
}
