//! Detects a node that the voters can reach but that cannot use the API (ADR 158).
//!
//! Such a node cannot write its own Ready condition, and its heartbeats say that it is alive. So the failure becomes
//! part of its fitness, and the node lifecycle controller treats it like a node whose control process is down. Probing
//! starts after one of the kubelet's own requests has failed. An idle kubelet makes few, so a node also probes
//! periodically where that is cheap.

use std::time::Duration;

use api::kinds::node::NODE;
use api_client::backend::EventStream;
use api_client::{Api, Backend, Call};
use api_json::Value;
use apiserver::ApiError;
use futures::future::BoxFuture;
use membership_core::fitness::Fault;
use net_cluster::{Dial, Endpoint, Pace};
use node_base::handles::{LocalNode, Members};
use supervisor::Error;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

/// Pause between two probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Interval between probes while no request fails, and the largest cluster in which nodes send them.
const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(10);
const IDLE_PROBE_MEMBERS_MAX: usize = 32;

/// How long a probe may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// This many probes must fail in a row. One can fall into an election.
const FAILED_PROBES: u32 = 2;

/// Passes requests to a backend, and wakes [`monitor`] when one fails.
pub struct Monitored<B> {
    /// Has the fitness handle that is notified.
    pub members: Members,
    /// Receives the requests.
    pub backend: B,
}

impl<B> Monitored<B> {
    fn observe<T>(&self, outcome: Result<T, ApiError>) -> Result<T, ApiError> {
        if outcome.as_ref().is_err_and(is_outage) {
            self.members.liveness.fitness.api_request_failed.notify_one();
        }
        outcome
    }
}

impl<B: Backend> Backend for Monitored<B> {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Value, ApiError>> {
        Box::pin(async move { self.observe(self.backend.call(call).await) })
    }

    fn watch(&self, call: Call) -> BoxFuture<'_, Result<EventStream, ApiError>> {
        Box::pin(async move { self.observe(self.backend.watch(call).await) })
    }
}

/// Whether the API failed to serve a request, as opposed to rejecting it.
fn is_outage(error: &ApiError) -> bool {
    matches!(error.code(), 500 | 503 | 504)
}

/// The handles of [`monitor`].
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub node: LocalNode,
    pub members: Members,
    pub endpoint: Endpoint,
    pub client: Api,
}

/// After a failed request, probes the API until it works. Runs until it is dropped.
pub async fn monitor(handles: Handles) {
    let fitness = &handles.members.liveness.fitness;

    loop {
        let mut failures = 0;
        wait_for_probe(&handles.members, &handles.endpoint).await;

        while let Err(error) = probe(&handles.node, &handles.client).await {
            failures += 1;
            if failures == FAILED_PROBES {
                warn!(%error, "this node cannot use the API");
                fitness.set_fault(Fault::ApiAccess, true);
            }
            sleep(PROBE_INTERVAL).await;
        }

        if failures >= FAILED_PROBES {
            info!("this node can use the API again");
        }
        fitness.set_fault(Fault::ApiAccess, false);
        sleep(PROBE_INTERVAL).await;
    }
}

/// Returns when a request has failed, or when a periodic probe is due. Periodic probes are sent only in a small
/// cluster, and only if the path to every voter is local.
async fn wait_for_probe(members: &Members, endpoint: &Endpoint) {
    loop {
        tokio::select! {
            () = members.liveness.fitness.api_request_failed.notified() => return,
            () = clock::tick(IDLE_PROBE_INTERVAL) => {}
        }

        let peers = members.peers.load();
        let is_local = peers.voters().all(|voter| endpoint.pace(voter.id) == Pace::Local);
        if is_local && peers.iter().count() <= IDLE_PROBE_MEMBERS_MAX {
            return;
        }
    }
}

/// A linearizable read on the path that the kubelet uses.
async fn probe(node: &LocalNode, api: &Api) -> Result<(), Error> {
    match timeout(REQUEST_TIMEOUT, api.get(&NODE, "", &node.name)).await? {
        Err(error) if is_outage(&error) => Err(error.to_string().into()),
        _ => Ok(()),
    }
}
