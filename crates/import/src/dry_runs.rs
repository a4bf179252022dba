//! Finds the requests that Mesh would reject after the source has stopped, by sending them as dry runs.
//!
//! A dry run lacks the objects of the steps before it, so only rejections that cannot depend on those are reported.

use std::collections::BTreeSet;

use api::meta;
use api_json::{Value, json};
use http::{Method, StatusCode};
use import_plan::{Action, ObjectId, Plan, Stage};

use crate::Error;
use crate::cluster::{Cluster, collection, collection_in, items, path, text};
use crate::preflight::Survey;

/// Precedes the level and the violations in a rejection. The status code is the same as for a quota.
const VIOLATION: &str = "violates PodSecurity";

/// Returns the rejections of the steps that start the workloads.
pub(crate) async fn steps(target: &Cluster, plan: &Plan) -> Result<Vec<String>, Error> {
    let mut rejections = Vec::new();

    for step in plan.stage(Stage::Start) {
        match &step.action {
            Action::Create(object) => {
                let url = collection(&step.resource);
                let Some(error) = rejection(target, Method::POST, &url, object).await? else { continue };
                rejections.extend(broken_webhook(&error));

                let is_invalid =
                    matches!(error.code(), Some(StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY));
                if is_invalid && target.find(&step.resource).await?.is_none() {
                    rejections.push(format!("{}: {error}", step.resource));
                }
            }
            Action::Patch(patch) => {
                let Some(error) = rejection(target, Method::PATCH, &path(&step.resource), patch).await? else {
                    continue;
                };
                rejections.extend(broken_webhook(&error));
            }
            _ => {}
        }
    }

    Ok(rejections)
}

/// Returns the rejections of one running pod of each workload. Pod Security admits a workload and rejects its pods.
pub(crate) async fn running_pods(target: &Cluster, survey: &Survey) -> Result<Vec<String>, Error> {
    let mut checked_owners = BTreeSet::new();
    let mut rejections = Vec::new();

    for pod in survey.running_pods() {
        let owner = meta::controller_of(pod).map_or(meta::uid(pod), |owner| text(&owner["uid"]));
        if checked_owners.insert(owner) {
            rejections.extend(pod_rejection(target, pod).await?);
        }
    }

    Ok(rejections)
}

/// Returns the rejections of the templates of workloads that run no pod, such as CronJobs.
///
/// These are less certain, because a template lacks the changes that the source's webhooks make to a pod.
pub(crate) async fn idle_workloads(target: &Cluster, survey: &Survey) -> Result<Vec<String>, Error> {
    let mut rejections = Vec::new();
    for workload in survey.idle_workloads() {
        rejections.extend(pod_rejection(target, workload).await?);
    }

    Ok(rejections)
}

/// Explains why Mesh would reject a pod, or the pods of a workload.
async fn pod_rejection(target: &Cluster, object: &Value) -> Result<Option<String>, Error> {
    let Some(pod) = new_pod(object) else { return Ok(None) };
    let url = collection_in(meta::namespace(object), "v1", "pods");
    let Some(error) = rejection(target, Method::POST, &url, &pod).await? else { return Ok(None) };

    let message = error.rejection().unwrap_or_default();
    let Some((_, violations)) = message.split_once(VIOLATION) else { return Ok(broken_webhook(&error)) };

    Ok(Some(format!(
        "{} {VIOLATION}{violations}; change the workload, or the namespace's label \
         pod-security.kubernetes.io/enforce in both clusters",
        ObjectId::of(object)
    )))
}

/// Returns a pod that passes validation, which precedes Pod Security.
fn new_pod(object: &Value) -> Option<Value> {
    let mut spec = import_plan::template(object)?.as_value()["spec"].clone();

    // A new pod cannot have any.
    spec["ephemeralContainers"] = json!([]);

    // A StatefulSet's containers mount volumes that only its controller adds.
    let mut volumes = items(&spec["volumes"]).to_vec();
    for name in items(&object["spec"]["volumeClaimTemplates"]).iter().map(meta::name) {
        volumes.retain(|volume| volume["name"] != name);
        volumes.push(json!({ "name": name, "persistentVolumeClaim": { "claimName": name } }));
    }
    spec["volumes"] = volumes.into();

    Some(json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": meta::name(object) }, "spec": spec }))
}

/// Sends a dry run, and returns its rejection. Fails if Mesh did not check the request.
async fn rejection(target: &Cluster, method: Method, url: &str, body: &Value) -> Result<Option<Error>, Error> {
    match target.without_retries().send(method, &format!("{url}?dryRun=All"), body).await {
        Ok(_) => Ok(None),
        Err(error) if was_checked(error.code()) || broken_webhook(&error).is_some() => Ok(Some(error)),
        Err(error) => Err(error),
    }
}

/// Returns whether a status is about the request itself, and not about the caller or the server's availability.
fn was_checked(status: Option<StatusCode>) -> bool {
    let unchecked = [
        StatusCode::UNAUTHORIZED,
        StatusCode::TOO_MANY_REQUESTS,
        StatusCode::BAD_GATEWAY,
        StatusCode::SERVICE_UNAVAILABLE,
        StatusCode::GATEWAY_TIMEOUT,
    ];

    status.is_some_and(|status| !unchecked.contains(&status))
}

/// Explains a dry run that failed because a webhook does not answer.
///
/// The import has created no webhook by then. It would create the objects before it starts a server for this one.
fn broken_webhook(error: &Error) -> Option<String> {
    let message = error.rejection().filter(|message| message.contains("failed calling webhook"))?;
    Some(format!("{message}; if a rollback left this webhook's configuration in Mesh, delete it there"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unavailable_server_has_checked_nothing() {
        assert!(!was_checked(None));

        for (code, expected) in [(403, true), (404, true), (422, true), (401, false), (429, false), (503, false)] {
            assert_eq!(was_checked(StatusCode::from_u16(code).ok()), expected, "{code}");
        }
    }
}
