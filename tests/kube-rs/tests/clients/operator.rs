//! An operator with a custom resource: a CRD, leader election, a finalizer and a status.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, ApiResource, DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams};
use kube::runtime::controller::Action;
use kube::runtime::finalizer::{Event as FinalizerEvent, finalizer};
use kube::runtime::wait::{await_condition, conditions};
use kube::runtime::{Controller, watcher};
use kube::{Client, Resource, ResourceExt};
use serde_json::{Value, json};

const FINALIZER: &str = "operator.mesh.test/cleanup";
const LEASE: &str = "operator";

/// The retry delay after a failure.
const RETRY: Duration = Duration::from_millis(100);

type Failure = kube::runtime::finalizer::Error<kube::Error>;

fn kind() -> ApiResource {
    ApiResource {
        group: "operator.mesh.test".to_owned(),
        version: "v1".to_owned(),
        api_version: "operator.mesh.test/v1".to_owned(),
        kind: "Shelf".to_owned(),
        plural: "shelves".to_owned(),
    }
}

fn definition() -> Result<CustomResourceDefinition> {
    let spec = json!({
        "type": "object", "required": ["books"], "properties": { "books": { "type": "integer" } },
        "x-kubernetes-validations": [{ "rule": "self.books <= 3", "message": "a shelf holds 3 books" }],
    });
    let status = json!({ "type": "object", "properties": { "books": { "type": "integer" } } });
    let schema = json!({ "type": "object", "properties": { "spec": spec, "status": status } });
    let version = json!({
        "name": "v1", "served": true, "storage": true, "subresources": { "status": {} }, "schema": { "openAPIV3Schema": schema },
    });
    Ok(serde_json::from_value(json!({
        "metadata": { "name": "shelves.operator.mesh.test" },
        "spec": { "group": "operator.mesh.test", "scope": "Namespaced", "names": { "kind": "Shelf", "plural": "shelves" }, "versions": [version] },
    }))?)
}

fn shelf(books: u32) -> Value {
    json!({ "apiVersion": "operator.mesh.test/v1", "kind": "Shelf", "metadata": { "name": "one" }, "spec": { "books": books } })
}

/// Tries to acquire the lease, which fails while another candidate holds it.
async fn leads(client: &Client, who: &str) -> Result<bool> {
    let leases: Api<Lease> = Api::default_namespaced(client.clone());
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": { "name": LEASE },
        "spec": { "holderIdentity": who },
    });
    match leases.patch(LEASE, &PatchParams::apply(who), &Patch::Apply(lease)).await {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
        Err(error) => Err(error.into()),
    }
}

async fn reconcile(object: Arc<DynamicObject>, client: Arc<Client>) -> Result<Action, Failure> {
    let api: Api<DynamicObject> = Api::default_namespaced_with((*client).clone(), &kind());
    finalizer(&api, FINALIZER, object, |event| async {
        match event {
            FinalizerEvent::Apply(object) => fill(&object, &client).await,
            FinalizerEvent::Cleanup(_) => Ok(Action::await_change()),
        }
    })
    .await
}

/// Creates a ConfigMap for each book and reports their number in the status.
async fn fill(object: &DynamicObject, client: &Client) -> Result<Action, kube::Error> {
    let maps: Api<ConfigMap> = Api::default_namespaced(client.clone());
    let books = object.data["spec"]["books"].as_u64().unwrap_or_default();
    let apply = PatchParams::apply("operator").force();
    for book in 0..books {
        let name = format!("{}-{book}", object.name_any());
        let owners = [object.controller_owner_ref(&kind())];
        let map = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name, "ownerReferences": owners, "labels": { "shelf": "one" } } });
        maps.patch(&name, &apply, &Patch::Apply(map)).await?;
    }
    let api: Api<DynamicObject> = Api::default_namespaced_with(client.clone(), &kind());
    let status = Patch::Merge(json!({ "status": { "books": books } }));
    api.patch_status(&object.name_any(), &PatchParams::default(), &status).await?;
    Ok(Action::await_change())
}

fn holds(books: u64) -> impl Fn(Option<&DynamicObject>) -> bool {
    move |shelf| shelf.is_some_and(|shelf| shelf.data["status"]["books"].as_u64() == Some(books))
}

pub(crate) async fn works(client: &Client) -> Result<()> {
    let definitions: Api<CustomResourceDefinition> = Api::all(client.clone());
    let made = definitions.create(&PostParams::default(), &definition()?).await?;
    await_condition(definitions.clone(), &made.name_any(), conditions::is_crd_established()).await?;
    ensure!(
        leads(client, "first").await? && !leads(client, "second").await?,
        "exactly the first candidate should lead"
    );

    let shelves: Api<DynamicObject> = Api::default_namespaced_with(client.clone(), &kind());
    let controller = Controller::new_with(shelves.clone(), watcher::Config::default(), kind());
    let running = controller.run(reconcile, |_, _, _| Action::requeue(RETRY), Arc::new(client.clone()));
    let running = tokio::spawn(running.for_each(|done| async move {
        if let Err(error) = done {
            println!("    retrying: {error}");
        }
    }));
    shelves.create(&PostParams::default(), &serde_json::from_value(shelf(1))?).await?;
    await_condition(shelves.clone(), "one", holds(1)).await?;
    shelves
        .patch("one", &PatchParams::apply("user"), &Patch::Apply(shelf(3)))
        .await
        .err()
        .context("expected a field ownership conflict")?;
    let user = PatchParams::apply("user").force();
    shelves.patch("one", &user, &Patch::Apply(shelf(3))).await?;
    await_condition(shelves.clone(), "one", holds(3)).await?;
    let refused = shelves
        .patch("one", &user, &Patch::Apply(shelf(4)))
        .await
        .err()
        .context("the validation rule was not enforced")?;
    ensure!(refused.to_string().contains("a shelf holds 3 books"), "{refused}");

    let maps: Api<ConfigMap> = Api::default_namespaced(client.clone());
    let owned = maps.list(&ListParams::default().labels("shelf=one")).await?.items;
    ensure!(owned.len() == 3, "{owned:?}");
    let uid = shelves.get("one").await?.uid().context("no uid")?;
    shelves.delete("one", &DeleteParams::default()).await?;
    await_condition(shelves.clone(), "one", conditions::is_deleted(&uid)).await?;
    for map in owned {
        let uid = map.uid().context("no uid")?;
        await_condition(maps.clone(), &map.name_any(), conditions::is_deleted(&uid)).await?;
    }
    running.abort();
    let leases: Api<Lease> = Api::default_namespaced(client.clone());
    leases.delete(LEASE, &DeleteParams::default()).await?;
    ensure!(leads(client, "second").await?, "the second candidate did not acquire the lease");
    definitions.delete(&made.name_any(), &DeleteParams::default()).await?;
    await_condition(definitions, &made.name_any(), conditions::is_deleted(&made.uid().context("no uid")?)).await?;
    Ok(())
}
