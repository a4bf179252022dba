//! Writes the scheduler's decisions to the API: bindings, conditions and Events.

use std::sync::Arc;

use api::kinds::persistent_volume::{BOUND_BY_CONTROLLER, PERSISTENT_VOLUME};
use api::kinds::persistent_volume_claim::{PERSISTENT_VOLUME_CLAIM, SELECTED_NODE};
use api::kinds::pod::{self, Condition, POD};
use api::kinds::read;
use api::meta;
use api_client::events::{self, Event, Recorder};
use api_json::{Value, json};
use apiserver::Client;
use apiserver::client::PatchType;
use auth::User;
use scheduler::Pod;
use supervisor::Error;
use tracing::debug;

use crate::context::Context;
use crate::context::events::LeaderSink;

/// The scheduler's user. `auth::bootstrap` defines its role.
const USER: &str = "system:kube-scheduler";

/// Field manager of its writes, and the prefix of its name in Events.
const MANAGER: &str = "kube-scheduler";

/// HTTP status of a missing object.
const NOT_FOUND: u16 = 404;

/// The `schedulerName` that this scheduler serves, and its name in Events.
pub(super) const NAME: &str = "default-scheduler";

/// The scheduler's API client. Cheap to clone.
#[derive(Clone)]
pub(super) struct SchedulerClient {
    pub(super) context: Arc<Context>,
    term: u64,
    events: Recorder,
}

impl SchedulerClient {
    /// Creates a client whose writes succeed only while this node is the leader in `term`.
    pub(super) fn new(context: Arc<Context>, term: u64) -> Self {
        let sink = LeaderSink { context: context.clone(), user: user(), manager: MANAGER };
        let events = Recorder::series(sink, &context.name);
        Self { context, term, events }
    }

    /// Waits for the local API server to start.
    ///
    /// # Errors
    /// Fails if the node shuts down first.
    pub(super) async fn ready(&self) -> Result<(), Error> {
        self.context.api.subscribe().wait_for(Option::is_some).await?;
        Ok(())
    }

    pub(super) fn client(&self) -> Result<Client, Error> {
        let serving = self.context.api.borrow().clone().ok_or("the API server is not running yet")?;
        Ok(serving.server.client().as_user(user(), MANAGER).fenced(self.term))
    }

    /// Binds a pod to a node.
    ///
    /// # Errors
    /// Returns the API error. After a 5xx error the pod may be bound anyway.
    pub(super) async fn bind(&self, pod: &Value, node: &str) -> Result<(), Error> {
        let (namespace, name) = (meta::namespace(pod), meta::name(pod));
        let metadata = json!({ "name": name, "namespace": namespace, "uid": meta::uid(pod) });
        let target = json!({ "kind": "Node", "name": node });
        let binding = json!({ "apiVersion": "v1", "kind": "Binding", "metadata": metadata, "target": target });
        self.client()?.create_subresource(&POD, namespace, name, "binding", &binding).await?;
        Ok(())
    }

    /// Binds `volume` to a claim. Without a volume, sets the claim's selected node for provisioning, unless it is
    /// already set.
    ///
    /// # Errors
    /// Returns the API error, including a conflict if the claim or volume has changed.
    pub(super) async fn bind_claim(&self, claim: &Value, volume: Option<&Value>, node: &str) -> Result<(), Error> {
        let client = self.client()?;
        let (namespace, name) = (meta::namespace(claim), meta::name(claim));
        match volume {
            Some(volume) => {
                let change = claim_ref_patch(volume, claim);
                client.patch(&PERSISTENT_VOLUME, "", meta::name(volume), "", &change, PatchType::MergePatch).await?;
            }
            None if meta::annotation(claim, SELECTED_NODE) == Some(node) => {}
            None => {
                let metadata = json!({ "uid": meta::uid(claim), "resourceVersion": meta::resource_version(claim), "annotations": { (SELECTED_NODE): node } });
                let change = json!({ "metadata": metadata });
                client.patch(&PERSISTENT_VOLUME_CLAIM, namespace, name, "", &change, PatchType::MergePatch).await?;
            }
        }
        Ok(())
    }

    /// Records the `Scheduled` Event.
    pub(super) fn report_bound(&self, pod: &Value, node: &str) {
        let message = format!("Successfully assigned {}/{} to {node}", meta::namespace(pod), meta::name(pod));
        self.record_event(pod, ("Normal", "Scheduled", "Binding"), message);
    }

    /// Reports why a pod is not scheduled, in its status and as an Event.
    pub(super) async fn report_failed(&self, pod: &Value, reason: &'static str, message: &str) {
        let known = condition(pod);
        let field = |name: &str| known.map_or("", |known| read::text(known, name));
        let observed = known.and_then(|known| known.get("observedGeneration")?.as_i64()).unwrap_or_default();
        let current = (field("/status"), field("/reason"), field("/message"), observed);
        if current != ("False", reason, message, meta::generation(pod)) {
            let change = change(pod, field("/status") == "False", reason, message);
            if let Err(error) = self.patch_status(pod, &change).await {
                debug!(%error, pod = meta::name(pod), "failed to update the PodScheduled condition");
            }
        }
        self.record_event(pod, ("Warning", "FailedScheduling", "Scheduling"), message.to_owned());
    }

