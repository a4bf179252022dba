//! Writes what the scheduler decided: bindings, conditions, events. Main type: [`SchedulerClient`].

use std::sync::Arc;

use api::kinds::{
    persistent_volume::{BOUND_BY_CONTROLLER, PERSISTENT_VOLUME},
    persistent_volume_claim::{PERSISTENT_VOLUME_CLAIM, SELECTED_NODE},
    pod::{self, Condition, POD},
    read,
};
use api::meta;
use apiserver::Client;
use apiserver::client::PatchType;
use auth::User;
use scheduler::Pod;
use serde_json::{Value, json};
use tracing::debug;

use crate::context::Context;
use crate::context::events::Leader;
use node_api::events::{self, Event, Recorder};
use supervisor::Error;

/// As whom the scheduler acts; `auth::bootstrap` has its role.
const USER: &str = "system:kube-scheduler";

/// Field manager of what it writes, and the start of its name in events.
const MANAGER: &str = "kube-scheduler";

/// What the API answers about an object that is not there.
const GONE: u16 = 404;

/// The pods that are meant for this scheduler say so; also its name in events.
pub(super) const NAME: &str = "default-scheduler";

/// See the file's head. Cheap to clone.
#[derive(Clone)]
pub(super) struct SchedulerClient {
    pub(super) context: Arc<Context>,
    term: u64,
    events: Recorder,
}

impl SchedulerClient {
    /// Writes while this node leads in this term.
    pub(super) fn new(context: Arc<Context>, term: u64) -> Self {
        let sink = Leader { context: context.clone(), user: user(), manager: MANAGER };
        let events = Recorder::series(sink, &context.name);
        Self { context, term, events }
    }

    /// Waits for an API server to write through.
    ///
    /// # Errors
    /// Where the node ends meanwhile.
    pub(super) async fn ready(&self) -> Result<(), Error> {
        self.context.api.subscribe().wait_for(Option::is_some).await?;
        Ok(())
    }

    pub(super) fn client(&self) -> Result<Client, Error> {
        let serving = self.context.api.borrow().clone().ok_or("the API server does not run yet")?;
        Ok(serving.server.client().of(user(), MANAGER).fenced(self.term))
    }

    /// Binds a pod to a node.
    ///
    /// # Errors
    /// As the API tells its clients; after 5xx it may be bound all the same.
    pub(super) async fn bind(&self, pod: &Value, node: &str) -> Result<(), Error> {
        let (namespace, name) = (meta::namespace(pod), meta::name(pod));
        let metadata = json!({ "name": name, "namespace": namespace, "uid": meta::uid(pod) });
        let target = json!({ "kind": "Node", "name": node });
        let binding = json!({ "apiVersion": "v1", "kind": "Binding", "metadata": metadata, "target": target });
        self.client()?.create_part(&POD, namespace, name, "binding", &binding).await?;
        Ok(())
    }

