//! Operations on a large cluster. Each waits until the API shows that it has completed.

use std::collections::HashMap;
use std::time::Instant;

use anyhow::Result;
use bench::Sample;
use http::Method;
use serde_json::{Value, json};

use crate::Target;
use crate::client::{Client, JSON};
use crate::events::Events;
use crate::lifecycle::objects;

/// Replicas per Deployment. Each Deployment also has a Service.
const REPLICAS: u64 = 6;

/// Deployments per namespace.
const PER_NAMESPACE: u64 = 10;

/// Waits until `count` nodes are Ready.
pub(crate) async fn nodes(target: &Target) -> Result<Sample> {
    let is_ready = |condition: &Value| condition["type"] == "Ready" && condition["status"] == "True";
    let is = |node: &Value| items(&node["status"]["conditions"]).any(is_ready);
    until(target, "/api/v1/nodes", is, target.count).await
}

/// Creates `count` Deployments with a Service each, and waits until all their pods are ready.
pub(crate) async fn deploy(target: &Target) -> Result<Sample> {
    in_waves(target, 1, create).await
}

/// Updates each Deployment's template, and waits until all pods are updated and ready.
pub(crate) async fn roll(target: &Target) -> Result<Sample> {
    let change = |client: Client, number| async move {
        let path = format!("/apis/apps/v1/namespaces/{}/deployments/app-{number}", namespace(number));
        let patch = r#"{"spec":{"template":{"metadata":{"labels":{"version":"2"}}}}}"#;
        client.call(Method::PATCH, &path, "application/merge-patch+json", patch.into()).await.map(drop)
    };
    in_waves(target, 2, change).await
}

/// Brings all Deployments to a generation, one namespace at a time. All nodes share this machine's cores, and a node
/// that stalls for seconds loses its connections.
async fn in_waves<F>(target: &Target, generation: u64, change: impl Fn(Client, u64) -> F) -> Result<Sample>
where
    F: Future<Output = Result<()>>,
{
    let start = Instant::now();
    for first in (0..target.count).step_by(PER_NAMESPACE as usize) {
        let wave = first..target.count.min(first + PER_NAMESPACE);
        for number in wave.clone() {
            change(target.client.clone(), number).await?;
        }
        rolled_out(target, &namespace(first), wave.end - first, generation).await?;
    }
    Ok(Sample::new(target.count, Vec::new(), start.elapsed(), 0))
}

/// Waits until no endpoint is ready on the first `count` nodes, which were killed.
pub(crate) async fn lose(target: &Target) -> Result<Sample> {
    let is_stale = |endpoint: &Value| {
        let node = endpoint["nodeName"].as_str().and_then(|name| name.strip_prefix('w')?.parse::<u64>().ok());
        endpoint["conditions"]["ready"] == true && node.is_some_and(|node| node < target.count)
    };
    let is = |slice: &Value| items(&slice["endpoints"]).any(is_stale);
    until(target, "/apis/discovery.k8s.io/v1/endpointslices", is, 0).await
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn namespace(number: u64) -> String {
    format!("team-{}", number / PER_NAMESPACE)
}

async fn create(client: Client, number: u64) -> Result<()> {
    let namespace = namespace(number);
    let name = format!("app-{number}");
    client.create_namespace(&namespace).await?;
    let objects = [("api/v1", "services", objects::service(&name)), ("apis/apps/v1", "deployments", deployment(&name))];
    for (api, resource, object) in objects {
        let path = format!("/{api}/namespaces/{namespace}/{resource}");
        client.call(Method::POST, &path, JSON, object.to_string().into()).await?;
    }
    Ok(())
}

/// Returns the lifecycle benchmark's Deployment, adapted to simulated workers. They have this machine's capacity, and
/// no network for probes.
fn deployment(name: &str) -> Value {
    let mut deployment = objects::deployment(name);
    deployment["spec"]["replicas"] = REPLICAS.into();
    let containers = deployment["spec"]["template"]["spec"]["containers"].as_array_mut().into_iter().flatten();
    for container in containers.filter_map(Value::as_object_mut) {
        container.retain(|field, _| !field.ends_with("Probe"));
        container["image"] = "swarm:1".into();
        container["resources"]["requests"] = json!({ "cpu": "1m", "memory": "8Mi" });
    }
    deployment
}

async fn rolled_out(target: &Target, namespace: &str, count: u64, generation: u64) -> Result<Sample> {
    let is = |deployment: &Value| {
        let status = &deployment["status"];
        let counts = ["replicas", "updatedReplicas", "readyReplicas"];
        status["observedGeneration"] == generation && counts.iter().all(|count| status[count] == REPLICAS)
    };
    until(target, &format!("/apis/apps/v1/namespaces/{namespace}/deployments"), is, count).await
}

/// Waits until exactly `expected` objects in a collection satisfy `is`. Relists when the watch ends, as an informer
/// does.
async fn until(target: &Target, collection: &str, is: impl Fn(&Value) -> bool, expected: u64) -> Result<Sample> {
    let start = Instant::now();
    loop {
        let mut events = Events::with_state(&target.client, collection).await?;
        let mut all = HashMap::new();
        let mut count = 0;
        let mut is_whole = false;
        while let Ok((kind, object)) = events.next().await {
            is_whole |= kind == "BOOKMARK";
            let now = u64::from(kind != "DELETED" && is(&object));
            count = count + now - all.insert(object["metadata"]["uid"].to_string(), now).unwrap_or(0);
            if is_whole && count == expected {
                return Ok(Sample::new(expected, Vec::new(), start.elapsed(), 0));
            }
        }
    }
}
