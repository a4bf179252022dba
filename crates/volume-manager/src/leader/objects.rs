//! Makes PersistentVolumes, claims and pods follow the volumes' records.

use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::POD;
use api::kinds::storage_class::{
    HOLD_MOVING, LOCAL_DRAIN_OBSTACLE, LOCAL_DRAINING, LOCAL_GENERATION, LOCAL_HOLD, LOCAL_INITIALIZED,
    LOCAL_LAST_BACKUP, LOCAL_LAST_VERIFIED, LOCAL_NODE, LOCAL_PROBLEM, LOCAL_REPLICA, LOCAL_SOURCE, LOCAL_UNPROTECTED,
    LOCAL_USED_BYTES,
};
use api::meta;
use api_client::events::{self, Recorder};
use api_json::{Value, json};
use api_views::{PersistentVolume, PersistentVolumeClaim, Pod, StorageClass};
use apiserver::client::PatchType;
use apiserver::{ApiError, Client, object};
use http::StatusCode;
use jiff::Timestamp;
use store::View;
use supervisor::Error;
use tracing::{info, warn};
use volume_core::{Cluster, Event, STATE};

use super::COMPONENT;
use super::budgets;
use super::drain::Drains;
use crate::inventory::{HOSTNAME, Inventory, node_of, storage_bytes};

