//! The phases in the life of realistic pods. Each reports the servers' CPU time per pod, until they stop writing.
//!
//! The requests are the same for Mesh and for upstream's control plane. The Nodes are only objects, and
//! [`kubelets`] reports their pods' status.

mod backlog;
mod kubelets;
pub(crate) mod objects;

use std::collections::HashSet;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::Result;
use bench::{Sample, cpu_microseconds};
use http::Method;
use serde_json::{Value, json};
use tokio::task::JoinSet;

pub(crate) use self::backlog::backlog;
use self::kubelets::Kubelets;
use crate::Target;
use crate::client::{Client, JSON};
use crate::events::Events;

const NAMESPACE: &str = "life";
const SERVICES: &str = "/api/v1/namespaces/life/services";
const PODS: &str = "/api/v1/namespaces/life/pods";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/life/deployments";
const JOBS: &str = "/apis/batch/v1/namespaces/life/jobs";
const STRATEGIC: &str = "application/strategic-merge-patch+json";

/// Pods in each Deployment and Job.
const REPLICAS: u64 = 5;

/// Workloads or requests that are in progress at a time.
const AT_ONCE: usize = 10;

/// Nodes are half full, so that a rolling update and the Jobs fit.
const PODS_PER_NODE: u64 = 50;

/// A phase has ended when nothing but a Lease is written for this long.
const QUIET: Duration = Duration::from_secs(2);

/// Registers the Nodes for `count` pods.
pub(crate) async fn prepare(target: &Target) -> Result<Sample> {
    measure(target, async {
        for number in 0..target.count.div_ceil(PODS_PER_NODE) {
            post(&target.client, "/api/v1/nodes", &objects::node(number)).await?;
        }
        target.client.create_namespace(NAMESPACE).await?;
        target.client.wait_for_service_account(NAMESPACE).await
    })
    .await
}

/// Makes Mesh record every response at the Metadata level, including those to its own controllers.
pub(crate) async fn enable_auditing(target: &Target) -> Result<Sample> {
    let policy = json!({
        "apiVersion": "audit.k8s.io/v1", "kind": "Policy",
        "omitStages": ["RequestReceived"], "rules": [{ "level": "Metadata" }],
    });
    let secret = json!({ "metadata": { "name": "mesh-audit" }, "stringData": { "policy.yaml": policy.to_string() } });
    measure(target, post(&target.client, "/api/v1/namespaces/kube-system/secrets", &secret)).await
}

/// Creates Deployments with a Service each, until all pods are available.
pub(crate) async fn deploy(target: &Target) -> Result<Sample> {
    let begin = async |name: &str| {
        post(&target.client, SERVICES, &objects::service(name)).await?;
        post(&target.client, DEPLOYMENTS, &objects::deployment(name)).await
    };
    let kubelets = Kubelets::start(target, 0).await?;
    let work = in_turns(target, DEPLOYMENTS, begin, |_, deployment| is_rolled_out(deployment, 1));
    measure(target, kubelets.run_with(work, target.count)).await
}

/// Changes the image of every Deployment, until the old pods are gone.
pub(crate) async fn roll(target: &Target) -> Result<Sample> {
    let begin = async |name: &str| {
        let containers = json!([{ "name": "app", "image": objects::image("app", 2) }]);
        let change = json!({ "spec": { "template": { "spec": { "containers": containers } } } });
        patch(&target.client, &format!("{DEPLOYMENTS}/{name}"), &change).await
    };
    let kubelets = Kubelets::start(target, 1).await?;
    let work = in_turns(target, DEPLOYMENTS, begin, |_, deployment| is_rolled_out(deployment, 2));
    measure(target, kubelets.run_with(work, target.count)).await
}

/// Runs Jobs beside the Deployments, until they and their pods have been removed.
pub(crate) async fn jobs(target: &Target) -> Result<Sample> {
    let begin = async |name: &str| post(&target.client, JOBS, &objects::job(name)).await;
    let kubelets = Kubelets::start(target, 2).await?;
    let work = in_turns(target, JOBS, begin, |change, _| change == "DELETED");
    measure(target, kubelets.run_with(work, target.count)).await
}