    /// Writes what was chosen for a claim, unless it says so already; `volume` is the one that it gets, if there is one.
    ///
    /// # Errors
    /// As the API tells its clients; where the claim or volume is another by now, too.
    pub(super) async fn choose(&self, claim: &Value, volume: Option<&Value>, node: &str) -> Result<(), Error> {
        let client = self.client()?;
        let (namespace, name) = (meta::namespace(claim), meta::name(claim));
        match volume {
            Some(volume) => {
                let change = promise(volume, claim);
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

    /// Tells that a pod has its node.
    pub(super) fn tell_bound(&self, pod: &Value, node: &str) {
        let message = format!("Successfully assigned {}/{} to {node}", meta::namespace(pod), meta::name(pod));
        self.tell(pod, ("Normal", "Scheduled", "Binding"), message);
    }

    /// Tells why a pod has no node, in its status and as an event.
    pub(super) async fn tell_failed(&self, pod: &Value, reason: &'static str, message: &str) {
        self.tell_waiting(pod, reason, message, None).await;
    }

    /// The same; others may be going from a node for it.
    pub(super) async fn tell_waiting(&self, pod: &Value, reason: &'static str, message: &str, kept: Option<&str>) {
        let known = condition(pod);
        let field = |name: &str| known.map_or("", |known| read::text(known, name));
        let observed = known.and_then(|known| known.get("observedGeneration")?.as_i64()).unwrap_or_default();
        let told = (field("/status"), field("/reason"), field("/message"), observed);
        if kept.is_some() || told != ("False", reason, message, meta::generation(pod)) {
            let mut change = change(pod, field("/status") == "False", reason, message);
            if let Some(node) = kept {
                change["status"]["nominatedNodeName"] = node.into();
            }
            if let Err(error) = self.patch_status(pod, &change).await {
                debug!(%error, pod = meta::name(pod), "condition not written");
            }
        }
        self.tell(pod, ("Warning", "FailedScheduling", "Scheduling"), message.to_owned());
    }

    /// Ends a pod that makes room for a more important one.
    ///
    /// # Errors
    /// As the API tells its clients. That it is gone already counts as done.
    pub(super) async fn evict(&self, victim: &Pod, preemptor: &str, node: &str) -> Result<(), Error> {
        let client = self.client()?;
        let pod = match client.get(&POD, &victim.namespace, &victim.name).await {
            Ok(pod) if meta::uid(&pod) == victim.uid => pod,
            Err(error) if error.code() != GONE => return Err(error.into()),
            _ => return Ok(()),
        };
        let why = Condition {
            r#type: "DisruptionTarget",
            status: "True",
            reason: scheduler::PREEMPTED,
            message: "default-scheduler: preempting to accommodate a higher priority pod",
            observed_generation: meta::generation(&pod),
        };
        let mut told = pod.clone();
        pod::set_condition(&mut told, why, clock::now());
        let conditions = &told["status"]["conditions"];
        let change = json!({ "metadata": { "uid": victim.uid }, "status": { "conditions": conditions } });
        self.patch_status(&pod, &change).await?;
        let only = json!({ "preconditions": { "uid": victim.uid } });
        match client.delete(&POD, &victim.namespace, &victim.name, &only).await {
            Err(error) if error.code() != GONE => return Err(error.into()),
            _ => {}
        }
        self.tell(&pod, ("Normal", "Preempted", "Preempting"), format!("Preempted by pod {preemptor} on node {node}"));
        Ok(())
    }

    /// A pod waits for its node no longer: a more important one does.
    pub(super) async fn outdone(&self, pod: &Pod) {
        let change = json!({ "metadata": { "uid": pod.uid }, "status": { "nominatedNodeName": null } });
        let client = self.client();
        if let Ok(client) = client {
            _ = client.patch(&POD, &pod.namespace, &pod.name, "status", &change, PatchType::MergePatch).await;
        }
    }

    async fn patch_status(&self, pod: &Value, change: &Value) -> Result<(), Error> {
        let (namespace, name) = (meta::namespace(pod), meta::name(pod));
        self.client()?.patch(&POD, namespace, name, "status", change, PatchType::StrategicPatch).await?;
        Ok(())
    }

    fn tell(&self, pod: &Value, (kind, reason, action): (&'static str, &str, &'static str), message: String) {
        let (involved, reason) = (events::involved(pod), reason.to_owned());
        self.events.record(Event { involved, component: NAME, kind, reason, action, message, at: clock::now() });
    }
}

fn user() -> User {
    User::new(USER, &["system:authenticated"])
}

/// Makes a volume say that it is for a claim. One that its author chose stays his.
fn promise(volume: &Value, claim: &Value) -> Value {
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

/// What a pod says of its own placement.
fn condition(pod: &Value) -> Option<&Value> {
    api::condition::of(pod, "PodScheduled")
}

/// Makes the pod say that it has no node; `still` keeps the time since when it says so.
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