/// For how long a failed move counts as part of the drain that starts the next one.
const RECENT_FAILURE_SECONDS: u64 = 30;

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

        let kind = if is_warning { "Warning" } else { "Normal" };
        self.recorder.record(events::Event {
            involved: involved(view, name),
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
        meta::set_uid(&mut patch, volume.metadata().uid());

        match self.client.patch(&PERSISTENT_VOLUME, "", name, "", &patch, PatchType::MergePatch).await {
            Err(error) if error.code() != StatusCode::NOT_FOUND => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Sets or clears the annotation that keeps new pods from using a volume.
    pub(super) async fn hold(&self, inventory: &Inventory<'_>, name: &str, hold: Option<&str>) -> Result<(), Error> {
        let mut annotations = json!({ LOCAL_HOLD: hold });
        if hold == Some(HOLD_MOVING) {
            // The directory is about to be renamed, and a kubelet must not create an empty one in its place.
            annotations[LOCAL_INITIALIZED] = "true".into();
        }
        self.patch(inventory, name, json!({ "metadata": { "annotations": annotations } })).await
    }

    /// Points a PersistentVolume at `node`, replaces its hold, and clears its source.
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
            let object = inventory.node(node);
            let hostname = object.as_ref().and_then(|object| meta::label(object.as_value(), HOSTNAME)).unwrap_or(node);
            let here = json!({ "key": HOSTNAME, "operator": "In", "values": [hostname] });
            patch["spec"] =
                json!({ "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [here] }] } } });
        }
        self.patch(inventory, name, patch).await
    }

    /// Evicts or deletes a volume's pods, except those on the node `except`. Returns the first reason why one cannot be
    /// stopped yet, such as a PodDisruptionBudget.
    pub(super) async fn stop_pods(
        &self,
        inventory: &Inventory<'_>,
        name: &str,
        except: Option<&str>,
    ) -> Option<String> {
        let record = &inventory.cluster.records[name];
        let operation = record.operation.as_ref();
        let is_move = operation.is_some_and(|operation| operation.origin.is_none());

        // The fence has killed the pods, also on a node that has only lost the data.
        let is_promotion = operation.is_some_and(|operation| operation.uses_replica && operation.is_failover);

        let is_stranded = inventory.cluster.volumes.get(name).is_some_and(|volume| volume.is_stranded);

        let mut obstacle = None;
        for pod in inventory.pods(name) {
            let node = pod.spec().node_name();
            if node.is_empty() || Some(node) == except {
                continue;
            }

            // A move must not lose a write, so it leaves the pod to its node, which alone knows that it has stopped.
            let is_abandoned =
                !is_move && (!inventory.cluster.is_up(node) || record.disk_fault.is_some() || is_stranded);
            let result = if except.is_some() || is_promotion || is_abandoned {
                self.delete(&pod, Some(0)).await
            } else if is_stranded {
                // A PodDisruptionBudget would keep a pod that cannot serve from being replaced.
                self.delete(&pod, None).await
            } else {
                self.evict(&pod).await
            };
            let Err(error) = result else { continue };

            let is_gone = error.code() == StatusCode::NOT_FOUND || error.code() == StatusCode::CONFLICT;
            if !is_gone && obstacle.is_none() {
                obstacle = Some(format!("waiting to stop pod {}: {error}", pod.metadata().name()));
            }
        }
        obstacle
    }

    /// Deletes a pod with this grace period in seconds, or with its own.
    async fn delete(&self, pod: &Pod, grace_period: Option<u32>) -> Result<(), ApiError> {
        let pod = pod.metadata();
        let options = json!({ "preconditions": { "uid": pod.uid() }, "gracePeriodSeconds": grace_period });
        self.client.delete(&POD, pod.namespace(), pod.name(), &options).await.map(drop)
    }

    /// Evicts a pod unless it is already terminating.
    async fn evict(&self, pod: &Pod) -> Result<(), ApiError> {
        let pod = pod.metadata();
        if !pod.deletion_timestamp().is_empty() {
            return Ok(());
        }

        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "name": pod.name(), "namespace": pod.namespace() },
            "deleteOptions": { "preconditions": { "uid": pod.uid() } },
        });
        self.client.create_subresource(&POD, pod.namespace(), pod.name(), "eviction", &eviction).await.map(drop)
    }

    /// Updates the annotations that kubelets, evictions, the dashboard and metrics read, and follows a claim's expansion.
    pub(super) async fn publish(&self, inventory: &Inventory<'_>, name: &str) -> Result<(), Error> {
        let Some(volume) = inventory.volumes.get(name) else { return Ok(()) };
        let mut patch = annotations_patch(&inventory.cluster, name, volume);

        if let Some(claim) = inventory.claim(volume)
            && claim.status().phase() == "Bound"
        {
            let requests = claim.spec().resources().requests();
            let capacity = storage_bytes(volume.spec().capacity());
            let is_applied = inventory.cluster.records[name].usage.is_some_and(|usage| usage.capacity == capacity);

            if should_grow(capacity, storage_bytes(requests), inventory.class(volume).as_ref()) {
                patch["spec"] = json!({ "capacity": { "storage": requests.get("storage") } });
            } else if is_applied && storage_bytes(claim.status().capacity()) < capacity {
                self.finish_expansion(&claim, volume).await?;
            }
        }

        if patch.is_null() {
            return Ok(());
        }
        self.patch(inventory, name, patch).await
    }

    /// Copies a volume's capacity to its claim's status.
    async fn finish_expansion(&self, claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Result<(), ApiError> {
        let claim = claim.metadata();
        let capacity = volume.spec().capacity().get("storage");
        let patch = json!({ "metadata": { "uid": claim.uid() }, "status": { "capacity": { "storage": capacity } } });

        self.client
            .patch(&PERSISTENT_VOLUME_CLAIM, claim.namespace(), claim.name(), "status", &patch, PatchType::MergePatch)
            .await?;
        Ok(())
    }

    /// Starts the move that an eviction has requested, and returns whether it did. The eviction repeats its request.
    pub(super) async fn start_drain(
        &self,
        inventory: &Inventory<'_>,
        drains: &mut Drains,
        name: &str,
    ) -> Result<bool, Error> {
        let Some(volume) = inventory.volumes.get(name) else { return Ok(false) };
        let record = &inventory.cluster.records[name];
        if record.operation.is_some() {
            return Ok(false);
        }

        let Some(node) = meta::annotation(volume.as_value(), LOCAL_DRAINING) else { return Ok(false) };
        self.patch(inventory, name, json!({ "metadata": { "annotations": { LOCAL_DRAINING: null } } })).await?;

        let is_cordoned = inventory.node(node).is_some_and(|node| node.spec().unschedulable());
        // The request may be from before a move that failed. Only a drain that is still waiting asks again.
        let has_just_ended = record.outcome.as_ref().is_some_and(|last| last.at.abs_diff(inventory.cluster.now) <= 1);
        if node != node_of(volume) || !is_cordoned || has_just_ended {
            return Ok(false);
        }

        let planned = inventory.cluster.drain(name, inventory).map_err(|why| why.to_string()).and_then(|changes| {
            budgets::check(inventory, changes.records.keys()).map_err(|why| why.to_string())?;
            Ok(changes)
        });

        match planned {
            Ok(changes) => {
                inventory.writer().save(&changes.records).await?;

                // A move that fails is started again, so the drain would otherwise never learn the reason.
                let failure = record.outcome.as_ref().filter(|last| !last.is_success && drains.has_attempted(name));
                drains.on_start(name);
                let recent = failure.filter(|last| last.at.abs_diff(inventory.cluster.now) <= RECENT_FAILURE_SECONDS);
                self.set_drain_obstacle(inventory, name, recent.map(|last| last.message.as_str())).await?;
                Ok(true)
            }
            Err(why) => {
                self.set_drain_obstacle(inventory, name, Some(&why)).await?;

                let message = format!("The drain of node {node} is waiting: {why}");
                let event = Event { volume: name.to_owned(), is_warning: true, reason: "VolumeMoveFailed", message };
                self.record(&inventory.view, event);
                Ok(false)
            }
        }
    }

    /// Sets or clears the reason that a rejected eviction shows.
    async fn set_drain_obstacle(&self, inventory: &Inventory<'_>, name: &str, why: Option<&str>) -> Result<(), Error> {
        self.patch(inventory, name, json!({ "metadata": { "annotations": { LOCAL_DRAIN_OBSTACLE: why } } })).await
    }
}