    /// Preempts a pod to make room for one with a higher priority.
    ///
    /// # Errors
    /// Returns the API error. A pod that is already gone is not an error.
    pub(super) async fn evict(&self, victim: &Pod, preemptor: &str, node: &str) -> Result<(), Error> {
        let client = self.client()?;
        let pod = match client.get(&POD, &victim.namespace, &victim.name).await {
            Ok(pod) if meta::uid(&pod) == victim.uid => pod,
            Err(error) if error.code() != NOT_FOUND => return Err(error.into()),
            _ => return Ok(()),
        };
        let why = Condition {
            r#type: "DisruptionTarget",
            status: "True",
            reason: scheduler::PREEMPTED,
            message: "default-scheduler: preempting to accommodate a higher priority pod",
            observed_generation: meta::generation(&pod),
        };
        let mut updated = pod.clone();
        pod::set_condition(&mut updated, why, clock::now());

        // Send only this condition, so that the kubelet's concurrent changes to the others are kept.
        let target = api::condition::of(&updated, "DisruptionTarget");
        let change = json!({ "metadata": { "uid": victim.uid }, "status": { "conditions": [target] } });
        match client.patch(&POD, &victim.namespace, &victim.name, "status", &change, PatchType::StrategicPatch).await {
            Err(error) if error.code() == NOT_FOUND => return Ok(()),
            result => _ = result?,
        }

        let only = json!({ "preconditions": { "uid": victim.uid } });
        match client.delete(&POD, &victim.namespace, &victim.name, &only).await {
            Err(error) if error.code() != NOT_FOUND => return Err(error.into()),
            _ => {}
        }
        self.record_event(
            &pod,
            ("Normal", "Preempted", "Preempting"),
            format!("Preempted by pod {preemptor} on node {node}"),
        );
        Ok(())
    }

    /// Sets a pod's nominated node. An empty name clears it.
    ///
    /// # Errors
    /// Returns the API error, such as for a pod that was bound or deleted meanwhile.
    pub(super) async fn nominate(&self, pod: &Pod, node: &str) -> Result<(), Error> {
        let node = Some(node).filter(|node| !node.is_empty());
        let change = json!({ "metadata": { "uid": pod.uid }, "status": { "nominatedNodeName": node } });
        self.client()?.patch(&POD, &pod.namespace, &pod.name, "status", &change, PatchType::MergePatch).await?;
        Ok(())
    }

    async fn patch_status(&self, pod: &Value, change: &Value) -> Result<(), Error> {
        let (namespace, name) = (meta::namespace(pod), meta::name(pod));
        self.client()?.patch(&POD, namespace, name, "status", change, PatchType::StrategicPatch).await?;
        Ok(())
    }

    fn record_event(&self, pod: &Value, (kind, reason, action): (&'static str, &str, &'static str), message: String) {
        let (involved, reason) = (events::involved(pod), reason.to_owned());
        self.events.record(Event { involved, component: NAME, kind, reason, action, message, at: clock::now() });
    }
}

fn user() -> User {
    User::new(USER, &["system:authenticated"])
}

/// Returns the patch that binds a volume to a claim. A volume that its author pre-bound is not marked as bound by the
/// controller.
fn claim_ref_patch(volume: &Value, claim: &Value) -> Value {
    let mut metadata = json!({ "uid": meta::uid(volume), "resourceVersion": meta::resource_version(volume) });
    if !volume.pointer("/spec/claimRef").is_some_and(Value::is_object) {
        metadata["annotations"] = json!({ (BOUND_BY_CONTROLLER): "yes" });
    }
    let reference = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": meta::namespace(claim),
        "name": meta::name(claim), "uid": meta::uid(claim), "resourceVersion": meta::resource_version(claim),
    });
    json!({ "metadata": metadata, "spec": { "claimRef": reference } })
}

/// Returns the pod's `PodScheduled` condition.
fn condition(pod: &Value) -> Option<&Value> {
    api::condition::of(pod, "PodScheduled")
}

/// Returns the patch that sets `PodScheduled` to false. If `still` is set, it keeps the last transition time.
fn change(pod: &Value, still: bool, reason: &str, message: &str) -> Value {
    let mut condition = json!({ "type": "PodScheduled", "status": "False", "reason": reason, "message": message });
    if !still {
        condition["lastTransitionTime"] = meta::time(clock::now()).into();
    }
    if meta::generation(pod) > 0 {
        condition["observedGeneration"] = meta::generation(pod).into();
    }
    json!({ "metadata": { "uid": meta::uid(pod) }, "status": { "conditions": [condition] } })
}
