//! Orders the requests to the target.

mod dependencies;

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use api::kinds::read::items;
use api::meta;
use api_json::{Map, Value, json};
use controllers::load_balancer::settings::is_settings;

use crate::conflicts::content;
use crate::draft::{Arrival, Draft, IMPORTED_FROM, Move, PENDING, STARTED};
use crate::model::{Action, Owner, Resource, Stage, Step};
use crate::object::{
    ObjectId, built_in_kind, called_services, difference, is_custom, is_history, merge, remove, template,
};
use crate::portable::{is_token, portable};
use crate::services::is_load_balancer;
use crate::webhooks::has_server;
use crate::workloads::{hold, is_finished_job};

/// The groups of requests, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Definitions,
    /// A token Secret without its ServiceAccount is deleted, and a claim needs its class and its volume.
    Prerequisites,
    Configuration,
    /// A workload adopts the revisions that precede it, and so does not create one with another hash.
    History,
    HeldWorkloads,

    FilledClaims,
    Policies,
    /// An operator that already runs in the target acts on these at once, so they wait for the data.
    CustomResources,
    CustomOwners,
    Exposure,
    WebhookServers,
    WebhookEndpoints,
    /// Webhooks follow their servers, and precede the pods that they may have to mutate.
    Webhooks,
    Workloads,

    /// A new quota rejects every pod until its usage is computed.
    Quotas,
    Owners,
    Completion,
    /// A webhook whose server does not run, as in the source, could reject any of the steps above.
    IdleWebhooks,
}

impl Phase {
    fn stage(self) -> Stage {
        if self < Self::FilledClaims {
            Stage::Prepare
        } else if self < Self::Quotas {
            Stage::Start
        } else {
            Stage::Finish
        }
    }

    /// Returns the phase in which an object is created. `built_in_kind` is empty for a custom resource.
    fn of_creation(moved: &Move<'_>) -> Self {
        let id = &moved.resource.id;

        match built_in_kind(&moved.object) {
            "" => Self::CustomResources,
            "CustomResourceDefinition" | "Namespace" => Self::Definitions,
            "ClusterRole" | "PersistentVolume" | "Role" | "ServiceAccount" | "StorageClass" => Self::Prerequisites,
            "ControllerRevision" | "ReplicaSet" => Self::History,
            "Deployment" | "Job" | "ReplicationController" | "StatefulSet" => Self::HeldWorkloads,
            "LimitRange" | "NetworkPolicy" => Self::Policies,
            "ConfigMap" if is_settings(&id.namespace, &id.name) => Self::Policies,
            "Ingress" | "IngressClass" => Self::Exposure,
            "Service" if is_load_balancer(&moved.object) => Self::Exposure,
            "APIService" => Self::Webhooks,
            _ if id.group == "admissionregistration.k8s.io" => Self::Webhooks,
            // A CronJob counts from its creation, so it does not repeat a run that the source made during the copy.
            "CronJob" | "DaemonSet" | "HorizontalPodAutoscaler" | "Pod" => Self::Workloads,
            "ResourceQuota" => Self::Quotas,
            _ => Self::Configuration,
        }
    }
}

/// Returns the objects that move, in the order of their creation.
pub(crate) fn creation_order(draft: &Draft<'_>) -> Vec<ObjectId> {
    let mut moves: Vec<&Move<'_>> = draft.moves.values().collect();
    moves.sort_by_cached_key(|moved| {
        // Services that request an address go before those that would take any, and classes before their Ingresses.
        let is_urgent = moved.resource.id.kind == "IngressClass" || !crate::pools::requested(&moved.object).is_empty();

        // The oldest Ingress owns a contested host.
        (Phase::of_creation(moved), !is_urgent, meta::text(moved.original, "creationTimestamp"))
    });
    moves.into_iter().map(|moved| moved.resource.id.clone()).collect()
}

/// Returns all requests for the objects in `order`.
pub(crate) fn build(draft: &mut Draft<'_>, order: &[ObjectId]) -> Vec<Step> {
    let webhooks = draft.moves.values().filter(|moved| moved.resource.id.kind.ends_with("WebhookConfiguration"));
    let is_idle = |id: &ObjectId| draft.moves.get(id).is_some_and(|moved| !has_server(moved.original, draft.source));
    let (idle_services, webhook_services) =
        webhooks.flat_map(|moved| called_services(&moved.object)).partition(is_idle);
    let mut builder = Builder { draft, webhook_services, idle_services, steps: Vec::new(), outdated: Vec::new() };

    let moves = order.iter().filter_map(|id| draft.moves.get(id));
    for moved in moves.clone() {
        builder.create(moved);
        builder.restore_status(moved);
        builder.start(moved);
        builder.set_owners(moved);
    }

    // A Deployment copies its annotations to its ReplicaSet, so it must lose the pending mark first.
    for moved in moves.rev() {
        builder.complete(moved);
    }

    let Builder { mut steps, outdated, .. } = builder;
    for original in outdated.iter().filter_map(|id| draft.source.get(id)) {
        let message = "has changed since the import began, and cannot be updated; repeat the change in Mesh";
        draft.assessment.add(ObjectId::of(original), original, message);
    }

    steps.sort_by_key(|(phase, _)| *phase);
    let mut steps: Vec<Step> = steps.into_iter().map(|(_, step)| step).collect();
    dependencies::add(draft, &mut steps);
    steps
}