/// Returns a reference to the object that shows a volume's Events.
fn involved(view: &View, name: &str) -> Value {
    if name == STATE {
        return json!({ "apiVersion": "v1", "kind": "Namespace", "namespace": "kube-system", "name": "kube-system" });
    }

    let record = view.get(&object::key(&PERSISTENT_VOLUME, "", name));
    let volume = record.map(|record| PersistentVolume::from(object::decode(record)));
    match volume.as_ref().and_then(|volume| volume.spec().claim_ref_opt()) {
        Some(claim) => json!({
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "namespace": claim.namespace_opt(),
            "name": claim.name_opt(),
            "uid": claim.uid_opt(),
        }),
        None => json!({ "apiVersion": "v1", "kind": "PersistentVolume", "name": name }),
    }
}

/// Returns the patch that brings a volume's derived annotations up to date, or null if they are.
fn annotations_patch(cluster: &Cluster, name: &str, volume: &PersistentVolume) -> Value {
    let record = &cluster.records[name];
    let time = |seconds: i64| Timestamp::from_second(seconds).ok().map(meta::time);
    let is_cordoned = cluster.node(node_of(volume)).is_some_and(|node| node.is_cordoned);
    let drain_obstacle = meta::annotation(volume.as_value(), LOCAL_DRAIN_OBSTACLE).filter(|_| is_cordoned);

    let desired = [
        (LOCAL_DRAIN_OBSTACLE, drain_obstacle.map(str::to_owned)),
        (LOCAL_USED_BYTES, record.usage.filter(|usage| !usage.is_missing).map(|usage| usage.bytes.to_string())),
        (LOCAL_LAST_BACKUP, record.last_backup().and_then(time)),
        (LOCAL_LAST_VERIFIED, record.last_verified().and_then(time)),
        (LOCAL_GENERATION, record.generation.map(|generation| generation.to_string())),
        (LOCAL_REPLICA, cluster.standby_node(name).map(str::to_owned)),
        (LOCAL_UNPROTECTED, cluster.unprotected(name)),
        (LOCAL_PROBLEM, Some(cluster.problems(name).join("; ")).filter(|text| !text.is_empty())),
    ];

    let mut patch = Value::Null;
    for (key, value) in desired {
        if meta::annotation(volume.as_value(), key) != value.as_deref() {
            patch["metadata"]["annotations"][key] = value.into();
        }
    }
    patch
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
