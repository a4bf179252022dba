//! Finds the workloads whose pods Mesh would reject, for example because it has the hardened profile.
//!
//! Mesh admits such a workload and rejects only its pods, which would happen after the source has stopped.

use std::collections::BTreeSet;

use api::meta;
use api_json::{Value, json};
use http::Method;

use crate::cluster::{Cluster, collection_in, text};
use crate::preflight::Survey;
use crate::steps::broken_webhook;

/// Precedes the level and the violations in a rejection. The status code is the same as for a quota.
const VIOLATION: &str = "violates PodSecurity";

/// Creates a copy of one pod of each workload as a dry run, and returns the rejections.
pub(crate) async fn rejections(target: &Cluster, survey: &Survey) -> Vec<String> {
    let target = target.without_retries();
    let mut checked_owners = BTreeSet::new();
    let mut rejections = Vec::new();

    for pod in survey.running_pods() {
        let owner = meta::controller_of(pod).map_or(meta::uid(pod), |owner| text(&owner["uid"]));
        if !checked_owners.insert(owner) {
            continue;
        }

        let namespace = meta::namespace(pod);
        let url = format!("{}?dryRun=All", collection_in(namespace, "v1", "pods"));
        let Err(error) = target.send(Method::POST, &url, &copy_of(pod)).await else { continue };

        rejections.extend(broken_webhook(&error));

        // Other failures can depend on objects that are created later.
        if let Some((_, violations)) = error.rejection().unwrap_or_default().split_once(VIOLATION) {
            rejections.push(format!(
                "Pod/{namespace}/{} {VIOLATION}{violations}; change its workload, or the namespace's label \
                 pod-security.kubernetes.io/enforce in both clusters",
                meta::name(pod)
            ));
        }
    }

    rejections
}

fn copy_of(pod: &Value) -> Value {
    let mut spec = pod["spec"].clone();

    // A new pod cannot have any.
    spec["ephemeralContainers"] = json!([]);

    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": meta::name(pod) }, "spec": spec })
}
