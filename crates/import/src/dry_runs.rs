//! Finds the requests that Mesh would reject after the source has stopped, by sending them as dry runs.
//!
//! A dry run lacks the objects of the steps before it, so only rejections that cannot depend on those are certain.

use std::collections::BTreeSet;

use api::meta;
use api_json::{Value, json};
use http::{Method, StatusCode};
use import_core::{Action, ObjectId, Plan, Risk, Stage};

use crate::Error;
use crate::cluster::{Cluster, collection, collection_in, items, path, text};
use crate::preflight::Survey;
use crate::report::by_cause;

/// Precedes the level and the violations in a rejection. The status code is the same as for a quota.
const VIOLATION: &str = "violates PodSecurity";

/// The explained rejections. They are sets, because one webhook can fail for many objects.
#[derive(Default)]
pub(crate) struct Rejections {
    /// Those that would also happen during the downtime.
    pub(crate) certain: BTreeSet<String>,
    /// Those that may be due to the dry run itself.
    pub(crate) possible: BTreeSet<Risk>,
    /// Those of workloads without a running pod.
    pub(crate) warnings: BTreeSet<String>,
}

impl Rejections {
    /// Adds a rejection whose meaning does not depend on the kind of request.
    fn add(&mut self, object: ObjectId, error: &Error) {
        if let Some(explanation) = broken_webhook(error) {
            self.certain.insert(explanation);
            return;
        }

        // An earlier step creates what is missing, and an earlier run has created what exists.
        if !matches!(error.code(), Some(StatusCode::NOT_FOUND | StatusCode::CONFLICT)) {
            let cause = error.rejection().unwrap_or_default();
            let message = format!("may not start in Mesh, because its dry run failed: {cause}");
            self.possible.insert(Risk { name: Some(object.to_string()), message, object });
        }
    }
}

/// Sends all dry runs.
pub(crate) async fn check(target: &Cluster, survey: &Survey) -> Result<Rejections, Error> {
    let mut idle = Rejections::default();
    for workload in survey.idle_workloads() {
        check_pod(target, workload, &mut idle).await?;
    }

    // None of these is certain, because a template lacks the changes that the source's webhooks make to a pod.
    let mut rejections = Rejections { warnings: idle.certain, ..Rejections::default() };
    rejections.warnings.extend(by_cause(idle.possible.iter().map(|risk| (&risk.object, risk.message.clone()))));

    check_steps(target, &survey.plan, &mut rejections).await?;

    // Pod Security admits a workload and rejects its pods, so one pod of each is checked.
    let mut checked_owners = BTreeSet::new();
    for pod in survey.running_pods() {
        let owner = meta::controller_of(pod).map_or(meta::uid(pod), |owner| text(&owner["uid"]));
        if checked_owners.insert(owner) {
            check_pod(target, pod, &mut rejections).await?;
        }
    }

    Ok(rejections)
}

/// Checks the steps that start the workloads.
async fn check_steps(target: &Cluster, plan: &Plan, rejections: &mut Rejections) -> Result<(), Error> {
    for step in plan.stage(Stage::Start) {
        match &step.action {
            Action::Create(object) => {
                let url = collection(&step.resource);
                let Some(error) = rejection(target, Method::POST, &url, object).await? else { continue };

                let is_invalid =
                    matches!(error.code(), Some(StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY));
                if !is_invalid {
                    rejections.add(step.resource.id.clone(), &error);
                } else if target.find(&step.resource).await?.is_none() {
                    rejections.certain.insert(format!("{}: {error}", step.resource));
                }
            }
            Action::Patch(patch) => {
                if let Some(error) = rejection(target, Method::PATCH, &path(&step.resource), patch).await? {
                    rejections.add(step.resource.id.clone(), &error);
                }
            }
            _ => {}
        }
    }

    Ok(())
}

/// Checks a pod, or the template of a workload.
async fn check_pod(target: &Cluster, object: &Value, rejections: &mut Rejections) -> Result<(), Error> {
    let Some(pod) = new_pod(object) else { return Ok(()) };
    let url = collection_in(meta::namespace(object), "v1", "pods");
    let Some(error) = rejection(target, Method::POST, &url, &pod).await? else { return Ok(()) };

    let id = ObjectId::of(object);
    if let Some((_, violations)) = error.rejection().unwrap_or_default().split_once(VIOLATION) {
        rejections.certain.insert(format!(
            "{id} {VIOLATION}{violations}; change the workload, or the namespace's label \
             pod-security.kubernetes.io/enforce in both clusters"
        ));
    } else {
        rejections.add(id, &error);
    }

    Ok(())
}

/// Returns a pod that passes validation, which precedes Pod Security.
fn new_pod(object: &Value) -> Option<Value> {
    let template = import_core::template(object)?.as_value();
    let mut spec = template["spec"].clone();

    // A new pod cannot have any.
    spec["ephemeralContainers"] = json!([]);

    // A StatefulSet's containers mount volumes that only its controller adds.
    let mut volumes = items(&spec["volumes"]).to_vec();
    for name in items(&object["spec"]["volumeClaimTemplates"]).iter().map(meta::name) {
        volumes.retain(|volume| volume["name"] != name);
        volumes.push(json!({ "name": name, "persistentVolumeClaim": { "claimName": name } }));
    }
    spec["volumes"] = volumes.into();

    // Policies and webhooks often select or require these.
    let metadata = json!({
        "name": meta::name(object),
        "labels": template["metadata"]["labels"],
        "annotations": template["metadata"]["annotations"],
    });

    Some(json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec }))
}

/// Sends a dry run, and returns its rejection. Fails if Mesh did not check the request.
async fn rejection(target: &Cluster, method: Method, url: &str, body: &Value) -> Result<Option<Error>, Error> {
    match target.without_retries().send(method, &format!("{url}?dryRun=All"), body).await {
        Ok(_) => Ok(None),
        Err(error) if is_about_request(&error) => Ok(Some(error)),
        Err(error) => Err(error),
    }
}

/// Returns whether Mesh rejected this particular request, so that others can still succeed.
pub(crate) fn is_about_request(error: &Error) -> bool {
    was_checked(error.code()) || broken_webhook(error).is_some()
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