/// Deletes the namespace, until it is gone.
pub(crate) async fn delete(target: &Target) -> Result<Sample> {
    let mut namespaces = Events::of(&target.client, "/api/v1/namespaces").await?;
    let kubelets = Kubelets::start(target, 3).await?;
    let work = async {
        target.client.call(Method::DELETE, &format!("/api/v1/namespaces/{NAMESPACE}"), JSON, "{}".into()).await?;
        while namespaces.next().await?.0 != "DELETED" {}
        Ok(())
    };
    measure(target, kubelets.run_with(work, 0)).await
}

/// Creates pods that no scheduler is responsible for.
pub(crate) async fn create(target: &Target) -> Result<Sample> {
    target.client.create_namespace(NAMESPACE).await?;
    target.client.wait_for_service_account(NAMESPACE).await?;
    settle(&target.client).await?;
    let request = |client, number| async move { post(&client, PODS, &objects::pod(&format!("pod-{number}"))).await };
    measure(target, concurrently(target, request)).await
}

/// Patches the status of the pods from [`create`].
pub(crate) async fn status(target: &Target) -> Result<Sample> {
    let request = |client, number| async move {
        let status = objects::status(&objects::pod(""), address(0, number), objects::Stage::Ready);
        patch(&client, &format!("{PODS}/pod-{number}/status"), &status).await
    };
    measure(target, concurrently(target, request)).await
}

/// Returns a pod address from the range that is reserved for benchmarks. Nothing is sent to it.
fn address(block: u32, number: u64) -> Ipv4Addr {
    const BLOCK: u64 = 1 << 15;
    Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 0).to_bits() + block * BLOCK as u32 + (number % BLOCK) as u32)
}

async fn measure(target: &Target, work: impl Future<Output = Result<()>>) -> Result<Sample> {
    let start = Instant::now();
    let cpu = cpu_microseconds(&target.pids)?;
    work.await?;
    let elapsed = start.elapsed();
    settle(&target.client).await?;
    Ok(Sample::new(target.count, Vec::new(), elapsed, cpu_microseconds(&target.pids)? - cpu))
}

async fn settle(client: &Client) -> Result<()> {
    let revision =
        async || anyhow::Ok(client.revision("/api/v1/namespaces/default/limitranges").await?.parse::<u64>()?);
    loop {
        let before = revision().await?;
        // awaited: nothing; the absence of writes can only be observed over time
        tokio::time::sleep(QUIET).await;
        if revision().await? <= before + 1 {
            return Ok(());
        }
    }
}

/// Begins a workload for every [`REPLICAS`] pods, with [`AT_ONCE`] of them unfinished at a time.
async fn in_turns(
    target: &Target,
    collection: &str,
    begin: impl AsyncFn(&str) -> Result<()>,
    is_finished: impl Fn(&str, &Value) -> bool,
) -> Result<()> {
    let mut events = Events::of(&target.client, collection).await?;
    let mut waiting = (0..target.count / REPLICAS).map(|number| format!("app-{number}"));
    let mut running = HashSet::new();
    loop {
        for name in waiting.by_ref().take(AT_ONCE - running.len()) {
            begin(&name).await?;
            running.insert(name);
        }
        if running.is_empty() {
            return Ok(());
        }
        let (change, object) = events.next().await?;
        if is_finished(&change, &object) {
            running.remove(object["metadata"]["name"].as_str().unwrap_or_default());
        }
    }
}

fn is_rolled_out(deployment: &Value, generation: u64) -> bool {
    let status = &deployment["status"];
    let counts = ["replicas", "updatedReplicas", "availableReplicas"];
    status["observedGeneration"] == generation && counts.iter().all(|count| status[count] == REPLICAS)
}

/// Sends one request for each pod.
async fn concurrently<F>(target: &Target, request: impl Fn(Client, u64) -> F) -> Result<()>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let mut running = JoinSet::new();
    for number in 0..target.count {
        if running.len() == AT_ONCE {
            running.join_next().await.transpose()?.transpose()?;
        }
        running.spawn(request(target.client.clone(), number));
    }
    running.join_all().await.into_iter().collect()
}

async fn post(client: &Client, collection: &str, object: &Value) -> Result<()> {
    client.call(Method::POST, collection, JSON, object.to_string().into()).await.map(drop)
}

/// Uses another field manager than [`post`], as the kubelet is not a pod's creator.
async fn patch(client: &Client, path: &str, change: &Value) -> Result<()> {
    let path = format!("{path}?fieldManager=patcher");
    client.call(Method::PATCH, &path, STRATEGIC, change.to_string().into()).await.map(drop)
}