struct Builder<'a> {
    draft: &'a Draft<'a>,
    /// The webhooks' Services that have a server, and those that have none.
    webhook_services: BTreeSet<ObjectId>,
    idle_services: BTreeSet<ObjectId>,
    steps: Vec<(Phase, Step)>,
    /// The objects whose change in the source cannot be repeated in the target.
    outdated: Vec<ObjectId>,
}

impl Builder<'_> {
    fn push(&mut self, phase: Phase, resource: &Resource, action: Action) {
        let phase = if self.is_idle_webhook(&resource.id) { Phase::IdleWebhooks } else { phase };
        self.steps.push((phase, Step { stage: phase.stage(), resource: resource.clone(), action, after: None }));
    }

    fn is_idle_webhook(&self, id: &ObjectId) -> bool {
        if !id.kind.ends_with("WebhookConfiguration") {
            return false;
        }

        let services = called_services(&self.draft.moves[id].object);
        !services.is_empty() && services.iter().all(|service| self.idle_services.contains(service))
    }

    /// A webhook's server may need its neighbours, so its whole namespace starts early.
    fn start_phase(&self, moved: &Move<'_>) -> Phase {
        let has_webhook = self.webhook_services.iter().any(|service| service.namespace == moved.resource.id.namespace);
        if has_webhook { Phase::WebhookServers } else { Phase::Workloads }
    }

    /// Adds the steps that create or update an object, and those that wait until a definition or a webhook's Service is
    /// usable.
    fn create(&mut self, moved: &Move<'_>) {
        let phase = match Phase::of_creation(moved) {
            Phase::Workloads => self.start_phase(moved),
            phase => phase,
        };

        match moved.arrival {
            Arrival::New => self.push(phase, &moved.resource, Action::Create(self.initial(moved))),
            Arrival::Resumed(existing) => self.refresh(phase, moved, existing),
            Arrival::Merged => {
                self.push(phase, &moved.resource, Action::Create(moved.object.clone()));
                self.push(phase, &moved.resource, Action::Patch(moved.object.clone()));
            }
        }

        if built_in_kind(&moved.object) == "CustomResourceDefinition" {
            self.push(Phase::Configuration, &moved.resource, Action::AwaitEstablished);
        }
        if self.webhook_services.contains(&moved.resource.id) && moved.object["spec"]["type"] != "ExternalName" {
            self.push(Phase::WebhookEndpoints, &moved.resource, Action::AwaitEndpoints);
        }
    }

    /// Returns an object as it is first created.
    fn initial(&self, moved: &Move<'_>) -> Value {
        let mut object = moved.object.clone();
        if let Some(hold) = hold(moved.original) {
            merge(&mut object, json!({ "spec": hold.spec }));
        }

        let annotations = json!({ IMPORTED_FROM: self.draft.source.cluster_id(), PENDING: digest(moved.original) });
        merge(&mut object, json!({ "metadata": { "annotations": annotations } }));
        object
    }

    /// Updates an object that has changed in the source since an unfinished import created it.
    fn refresh(&mut self, phase: Phase, moved: &Move<'_>, existing: &Value) {
        let is_current = meta::annotation(existing, PENDING) == Some(&digest(moved.original));
        if is_current || is_history(moved.original) || self.draft.has_started(moved.original) {
            return;
        }

        // These have fields that are immutable, or that the target has assigned.
        let kinds = ["Job", "PersistentVolume", "PersistentVolumeClaim", "Pod", "Service"];
        if kinds.contains(&built_in_kind(existing)) || is_token(existing) || existing["immutable"] == true {
            self.outdated.push(moved.resource.id.clone());
            return;
        }

        let desired = self.initial(moved);
        let mut patch = difference(&content(existing), &content(&desired));
        patch["metadata"] = desired["metadata"].clone();
        self.push(phase, &moved.resource, Action::Patch(patch));
    }

    /// Adds a step that sets an object's status, if it needs one and has not started in the target.
    fn restore_status(&mut self, moved: &Move<'_>) {
        let status = match self.draft.source.definition(moved.original) {
            // Some operators initialize a database again unless its status says that they already did.
            Some(definition) if has_status_subresource(definition) => moved.original.get("status").cloned(),
            _ => hold(moved.original).and_then(|hold| hold.status),
        };

        if let Some(status) = status.filter(|_| !self.draft.has_started(moved.original)) {
            self.push(Phase::of_creation(moved), &moved.resource, Action::PatchStatus(json!({ "status": status })));
        }
    }

    /// Adds the step that marks a claim or a held workload as started. A held workload was created without pods, and
    /// gets the original values of the changed fields back.
    fn start(&mut self, moved: &Move<'_>) {
        // A Deployment scales its own ReplicaSets.
        if is_history(moved.original) || self.draft.has_started(moved.original) {
            return;
        }

        let mut patch = json!({ "metadata": { "annotations": { PENDING: STARTED } } });
        if built_in_kind(moved.original) == "PersistentVolumeClaim" {
            return self.push(Phase::FilledClaims, &moved.resource, Action::Patch(patch));
        }

        let Some(hold) = hold(moved.original) else { return };
        for field in hold.spec.as_object().into_iter().flat_map(Map::keys) {
            patch["spec"][field.as_str()] = moved.object["spec"][field.as_str()].clone();
        }

        // A finished Job may expire as soon as it has its TTL again.
        let phase = if is_finished_job(moved.original) { Phase::Owners } else { self.start_phase(moved) };
        self.push(phase, &moved.resource, Action::Patch(patch));
    }

    /// Adds the step that restores an object's owner references. An owner that stays behind is dropped, even if the
    /// target has an unrelated object with its name.
    fn set_owners(&mut self, moved: &Move<'_>) {
        let mut owners = Vec::new();
        for reference in meta::owner_references(moved.original) {
            let Some(owner) = self.draft.source.owner(reference) else { continue };
            let arrives = self.draft.moves.contains_key(&ObjectId::of(owner)) || self.draft.imported(owner).is_some();
            let Some(resource) = self.draft.source.resource(owner).filter(|_| arrives) else { continue };

            let mut reference = reference.clone();
            remove(&mut reference, "", &["uid"]);
            owners.push(Owner { resource, reference });
        }
        if owners.is_empty() {
            return;
        }

        // An operator must recognize its objects when it starts.
        let phase = match Phase::of_creation(moved) {
            _ if !owners.iter().all(|owner| is_custom(&owner.reference)) => Phase::Owners,
            Phase::Workloads if template(moved.original).is_some() => self.start_phase(moved),
            phase => phase.max(Phase::CustomOwners),
        };
        self.push(phase, &moved.resource, Action::SetOwners(owners));
    }

    fn complete(&mut self, moved: &Move<'_>) {
        if !matches!(moved.arrival, Arrival::Merged) {
            let metadata = json!({ "annotations": { PENDING: null }, "managedFields": managed_fields(moved) });
            self.push(Phase::Completion, &moved.resource, Action::Patch(json!({ "metadata": metadata })));
        }
    }
}

