//! Pulls the workloads' images in Mesh before the source stops, so that no download adds to the downtime.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::meta;
use api_json::{Value, json};
use import_core::Resource;

use crate::cluster::{items, path, text, wait};
use crate::preflight::Survey;
use crate::session::Session;
use crate::{Error, pods};

/// How long one namespace's images may take on one node.
const PULL_LIMIT: Duration = Duration::from_secs(3600);

/// No image has this file, so the containers run nothing.
const MISSING_COMMAND: &str = "/mesh-import-only-pulls-this-image";

/// The images that one namespace needs on one node.
#[derive(Default)]
struct Pull<'a> {
    images: BTreeSet<&'a str>,
    secrets: BTreeSet<&'a str>,
}

/// Pulls the images of the running pods that move, and returns the failures.
pub(crate) async fn pull(session: &Session, survey: &Survey) -> Result<Vec<String>, Error> {
    let mut failures = Vec::new();
    for ((namespace, node), pull) in pulls(survey) {
        session.say(format!("Pulling the images of {namespace} on {node}"));

        match pods::create(&session.target, &session.run_id, namespace, spec(node, &pull)).await {
            Ok(pod) => failures.extend(finish(session, &pod).await?),
            // A policy or quota may reject this pod and still admit the real ones.
            Err(error) if error.code().is_some() => session.say(format!("warning: cannot pull them ahead: {error}")),
            Err(error) => return Err(error),
        }
    }

    Ok(failures)
}

/// Groups the images by namespace and target node.
fn pulls(survey: &Survey) -> BTreeMap<(&str, &str), Pull<'_>> {
    let mut pulls: BTreeMap<_, Pull<'_>> = BTreeMap::new();
    for pod in survey.running_pods() {
        let Some(node) = survey.plan.nodes.get(text(&pod["spec"]["nodeName"])) else { continue };
        let pull = pulls.entry((meta::namespace(pod), node.as_str())).or_default();
        pull.images.extend(pods::containers(pod).map(|container| text(&container["image"])));
        pull.secrets.extend(items(&pod["spec"]["imagePullSecrets"]).iter().map(|secret| text(&secret["name"])));
    }

    pulls
}

/// Returns a spec that meets the Pod Security level `restricted`.
fn spec(node: &str, pull: &Pull<'_>) -> Value {
    let container = |(index, image)| {
        json!({
            "name": format!("image-{index}"),
            "image": image,
            "imagePullPolicy": "IfNotPresent",
            "command": [MISSING_COMMAND],
            "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
        })
    };
    let containers: Vec<Value> = pull.images.iter().copied().enumerate().map(container).collect();
    let secrets: Vec<Value> = pull.secrets.iter().map(|name| json!({ "name": name })).collect();

    json!({
        "nodeName": node,
        "containers": containers,
        "imagePullSecrets": secrets,
        "securityContext": { "runAsNonRoot": true, "runAsUser": 65534, "seccompProfile": { "type": "RuntimeDefault" } },
    })
}

/// Waits until each image is pulled or has failed, deletes the pod, and returns the failures.
async fn finish(session: &Session, resource: &Resource) -> Result<Vec<String>, Error> {
    let mut pod = Value::Null;
    let obstacle = async || {
        pod = session.target.get(&path(resource)).await?;
        let statuses = items(&pod["status"]["containerStatuses"]);
        let is_pulling = |status: &Value| status["state"]["waiting"]["reason"] == "ContainerCreating";
        let is_pending = !pods::has_finished(&pod) && (statuses.is_empty() || statuses.iter().any(is_pulling));
        Ok(is_pending.then(|| format!("{resource} in Mesh is still pulling its images")))
    };
    wait(PULL_LIMIT, obstacle).await?;
    session.target.delete_own("Pod", &pod).await?;

    let failure = |status: &Value| {
        let cause = pods::pull_failure(status)?;
        Some(format!("the image {} of {}: {cause}", text(&status["image"]), resource.id.namespace))
    };
    Ok(items(&pod["status"]["containerStatuses"]).iter().filter_map(failure).collect())
}
