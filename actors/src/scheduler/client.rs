//! Writes the scheduler's decisions to the API: bindings, conditions and Events.

use api::kinds::persistent_volume::{BOUND_BY_CONTROLLER, PERSISTENT_VOLUME};
use api::kinds::persistent_volume_claim::{PERSISTENT_VOLUME_CLAIM, SELECTED_NODE};
use api::kinds::pod::{self, Condition, POD};
use api::meta;
use api_client::events::{self, Event, Recorder};
use api_json::{Value, json};
use api_views::{PersistentVolume, PersistentVolumeClaim, Pod};
use apiserver::Client;
use apiserver::client::PatchType;
use auth::User;
use node_base::handles::events::LeaderSink;
use node_base::handles::{LocalApi, Store};
use supervisor::Error;
use tracing::debug;

/// The scheduler's user. `auth::bootstrap` defines its role.
const USER: &str = "system:kube-scheduler";

/// Field manager of its writes, and the prefix of its name in Events.
const MANAGER: &str = "kube-scheduler";

/// HTTP status of a missing object.
const NOT_FOUND: u16 = 404;

/// The `schedulerName` that this scheduler serves, and its name in Events.
pub(super) const NAME: &str = "default-scheduler";

/// The fixed fields of one of the scheduler's Events.
struct EventType {
    severity: &'static str,
    reason: &'static str,
    action: &'static str,
}

const SCHEDULED: EventType = EventType { severity: "Normal", reason: "Scheduled", action: "Binding" };
const FAILED: EventType = EventType { severity: "Warning", reason: "FailedScheduling", action: "Scheduling" };
const PREEMPTED: EventType = EventType { severity: "Normal", reason: "Preempted", action: "Preempting" };

/// The scheduler's API client. Cheap to clone.
#[derive(Clone)]
pub(super) struct SchedulerClient {
    api: LocalApi,
    term: u64,
    events: Recorder,
}

impl SchedulerClient {
    /// Creates a client whose writes succeed only while this node is the leader in `term`.
    pub(super) fn new(store: Store, api: LocalApi, node_name: &str, term: u64) -> Self {
        let sink = LeaderSink { store, api: api.clone(), user: user(), manager: MANAGER };
        Self { api, term, events: Recorder::series(sink, node_name) }
    }

    /// Waits for the local API server to start.
    ///
    /// # Errors
    /// Fails if the node shuts down first.
    pub(super) async fn ready(&self) -> Result<(), Error> {
        self.api.subscribe().wait_for(Option::is_some).await?;
        Ok(())
    }

    pub(super) fn client(&self) -> Result<Client, Error> {
        let client = self.api.client().ok_or("the API server is not running yet")?;
        Ok(client.as_user(user(), MANAGER).fenced(self.term))
    }

    /// Binds a pod to a node.
    ///
    /// # Errors
    /// Returns the API error. After a 5xx error the pod may be bound anyway.
    pub(super) async fn bind(&self, pod: &Pod, node: &str) -> Result<(), Error> {
        let pod = pod.metadata();
        let binding = json!({
            "apiVersion": "v1",
            "kind": "Binding",
            // With the UID, the API server rejects the binding if another pod has taken this name.
            "metadata": { "name": pod.name(), "namespace": pod.namespace(), "uid": pod.uid() },
            "target": { "kind": "Node", "name": node },
        });

        self.client()?.create_subresource(&POD, pod.namespace(), pod.name(), "binding", &binding).await?;
        Ok(())
    }

    /// Binds `volume` to a claim. Without a volume, sets the claim's selected node for provisioning, unless it is
    /// already set.
    ///
    /// # Errors
    /// Returns the API error, including a conflict if the claim or volume has changed.
    pub(super) async fn bind_claim(
        &self,
        claim: &PersistentVolumeClaim,
        volume: Option<&PersistentVolume>,
        node: &str,
    ) -> Result<(), Error> {
        let client = self.client()?;
        if let Some(volume) = volume {
            let patch = claim_ref_patch(volume, claim);
            client.patch(&PERSISTENT_VOLUME, "", volume.metadata().name(), "", &patch, PatchType::MergePatch).await?;
            return Ok(());
        }

        if meta::annotation(claim.as_value(), SELECTED_NODE) == Some(node) {
            return Ok(());
        }

        let claim = claim.metadata();
        let patch = json!({
            "metadata": {
                "uid": claim.uid(),
                "resourceVersion": claim.resource_version(),
                "annotations": { (SELECTED_NODE): node },
            },
        });
        client
            .patch(&PERSISTENT_VOLUME_CLAIM, claim.namespace(), claim.name(), "", &patch, PatchType::MergePatch)
            .await?;
        Ok(())
    }

    /// Records the `Scheduled` Event.
    pub(super) fn report_bound(&self, pod: &Pod, node: &str) {
        let message =
            format!("Successfully assigned {}/{} to {node}", pod.metadata().namespace(), pod.metadata().name());
        self.record_event(pod, SCHEDULED, message);
    }

    /// Reports why a pod is not scheduled, in its status and as an Event.
    pub(super) async fn report_failed(&self, pod: &Pod, reason: &'static str, message: &str) {
        if let Some(patch) = unscheduled_patch(pod, reason, message)
            && let Err(error) = self.patch_status(pod, &patch).await
        {
            debug!(%error, pod = pod.metadata().name(), "failed to update the PodScheduled condition");
        }

        self.record_event(pod, FAILED, message.to_owned());
    }