/// Returns the source's field managers. A write takes every field that it sets, so they can be restored only last.
fn managed_fields(moved: &Move<'_>) -> Vec<Value> {
    let mut entries = meta::managed_fields(moved.original).to_vec();
    if !is_custom(moved.original) {
        entries.retain(|entry| entry["subresource"] != "status");
    }

    // An empty list would leave the import's own entry in place. One empty entry clears it.
    if entries.is_empty() {
        return vec![json!({})];
    }

    // Mesh's load balancer maintains only the addresses and the finalizer that it is recorded to have written.
    let class = moved.object["spec"]["loadBalancerClass"].as_str();
    if is_load_balancer(&moved.object) && class.is_none_or(|class| class == controllers::load_balancer::CLASS) {
        entries.push(json!({
            "manager": controllers::MANAGER,
            "operation": "Update",
            "subresource": "status",
            "apiVersion": "v1",
            "fieldsType": "FieldsV1",
            "fieldsV1": {
                "f:metadata": { "f:finalizers": { "v:\"service.kubernetes.io/load-balancer-cleanup\"": {} } },
                "f:status": { "f:loadBalancer": { "f:ingress": {} } },
            },
        }));
    }
    entries
}

fn has_status_subresource(definition: &Value) -> bool {
    let mut versions = items(definition, "/spec/versions").iter();
    versions.any(|version| version["storage"] == true && version["subresources"]["status"].is_object())
}

/// Identifies the state of a source object. The UID salts it, so that it reveals nothing about a Secret.
fn digest(original: &Value) -> String {
    let mut hasher = DefaultHasher::new();
    meta::uid(original).hash(&mut hasher);
    content(&portable(original)).to_string().hash(&mut hasher);
    meta::labels(original).for_each(|label| label.hash(&mut hasher));
    format!("{:016x}", hasher.finish())
}
