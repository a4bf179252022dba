//! Creates and deletes the import's temporary pods.

use std::time::Duration;

use api::meta;
use api_json::{Value, json};
use http::StatusCode;
use import_core::Resource;

use crate::cluster::{Cluster, RUN_LABEL, collection_in, core, items, text, wait};
use crate::error::{Error, unless};
use crate::session::new_run_id;

/// How long a new namespace may lack its ServiceAccount, and a deleted pod may remain.
const CONTROLLER_LIMIT: Duration = Duration::from_secs(120);

pub(crate) async fn create(
    cluster: &Cluster,
    run_id: &str,
    namespace: &str,
    mut spec: Value,
) -> Result<Resource, Error> {
    let account = core("ServiceAccount", namespace, "default");
    let missing = format!("{} has no {account}", cluster.name);
    wait(CONTROLLER_LIMIT, async || Ok(cluster.find(&account).await?.is_none().then(|| missing.clone()))).await?;

    spec["restartPolicy"] = "Never".into();
    spec["automountServiceAccountToken"] = false.into();
    spec["terminationGracePeriodSeconds"] = 1.into();
    spec["tolerations"] = json!([{ "operator": "Exists" }]);

    let resource = core("Pod", namespace, &format!("mesh-import-{}", new_run_id()));
    let metadata = json!({ "name": resource.id.name, "labels": { RUN_LABEL: run_id } });
    cluster
        .create(&resource, &json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec }))
        .await?;
    Ok(resource)
}

/// Returns the affinity for one node. Unlike `nodeName`, it involves the scheduler, which binds new claims.
pub(crate) fn affinity(node: &str) -> Value {
    let term = json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [node] }] });
    json!({ "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": [term] } } })
}

/// Returns why a container's image is unavailable, given the container's status.
pub(crate) fn pull_failure(status: &Value) -> Option<&str> {
    let waiting = &status["state"]["waiting"];
    let reasons = ["ErrImagePull", "ImagePullBackOff", "InvalidImageName", "ErrImageNeverPull"];
    reasons.contains(&text(&waiting["reason"])).then(|| text(&waiting["message"]))
}

pub(crate) fn has_finished(pod: &Value) -> bool {
    matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
}

/// Returns a pod's init containers and containers.
pub(crate) fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    items(&pod["spec"]["initContainers"]).iter().chain(items(&pod["spec"]["containers"]))
}

/// Returns the message of a pod's latest warning, which explains a failure to schedule it or to mount a volume.
pub(crate) async fn latest_warning(cluster: &Cluster, pod: &Resource) -> Option<String> {
    let events = collection_in(&pod.id.namespace, "v1", "events");
    let query = format!("fieldSelector=type%3DWarning,involvedObject.name%3D{}", pod.id.name);
    let list = cluster.get(&format!("{events}?{query}")).await.ok()?;
    items(&list["items"]).last().map(|event| text(&event["message"]).to_owned())
}

/// Lists the temporary pods of all runs.
pub(crate) async fn list(cluster: &Cluster) -> Result<Vec<Value>, Error> {
    cluster.list("/api/v1/pods", RUN_LABEL).await
}

/// Deletes one run's pods as it exits, without waiting for anything.
pub(crate) async fn delete_own(cluster: &Cluster, run_id: &str) -> Result<(), Error> {
    let cluster = cluster.without_retries();

    // A user who may not list pods never got as far as creating one.
    let mut pods = unless(StatusCode::FORBIDDEN, list(&cluster).await)?.unwrap_or_default();
    pods.retain(|pod| meta::label(pod, RUN_LABEL) == Some(run_id));
    delete(&cluster, &pods).await
}

pub(crate) async fn delete(cluster: &Cluster, pods: &[Value]) -> Result<(), Error> {
    for pod in pods {
        cluster.delete_own("Pod", pod).await?;
    }

    Ok(())
}

/// Deletes the temporary pods of all runs, and waits until none of them can write to a volume.
pub(crate) async fn delete_all_and_wait(cluster: &Cluster) -> Result<(), Error> {
    let pods = list(cluster).await?;
    delete(cluster, &pods).await?;

    for pod in &pods {
        let resource = core("Pod", meta::namespace(pod), meta::name(pod));
        let remains = format!("{resource} in {} has not stopped", cluster.name);
        wait(CONTROLLER_LIMIT, async || Ok(cluster.find(&resource).await?.map(|_| remains.clone()))).await?;
    }

    Ok(())
}
