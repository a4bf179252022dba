//! Drains this node before it leaves, like `kubectl drain`: cordons it and evicts its pods, respecting
//! PodDisruptionBudgets. Requests use the node's own identity, which may evict only local pods.
//!
//! Call [`pass`] repeatedly until no pods are left. No state is kept between passes, so an interrupted pass can simply
//! be repeated.
//!
//! See <https://kubernetes.io/docs/tasks/administer-cluster/safely-drain-node/>.

use api::kinds::node::NODE;
use api::kinds::pod::POD;
use api::kinds::read::items;
use api_client::Api;
use api_json::json;
use api_views::Pod;
use apiserver::ApiError;
use apiserver::client::PatchType;
use filter::{Verdict, classify};
use futures::stream::{self, StreamExt};

mod filter;

pub use admin_protocol::members::DrainPass as Pass;
pub use filter::{Options, Reason};

/// Concurrent evictions. Each may wait for its disruption budget.
const CONCURRENCY: usize = 8;

/// An error while draining a node.
#[derive(Debug, thiserror::Error)]
pub enum DrainError {
    /// Some pods or their data would be lost, and the options do not allow that.
    #[error("{}", format_rejections(.0))]
    Refused(Vec<(Reason, Vec<String>)>),
    /// An API request failed.
    #[error("{what}")]
    Api {
        /// Description of the failed step.
        what: String,
        /// The API error.
        #[source]
        source: ApiError,
    },
}

/// Cordons the node and evicts every pod that must go and is not already terminating. Checks all pods before changing
/// anything.
///
/// # Errors
/// See [`DrainError`]. A pod that cannot be evicted yet is reported in [`Pass::refused`] instead.
pub async fn pass(api: &Api, node: &str, options: Options) -> Result<Pass, DrainError> {
    let (mut report, to_evict) = prepare(api, node, options).await?;
    report.left = to_evict.iter().map(name).collect();

    let running = to_evict.into_iter().filter(|pod| !api::meta::is_being_deleted(pod.as_value()));
    let evictions = running.map(|pod| evict(api.clone(), pod));
    let results: Vec<_> = stream::iter(evictions).buffer_unordered(CONCURRENCY).collect().await;

    for result in results {
        match result? {
            (pod, EvictionOutcome::Evicted) => report.evicted.push(pod),
            (pod, EvictionOutcome::Blocked(why)) => report.refused.push((pod, why)),
            (pod, EvictionOutcome::Gone) => report.left.retain(|left| *left != pod),
        }
    }
    Ok(report)
}

/// Checks all pods and cordons the node. Returns the pods that are skipped, and those to evict.
pub async fn prepare(api: &Api, node: &str, options: Options) -> Result<(Pass, Vec<Pod>), DrainError> {
    let checked = check(api, node, options).await?;
    cordon(api, node).await?;
    Ok(checked)
}

/// Like [`prepare`], but changes nothing.
pub(crate) async fn check(api: &Api, node: &str, options: Options) -> Result<(Pass, Vec<Pod>), DrainError> {
    let pods = pods(api, node).await?;
    let mut report = Pass::default();
    let mut to_evict = Vec::new();
    let mut refused: Vec<(Reason, Vec<String>)> = Vec::new();

    for pod in pods {
        match classify(&pod, options) {
            Verdict::Evict => to_evict.push(pod),
            Verdict::Skip(why) => report.skipped.push((name(&pod), why.to_owned())),
            Verdict::Reject(reason) => match refused.iter_mut().find(|(listed, _)| *listed == reason) {
                Some((_, names)) => names.push(name(&pod)),
                None => refused.push((reason, vec![name(&pod)])),
            },
        }
    }

    if !refused.is_empty() {
        return Err(DrainError::Refused(refused));
    }

    Ok((report, to_evict))
}

/// The outcome of an eviction request.
enum EvictionOutcome {
    Evicted,
    Blocked(String),
    Gone,
}

async fn pods(api: &Api, node: &str) -> Result<Vec<Pod>, DrainError> {
    let selector = format!("spec.nodeName={node}");
    let listed = api.list(&POD, "", &[("fieldSelector", &selector)]).await;
    let listed =
        listed.map_err(|source| DrainError::Api { what: format!("failed to list the pods of {node}"), source })?;

    Ok(Pod::of_slice(items(&listed, "/items")).to_vec())
}

/// Marks the node unschedulable. A missing Node object is not an error.
async fn cordon(api: &Api, node: &str) -> Result<(), DrainError> {
    let patch = json!({ "spec": { "unschedulable": true } });
    match api.patch(&NODE, "", node, "", &patch, PatchType::MergePatch).await {
        Err(error) if error.code() != 404 => {
            Err(DrainError::Api { what: format!("failed to cordon node {node}"), source: error })
        }
        _ => Ok(()),
    }
}

/// Requests a pod's eviction, and returns its `namespace/name` with the outcome.
async fn evict(api: Api, pod: Pod) -> Result<(String, EvictionOutcome), DrainError> {
    let metadata = pod.metadata();
    let eviction = json!({
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": { "name": metadata.name(), "namespace": metadata.namespace() },
        // Do not evict a different pod of the same name.
        "deleteOptions": { "preconditions": { "uid": metadata.uid() } },
    });

    let response = api.create_subresource(&POD, metadata.namespace(), metadata.name(), "eviction", &eviction).await;
    let outcome = match response {
        Ok(_) => EvictionOutcome::Evicted,
        Err(error) => match error.code() {
            404 => EvictionOutcome::Gone,
            // A disruption budget, a concurrent change and an overloaded cluster are all temporary.
            409 | 429 | 500 | 503 | 504 => EvictionOutcome::Blocked(error.to_string()),
            _ => return Err(DrainError::Api { what: format!("failed to evict pod {}", name(&pod)), source: error }),
        },
    };
    Ok((name(&pod), outcome))
}

fn name(pod: &Pod) -> String {
    format!("{}/{}", pod.metadata().namespace(), pod.metadata().name())
}

fn format_rejections(refused: &[(Reason, Vec<String>)]) -> String {
    let lines = refused.iter().map(|(reason, pods)| format!("{reason}: {}", pods.join(", ")));
    lines.collect::<Vec<_>>().join("; ")
}
