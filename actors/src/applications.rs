//! Provides the verdict of each workload on every node (ADR 159). `controllers::verdict` makes the decisions.
//!
//! Each node checks the listeners of its own pods. Each voter evaluates its own copy of the state, so no quorum is
//! needed. Other members query a voter when they need the result.

mod evaluator;
pub(crate) mod listeners;
mod observations;
mod socket_tables;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use controllers::verdict::sockets::{Listener, Transport};
pub use controllers::verdict::{State, Verdict};
use membership::{NodeId, Role};
use net_cluster::calls::APPLICATIONS;
use net_cluster::{Channel, Endpoint, Gossip};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::sync::Mutex;
use tokio::time::timeout;

use self::evaluator::Evaluator;
pub(crate) use self::evaluator::rules;
use self::listeners::LocalListeners;
use crate::controllers::SnapshotSources;
use crate::handles::problems::{CLUSTER, Problem, Problems};
use crate::handles::{Members, PodPaths, Reader, RouteProblems, Store};
use crate::requests;

/// The name of the problems that stand for failing workloads.
pub(crate) const CHECK: &str = "applications";

/// How long a node may take to report on its sockets.
const SOCKETS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a voter may take to report the verdicts. It may have to query other nodes first.
const VERDICTS_TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum size of a [`Query`], in bytes.
const QUERY_BYTES_MAX: usize = 256;

/// The request of the [`APPLICATIONS`] call. **Stable wire format.**
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Query {
    Failing,
    ClosedPorts,
    Listener { transport: Transport, address: SocketAddr },
}

/// The state that all copies of [`Applications`] share.
#[derive(Default)]
pub(crate) struct ApplicationState {
    evaluator: Mutex<Evaluator>,
    listeners: LocalListeners,
}

/// The handle for reading verdicts.
#[derive(Clone)]
pub struct Applications {
    pub(crate) store: Store,
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
    pub(crate) gossip: Arc<Gossip>,
    pub(crate) paths: PodPaths,
    pub(crate) problems: Arc<Problems>,
    pub(crate) route_problems: Reader<RouteProblems>,
    pub(crate) snapshot_sources: SnapshotSources,
    pub(crate) state: Arc<ApplicationState>,
}

impl Applications {
    /// Returns the workloads that are down or degraded, or `None` if no member with a copy of the state responds.
    pub async fn failing(&self) -> Option<Vec<Verdict>> {
        let local = self.members.local_id;
        if self.role() == Role::Voter {
            return self.evaluate_failing().await;
        }

        // Standbys come last, because they do not know the problems of routes.
        let mut replicas = self.members.nearest_voters(&self.endpoint);
        replicas.extend(self.members.peers.load().iter().filter(|peer| peer.role == Role::Standby).map(|peer| peer.id));
        replicas.retain(|id| *id == local || self.members.liveness.unreachable_for(*id).is_none());

        for replica in replicas {
            let failing = if replica == local {
                self.evaluate_failing().await
            } else {
                self.query(replica, &Query::Failing, VERDICTS_TIMEOUT).await
            };

            if failing.is_some() {
                return failing;
            }
        }
        None
    }

    /// Returns whether a pod on any node listens at this moment, or `None` if its node cannot tell.
    pub(crate) async fn listener(&self, node: NodeId, transport: Transport, address: SocketAddr) -> Option<Listener> {
        if node == self.members.local_id {
            return self.state.listeners.find(transport, address).await;
        }
        self.query(node, &Query::Listener { transport, address }, SOCKETS_TIMEOUT).await
    }

    /// Serves the [`APPLICATIONS`] call.
    pub(crate) async fn serve(&self, mut channel: Channel) -> Result<(), Error> {
        let request = timeout(SOCKETS_TIMEOUT, channel.receive_within(QUERY_BYTES_MAX)).await??.unwrap_or_default();
        let listeners = &self.state.listeners;

        let response = match serde_json::from_slice(&request)? {
            Query::Failing => serde_json::to_vec(&self.evaluate_failing().await)?,
            Query::ClosedPorts => serde_json::to_vec(&listeners.closed_ports())?,
            Query::Listener { transport, address } => serde_json::to_vec(&listeners.find(transport, address).await)?,
        };

        channel.send(&response).await?;
        Ok(channel.finish().await?)
    }

    /// Returns `None` if the member does not know, does not respond, or runs release 0.3.0.
    async fn query<T: DeserializeOwned>(&self, member: NodeId, query: &Query, limit: Duration) -> Option<T> {
        let request = serde_json::to_vec(query).ok()?;
        timeout(limit, requests::call::<Option<T>>(&self.endpoint, member, APPLICATIONS, &request)).await.ok()?.ok()?
    }

    async fn evaluate_failing(&self) -> Option<Vec<Verdict>> {
        // A worker that once was a standby has an outdated copy of the state.
        if self.role() == Role::Worker {
            return None;
        }

        let evaluation = self.state.evaluator.lock().await.refresh(self).await.ok()?;
        Some(evaluation.verdicts.iter().filter(|verdict| verdict.cause.is_some()).cloned().collect())
    }

    fn role(&self) -> Role {
        self.members.peers.load().get(self.members.local_id).map_or(Role::Worker, |peer| peer.role)
    }
}

/// Returns one problem for each workload that is down or degraded.
pub(crate) fn as_problems(verdicts: &[Verdict]) -> Vec<Problem> {
    let problem = |verdict: &Verdict| {
        let cause = verdict.cause.as_ref()?;
        let problem = if verdict.state == State::Down {
            Problem::fail(CHECK, format!("{} is down: {}", verdict.id, cause.message), &cause.suggested_fix)
        } else {
            Problem::warn(CHECK, format!("{} is degraded: {}", verdict.id, cause.message), &cause.suggested_fix)
        };
        Some(problem.about(verdict.id.to_string()).on(CLUSTER))
    };
    verdicts.iter().filter_map(problem).collect()
}