    /// Preempts a pod to make room for one with a higher priority.
    ///
    /// # Errors
    /// Returns the API error. A pod that is already gone is not an error.
    pub(super) async fn evict(&self, victim: &scheduler::Pod, preemptor: &str, node: &str) -> Result<(), Error> {
        let client = self.client()?;
        let pod = match client.get(&POD, &victim.namespace, &victim.name).await.map(Pod::from) {
            Ok(pod) if pod.metadata().uid() == victim.uid => pod,
            Err(error) if error.code() != NOT_FOUND => return Err(error.into()),
            // The victim is gone, or another pod has its name.
            _ => return Ok(()),
        };

        // The condition comes first, so that a Job's failure policy sees it when the pod terminates.
        let patch = disruption_patch(&pod);
        match client.patch(&POD, &victim.namespace, &victim.name, "status", &patch, PatchType::StrategicPatch).await {
            Err(error) if error.code() == NOT_FOUND => return Ok(()),
            result => _ = result?,
        }

        let options = json!({ "preconditions": { "uid": victim.uid } });
        if let Err(error) = client.delete(&POD, &victim.namespace, &victim.name, &options).await
            && error.code() != NOT_FOUND
        {
            return Err(error.into());
        }

        self.record_event(&pod, PREEMPTED, format!("Preempted by pod {preemptor} on node {node}"));
        Ok(())
    }

    /// Sets a pod's nominated node. An empty name clears it.
    ///
    /// # Errors
    /// Returns the API error, such as for a pod that was bound or deleted meanwhile.
    pub(super) async fn nominate(&self, pod: &scheduler::Pod, node: &str) -> Result<(), Error> {
        let node = Some(node).filter(|node| !node.is_empty());
        let change = json!({ "metadata": { "uid": pod.uid }, "status": { "nominatedNodeName": node } });
        self.client()?.patch(&POD, &pod.namespace, &pod.name, "status", &change, PatchType::MergePatch).await?;
        Ok(())
    }

    async fn patch_status(&self, pod: &Pod, patch: &Value) -> Result<(), Error> {
        let pod = pod.metadata();
        self.client()?.patch(&POD, pod.namespace(), pod.name(), "status", patch, PatchType::StrategicPatch).await?;
        Ok(())
    }

    fn record_event(&self, pod: &Pod, event: EventType, message: String) {
        self.events.record(Event {
            involved: events::involved(pod.as_value()),
            component: NAME,
            kind: event.severity,
            reason: event.reason.to_owned(),
            action: event.action,
            message,
            at: clock::now(),
        });
    }
}

fn user() -> User {
    User::new(USER, &["system:authenticated"])
}

/// Returns the patch that binds a volume to a claim. A volume that its author pre-bound is not marked as bound by the
/// controller.
fn claim_ref_patch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Value {
    let mut metadata =
        json!({ "uid": volume.metadata().uid(), "resourceVersion": volume.metadata().resource_version() });
    if volume.spec().claim_ref_opt().is_none() {
        metadata["annotations"] = json!({ (BOUND_BY_CONTROLLER): "yes" });
    }

    let claim = claim.metadata();
    let reference = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "namespace": claim.namespace(),
        "name": claim.name(),
        "uid": claim.uid(),
        "resourceVersion": claim.resource_version(),
    });
    json!({ "metadata": metadata, "spec": { "claimRef": reference } })
}

/// Returns the patch that marks a pod as preempted.
fn disruption_patch(pod: &Pod) -> Value {
    let condition = Condition {
        r#type: "DisruptionTarget",
        status: "True",
        reason: scheduler::PREEMPTED,
        message: "default-scheduler: preempting to accommodate a higher priority pod",
        observed_generation: pod.metadata().generation(),
    };
    let mut updated = pod.to_value();
    pod::set_condition(&mut updated, condition, clock::now());

    // Send only this condition, so that the kubelet's concurrent changes to the others are kept.
    let condition = api::condition::of(&updated, "DisruptionTarget");
    json!({ "metadata": { "uid": pod.metadata().uid() }, "status": { "conditions": [condition] } })
}

/// Returns the patch that sets `PodScheduled` to false, or `None` if the condition is up to date.
fn unscheduled_patch(pod: &Pod, reason: &str, message: &str) -> Option<Value> {
    let generation = pod.metadata().generation();
    let current = pod.status().conditions().iter().find(|condition| condition.type_() == "PodScheduled");
    let already_false = current.filter(|condition| condition.status() == "False");
    if let Some(current) = already_false
        && current.reason() == reason
        && current.message() == message
        && current.observed_generation() == generation
    {
        return None;
    }

    let mut condition = json!({ "type": "PodScheduled", "status": "False", "reason": reason, "message": message });
    if already_false.is_none() {
        condition["lastTransitionTime"] = meta::time(clock::now()).into();
    }
    if generation > 0 {
        condition["observedGeneration"] = generation.into();
    }
    Some(json!({ "metadata": { "uid": pod.metadata().uid() }, "status": { "conditions": [condition] } }))
}
