//! The lifecycle of one node: bootstraps, joins or resumes, and then starts the actors.

mod tree;
mod wake;
mod wiring;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ::kubelet::pull_records::PullRecords;
use container_runtime::ContainerRuntime;
use diagnosis::applications;
use futures::future::BoxFuture;
use membership::drain;
use membership::removal::Remover;
use net_cluster::Endpoint;
use net_cluster::duplicate::Duplicate;
use node_base::audit::Auditor;
use node_base::config::Config;
use node_base::handles::problems::Problems;
use node_base::handles::{
    ClusterKey, LocalApi, LocalNode, Members, PodPaths, PublishedRoutes, Reader, RouteProblems, Serving, Store,
    cluster_hosts,
};
use pki::recovery_key::RecoveryKeys;
use pki::rotation;
use supervisor::{ActorKind, ActorSystem, Mailbox, Observation};
use tokio::sync::watch;
use tracing::{info, warn};
use volume_manager::{Evacuator, InventoryReader, Leases, SurveyClient};

use self::wiring::{Wiring, wire};
use crate::api::listener::ApiPort;
pub use crate::boot::{Origin, StartError, StartMode};
use crate::store::lifecycle::{Close, Lifecycle};
use crate::{boot, kubelet};

/// A running node. Dropping it aborts its services; [`Node::stop`] shuts it down gracefully.
///
/// The public fields are the handles that admin commands use. No actor receives a `Node`.
pub struct Node {
    /// This node's identity, settings and data directory.
    pub local: LocalNode,
    /// The replicated store.
    pub store: Store,
    /// The cluster's members.
    pub members: Members,
    /// The control endpoint, for calls to other members.
    pub endpoint: Endpoint,
    /// The API server, while this node runs one.
    pub api: LocalApi,
    /// The key that encrypts the cluster's secrets. Only voters have it.
    pub cluster_key: ClusterKey,
    /// The actor that owns the keys of backups.
    pub recovery_keys: Mailbox<RecoveryKeys>,
    /// Writes to the audit log.
    pub auditor: Auditor,
    /// Whether the data plane reaches each member's pods.
    pub paths: PodPaths,
    /// The routing configuration of the ingress proxies.
    pub routes: PublishedRoutes,
    /// The problems that this node has found.
    pub problems: Arc<Problems>,
    /// The routes that do not work. Only voters know them.
    pub route_problems: Reader<RouteProblems>,
    /// The health that the members have published.
    pub health: health::HealthList,
    /// Lists the problems of the whole cluster.
    pub scanner: health::Scanner,
    /// The verdicts of the workloads.
    pub applications: applications::Applications,
    /// The container runtime, or `None` if this node runs no pods. It may not be reachable yet.
    pub runtime: Option<Arc<dyn ContainerRuntime>>,
    /// Records of how this node's images were pulled.
    pub pulled: Arc<PullRecords>,
    /// Reads the state of local volumes from the store.
    pub inventory: InventoryReader,
    /// Queries members for the volume data on their disks.
    pub surveys: SurveyClient,
    /// Moves this node's volumes away before it leaves.
    pub evacuator: Evacuator,
    /// The leases of this node's volumes that can fail over.
    pub leases: Leases,
    /// Set if another machine runs with this node's identity, so that this one must stop.
    pub duplicate: Reader<Option<Duplicate>>,
    /// Set if this node was told to leave, so that its removal is expected.
    pub leaving: AtomicBool,

    origin: Origin,
    tree: Arc<ActorSystem>,
    kubelet: Option<::kubelet::Running>,
    port: Arc<ApiPort>,
    store_lifecycle: Mailbox<Lifecycle>,
    /// Used only after the `api` actor, which owns the value, has stopped.
    api_sender: watch::Sender<Option<Serving>>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("local", &self.local).finish_non_exhaustive()
    }
}

