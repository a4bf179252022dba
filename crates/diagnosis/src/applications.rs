//! Provides the verdict of each workload on every node (ADR 140). `controllers::verdict` makes the decisions.
//!
//! Each node checks the listeners of its own pods. Each voter evaluates its own copy of the state, so no quorum is
//! needed. Other members query a voter when they need the result.

mod evaluator;
pub mod listeners;
mod observations;
mod socket_tables;
mod wire;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cluster_view::snapshot::SnapshotSources;
use controllers::verdict::sockets::{ClosedPorts, Listener, Transport};
pub use health_types::verdict::{State, Verdict, as_problems};
use membership_core::{NodeId, Role};
use net_cluster::rpc::Handlers;
use net_cluster::{Endpoint, Gossip};
use node_base::handles::problems::{Problems, WorkloadStatus};
use node_base::handles::{Members, PodPaths, Reader, RouteProblems, Store};
use tokio::sync::Mutex;
use tokio::time::timeout;

use self::evaluator::Evaluator;
pub use self::evaluator::rules;
use self::listeners::LocalListeners;
use self::wire::{CLOSED_PORTS, FAILING_WORKLOADS, FIND_LISTENER, WireVerdict};

/// How long a node may take to report on its sockets.
const SOCKETS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a voter may take to report the verdicts. It may have to query other nodes first.
const VERDICTS_TIMEOUT: Duration = Duration::from_secs(4);

/// The state that all copies of [`Applications`] share.
#[derive(Default)]
pub struct ApplicationState {
    evaluator: Mutex<Evaluator>,
    listeners: LocalListeners,
}

/// The handle for reading verdicts.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Applications {
    pub store: Store,
    pub members: Members,
    pub endpoint: Endpoint,
    pub gossip: Arc<Gossip>,
    pub paths: PodPaths,
    pub problems: Arc<Problems>,
    pub route_problems: Reader<RouteProblems>,
    pub snapshot_sources: SnapshotSources,
    pub state: Arc<ApplicationState>,
}

#[async_trait]
impl WorkloadStatus for Applications {
    async fn failing(&self) -> Option<Vec<Verdict>> {
        let local = self.members.local_id;
        if self.role() == Role::Voter {
            return self.evaluate_failing().await;
        }

        // Standbys come last, because they do not know the problems of routes.
        let mut replicas = self.members.nearest_voters(&self.endpoint);
        replicas.extend(self.members.peers.load().iter().filter(|peer| peer.role == Role::Standby).map(|peer| peer.id));
        replicas.retain(|id| *id == local || self.members.liveness.unreachable_for(*id).is_none());

        for replica in replicas {
            let failing =
                if replica == local { self.evaluate_failing().await } else { self.fetch_failing(replica).await };

            if failing.is_some() {
                return failing;
            }
        }
        None
    }
}

impl Applications {
    /// Returns whether a pod on any node listens at this moment, or `None` if its node cannot tell.
    pub(crate) async fn listener(&self, node: NodeId, transport: Transport, address: SocketAddr) -> Option<Listener> {
        if node == self.members.local_id {
            return self.state.listeners.find(transport, address).await;
        }
        timeout(SOCKETS_TIMEOUT, FIND_LISTENER.call(&self.endpoint, node, &(transport, address))).await.ok()?.ok()?
    }

    /// Serves other members' calls about workloads.
    pub fn register(self, handlers: &Handlers) {
        handlers.unary(
            CLOSED_PORTS,
            self.state.clone(),
            |state, _, ()| async move { Ok(state.listeners.closed_ports()) },
        );

        handlers.stream(FIND_LISTENER, self.state.clone(), |state, _, mut sender, mut receiver| async move {
            let (transport, address) = timeout(SOCKETS_TIMEOUT, receiver.receive()).await??;
            Ok(sender.send(&state.listeners.find(transport, address).await).await?)
        });

        handlers.unary(FAILING_WORKLOADS, self, |applications, _, ()| async move {
            let failing = applications.evaluate_failing().await;
            Ok(failing.map(|verdicts| verdicts.into_iter().map(WireVerdict::from).collect()))
        });
    }

    /// Returns `None` if the member does not know or does not respond.
    async fn fetch_failing(&self, member: NodeId) -> Option<Vec<Verdict>> {
        let failing =
            timeout(VERDICTS_TIMEOUT, FAILING_WORKLOADS.call(&self.endpoint, member, &())).await.ok()?.ok()?;
        Some(failing?.into_iter().map(Verdict::from).collect())
    }

    async fn fetch_closed_ports(&self, node: NodeId) -> Option<ClosedPorts> {
        timeout(SOCKETS_TIMEOUT, CLOSED_PORTS.call(&self.endpoint, node, &())).await.ok()?.ok()?
    }

    /// Returns the failing workloads in this node's copy of the state, or `None` on a worker or after an error.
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
