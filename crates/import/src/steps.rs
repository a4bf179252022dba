//! Sends the plan's requests to Mesh.

pub(crate) mod backlog;

use std::time::Duration;

use api::meta;
use api_json::{Value, json};
use http::{Method, StatusCode};
use import_core::{Action, Owner, Resource, Stage, Step};

use crate::cluster::{Cluster, collection_in, items, path, wait};
use crate::error::{Error, unless};

/// How long a definition may take to be served, or a webhook's pod to become ready.
pub(crate) const AWAIT_LIMIT: Duration = Duration::from_secs(300);

/// Runs a step, and waits until it is done.
pub(crate) async fn execute(target: &Cluster, step: &Step) -> Result<(), Error> {
    let result = wait(AWAIT_LIMIT, async || attempt(target, step).await).await;
    result.map_err(|cause| Error::Step { object: step.resource.to_string(), cause: cause.into() })
}

/// Runs a step once, and describes what it still waits for.
pub(crate) async fn attempt(target: &Cluster, step: &Step) -> Result<Option<String>, Error> {
    let resource = &step.resource;
    let mut result = match &step.action {
        Action::Create(object) => target.create(resource, object).await,
        Action::Patch(patch) => target.patch(resource, patch).await.map(drop),
        Action::PatchStatus(patch) => {
            target.send(Method::PATCH, &format!("{}/status", path(resource)), patch).await.map(drop)
        }
        Action::SetOwners(owners) => set_owners(target, resource, owners).await,
        Action::AwaitEstablished => return definition_obstacle(target, resource).await,
        Action::AwaitEndpoints => return service_obstacle(target, resource).await,
    };

    // Controllers are running by then, and may have removed an old revision or a finished Job.
    if step.stage == Stage::Finish || matches!(step.action, Action::SetOwners(_)) {
        result = unless(StatusCode::NOT_FOUND, result).map(drop);
    }

    result.map(|()| None)
}

/// The garbage collector deletes an object whose owners are missing, so only existing owners are set.
async fn set_owners(target: &Cluster, resource: &Resource, owners: &[Owner]) -> Result<(), Error> {
    let mut references = Vec::new();
    for owner in owners {
        if let Some(object) = target.find(&owner.resource).await?.filter(|object| !meta::is_being_deleted(object)) {
            let mut reference = owner.reference.clone();
            reference["uid"] = meta::uid(&object).into();
            references.push(reference);
        }
    }

    target.patch(resource, &json!({ "metadata": { "ownerReferences": references } })).await.map(drop)
}

async fn definition_obstacle(target: &Cluster, definition: &Resource) -> Result<Option<String>, Error> {
    let definition = target.get(&path(definition)).await?;
    let is_established = |condition: &Value| condition["type"] == "Established" && condition["status"] == "True";
    let is_established = items(&definition["status"]["conditions"]).iter().any(is_established);
    Ok((!is_established).then(|| "it is not established".to_owned()))
}

async fn service_obstacle(target: &Cluster, service: &Resource) -> Result<Option<String>, Error> {
    let slices = collection_in(&service.id.namespace, "discovery.k8s.io/v1", "endpointslices");
    let slices = target.list(&slices, &format!("kubernetes.io/service-name={}", service.id.name)).await?;

    let mut endpoints = slices.iter().flat_map(|slice| items(&slice["endpoints"]));
    let is_ready = endpoints.any(|endpoint| endpoint["conditions"]["ready"] != false);
    Ok((!is_ready).then(|| "it has no ready endpoint; if you skip it, skip its webhook configuration too".to_owned()))
}