impl Node {
    /// Starts a node. Binds both ports before changing anything.
    ///
    /// # Errors
    /// Returns a [`StartError`] that tells the operator what to do.
    pub fn start(system: &ActorSystem, mut config: Config, mode: StartMode) -> BoxFuture<'_, Result<Self, StartError>> {
        // Boxed, so that it is compiled in this crate (ADR 112).
        Box::pin(async move {
            config.check()?;
            // A wrong state comes first, because it can be the reason why another check fails.
            mode.plan(&config, &config.data_dir)?;

            let members = if let StartMode::Join { addresses, .. } = &mode { addresses.as_slice() } else { &[] };
            boot::ip_family::adapt(&mut config, members);

            membership::clocks::resume(&config);
            kubelet::check(&config).await?;
            let port = ApiPort::open(&config).await?;

            let tree = Arc::new(system.new_tree());
            let (booted, origin) = boot::boot(&tree.branch(tree::STORE), config, mode).await?;
            Ok(Self::start_actors(tree, Wiring::new(booted, port), origin))
        })
    }

    fn start_actors(tree: Arc<ActorSystem>, wiring: Wiring, origin: Origin) -> Self {
        cluster_hosts::exempt_from_proxy(wiring.members.feed.subscribe());

        let started = tree::start(&tree, &wiring);
        let evacuator = Evacuator::new(wiring.inventory(), wiring.endpoint.clone(), wiring.cluster_key.clone());
        evacuator.clone().register(wiring.endpoint.handlers());
        wiring.endpoint.set_serving();

        Self {
            auditor: wiring.auditor(),
            route_problems: Reader::of(&wiring.route_problems_sender),
            health: wiring.health(),
            scanner: wiring.health_scanner(),
            applications: wiring.applications(),
            inventory: wiring.inventory(),
            surveys: wiring.surveys(),
            local: wiring.node,
            store: wiring.store,
            members: wiring.members,
            endpoint: wiring.endpoint,
            api: wiring.api,
            cluster_key: wiring.cluster_key,
            recovery_keys: started.keys.recovery_keys,
            paths: wiring.paths,
            routes: wiring.routes,
            problems: wiring.problems,
            runtime: wiring.runtime,
            pulled: wiring.pulled,
            evacuator,
            leases: started.task_runner.leases,
            duplicate: Reader::of(&wiring.duplicate_sender),
            leaving: AtomicBool::new(false),
            origin,
            tree,
            kubelet: started.kubelet,
            port: wiring.port,
            store_lifecycle: wiring.store_lifecycle,
            api_sender: wiring.api_sender,
        }
    }

    /// Returns an API client with this node's identity.
    pub fn client(&self) -> api_client::Api {
        kubelet::api(&self.local, self.api.clone(), self.members.clone(), self.endpoint.clone())
    }

    /// Returns the handles for rotating the cluster's CAs and keys.
    pub fn rotation(&self) -> rotation::Handles {
        wire!(self, rotation::Handles { store, members, endpoint, api, cluster_key })
    }

    /// Returns the handles for removing a member.
    pub fn remover(&self) -> Remover<'_> {
        Remover { config: &self.local.config, store: &self.store, members: &self.members, endpoint: &self.endpoint }
    }

    /// Returns the checks of whether this host can run a pod, or `None` if the node runs no pods.
    pub fn host_checks(&self) -> Option<&kubelet::HostChecks> {
        Some(&self.kubelet.as_ref()?.context.node.host_checks)
    }

    /// Waits until this node's Node object has a status. Returns at once if the node runs no pods.
    pub async fn wait_for_node_status(&self) {
        let Some(kubelet) = &self.kubelet else { return };

        // The node lifecycle controller also writes conditions, but only the kubelet writes its version.
        let has_status =
            |node: &api_json::Value| !api_views::Node::of(node).status().node_info().kubelet_version().is_empty();

        // The kubelet owns the sender, so this cannot fail.
        let _ = kubelet.context.node.object.subscribe().wait_for(|node| node.as_deref().is_some_and(has_status)).await;
    }

    /// Returns why the Node object is not Ready, or `None` if it is or this node runs no pods.
    pub fn why_node_not_ready(&self) -> Option<String> {
        let context = &self.kubelet.as_ref()?.context.node;
        let object = context.object.borrow().clone();
        let rejection = context.rejection.borrow().clone();
        ::kubelet::node_status::why_not_ready(object.as_deref().map(api_views::Node::of), rejection.as_deref())
    }

    /// Returns the cluster's Services as this node knows them, or `None` if it does not know them.
    pub async fn services(&self) -> Option<Vec<Arc<api_json::Value>>> {
        if let Some(kubelet) = &self.kubelet {
            let services = kubelet.context.pods.references.services();
            return if services.synced() { Some(services.list()) } else { None };
        }

        // Without a kubelet, only a node that serves the API has current objects.
        if self.api.borrow().is_none() {
            return None;
        }

        let view = self.store.view().await.ok()?;
        let prefix = apiserver::object::prefix(&::api::kinds::service::SERVICE, "");
        Some(view.range(&prefix, None).map(|record| Arc::new(apiserver::object::decode(record))).collect())
    }

    /// Returns the pods that are bound to this node.
    pub fn pods(&self) -> Vec<Arc<api_json::Value>> {
        self.kubelet.as_ref().map(|kubelet| kubelet.context.pods.manager.bound().list()).unwrap_or_default()
    }

    /// Waits until this node, as the leader, has created the cluster's default objects and can serve the API.
    pub async fn bootstrapped_api(&self) -> apiserver::ApiServer {
        let mut api = self.api.subscribe();
        let serving = api.wait_for(Option::is_some).await.ok().and_then(|serving| serving.clone());
        // This node keeps the sender alive.
        let Some(serving) = serving else { return std::future::pending().await };

        serving.bootstrapped.cancelled().await;
        serving.server.ready().await;
        serving.server
    }

    /// Returns how the node became a member.
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Subscribes to the set of reachable members.
    pub fn live(&self) -> watch::Receiver<std::collections::BTreeSet<net_cluster::NodeId>> {
        self.members.liveness.live()
    }

    /// Returns the status of every actor of the control process.
    pub async fn observe(&self) -> Vec<Observation> {
        self.tree.observe().await
    }

    /// Waits until Raft stops unexpectedly on this node.
    pub async fn broken(&self) -> consensus::FatalError {
        self.store.raft.broken().await
    }

    /// Runs one [`drain::pass`]. Repeat it until no pods are left.
    ///
    /// # Errors
    /// See [`drain::DrainError`].
    pub async fn drain(&self, options: drain::Options) -> Result<drain::Pass, drain::DrainError> {
        match &self.kubelet {
            Some(kubelet) => drain::pass(&kubelet.context.api, &self.local.name, options).await,
            None => Ok(drain::Pass::default()),
        }
    }

    /// Cordons this node, unless a drain would be rejected.
    ///
    /// # Errors
    /// See [`drain::DrainError`].
    pub async fn cordon(&self, options: drain::Options) -> Result<(), drain::DrainError> {
        match &self.kubelet {
            Some(kubelet) => drain::prepare(&kubelet.context.api, &self.local.name, options).await.map(drop),
            None => Ok(()),
        }
    }

    /// Stops all pods that still run here, after this machine has left the cluster.
    pub async fn stop_pods(&self) {
        let Some(kubelet) = &self.kubelet else { return };
        match ::kubelet::teardown::remove_all_pods(&kubelet.context).await {
            0 => info!("all pods on this node have stopped"),
            left => warn!(left, "some pods did not stop; reboot the machine to stop them"),
        }

        self.leases.forget_removed_pods().await;
    }

    /// Releases the API port, so that connections are refused after this node stops.
    pub async fn close_port(&self) {
        self.port.release().await;
    }

    /// Shuts down gracefully. First the data plane takes over new clients, another voter takes over leadership, and
    /// in-flight requests finish. Then the actors and the store stop, and peer connections are closed.
    pub async fn stop(&self) {
        self.tree.stop_branch(tree::API_PORT).await;
        self.port.leave();
        self.store.raft.hand_over().await;
        if let Some(serving) = self.api.get() {
            serving.drain().await;
        }

        if let Some(kubelet) = &self.kubelet {
            kubelet.stop().await;
        }
        self.tree.stop_all(ActorKind::Reconciler).await;
        self.tree.stop_all(ActorKind::Service).await;
        self.api_sender.send_replace(None);

        // Closing goes through the store's responder, so the responders stop after it. Raft needs the endpoint until
        // then.
        if let Err(error) = self.store_lifecycle.request(Close).await {
            warn!(%error, "failed to close the store");
        }
        self.tree.stop_all(ActorKind::Responder).await;
        self.endpoint.close().await;
    }
}
