//! The lifecycle of one node: bootstraps, joins or resumes, and then starts the actors.

mod actors;
pub mod rpc;
mod wake;

use std::sync::Arc;

use futures::future::BoxFuture;
use net_cluster::Protocol;
use net_cluster::legacy_gossip::LegacyGossip;
use net_cluster::pipe::{PipeListener, PipeServer};
use parking_lot::Mutex;
use supervisor::{ActorSystem, Handle, Observation};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{info, warn};

use self::actors::Trigger;
use self::wake::{refresh_on, refresh_on_state};
use crate::api::listener::ApiPort;
use crate::boot::{self, Booted, chaos};
pub use crate::boot::{Origin, StartError, StartMode};
use crate::config::Config;
use crate::context::Context;
use crate::context::threads::urgent;
use crate::membership::join::Admission;
use crate::membership::{drain, failure_detector};
use crate::monitoring::{history, metrics};
use crate::node::rpc::Rpc;
use crate::{api, controllers, kubelet};

/// A running node. Dropping it aborts its tasks; [`Node::stop`] shuts it down gracefully.
pub struct Node {
    context: Arc<Context>,
    origin: Origin,
    actors: Vec<Handle<()>>,
    controllers: controllers::Queues,
    kubelet: Option<::kubelet::Running>,
    port: Arc<ApiPort>,
    tasks: Mutex<JoinSet<()>>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("context", &self.context).finish_non_exhaustive()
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
            let members = if let StartMode::Join { addresses, .. } = &mode { addresses.as_slice() } else { &[] };
            boot::ip_family::adapt(&mut config, members);

            crate::membership::clocks::resume(&config);
            kubelet::check(&config).await?;
            let port = Arc::new(ApiPort::open(&config).await?);
            let Booted { context, origin } = boot::boot(config, mode).await?;
            let context = Arc::new(context);
            let controllers = controllers::Queues::start(system, &context);
            let (actors, tasks) = (Vec::new(), Mutex::default());
            let mut node = Self { context, origin, actors, controllers, kubelet: None, port, tasks };
            node.tasks.get_mut().spawn(failure_detector::follow(node.context.clone()));
            node.tasks.get_mut().spawn(crate::membership::addresses::run(node.context.clone()));
            node.tasks.get_mut().spawn(crate::membership::reachability::run(node.context.clone()));
            start_gossip(&node.context, node.tasks.get_mut())?;
            node.tasks.get_mut().spawn(crate::membership::range_conflicts::run(node.context.clone()));
            node.start_actors(system);
            node.serve();
            Ok(node)
        })
    }

    /// Returns the checks of whether this host can run a pod, or `None` if the node runs no pods.
    pub fn host_checks(&self) -> Option<&kubelet::HostChecks> {
        self.kubelet.as_ref().map(|kubelet| &kubelet.context.host_checks)
    }

    /// Waits until this node's Node object has a status. Returns at once if the node runs no pods.
    pub async fn wait_for_node_status(&self) {
        let Some(kubelet) = &self.kubelet else { return };
        let has_status = |node: &api_json::Value| !api_views::Node::of(node).status().conditions().is_empty();

        // The context owns the sender, so this cannot fail.
        let _ = kubelet.context.node.subscribe().wait_for(|node| node.as_deref().is_some_and(has_status)).await;
    }

    /// Returns the cluster's Services as this node knows them, or `None` if it does not know them.
    pub async fn services(&self) -> Option<Vec<Arc<api_json::Value>>> {
        if let Some(kubelet) = &self.kubelet {
            let services = kubelet.context.references.services();
            return services.synced().then(|| services.list());
        }

        // Without a kubelet, only a node that serves the API has current objects.
        self.context.api.borrow().as_ref()?;
        let view = self.context.view().await.ok()?;
        let prefix = apiserver::object::prefix(&::api::kinds::service::SERVICE, "");
        Some(view.range(&prefix, None).map(|record| Arc::new(apiserver::object::decode(record))).collect())
    }

    /// Returns the pods that are bound to this node.
    pub fn pods(&self) -> Vec<Arc<api_json::Value>> {
        self.kubelet.as_ref().map(|kubelet| kubelet.context.pods.bound().list()).unwrap_or_default()
    }

    fn start_actors(&mut self, system: &ActorSystem) {
        let (context, tasks) = (&self.context, self.tasks.get_mut());
        let parts = actors::Parts { system, context, queues: &self.controllers };
        let started: Vec<_> = actors::ACTORS.iter().map(|actor| ((actor.start)(&parts), actor.wakes_on)).collect();
        self.actors = started.iter().map(|(handle, _)| handle.clone()).collect();
        context.endpoint.admit(Arc::new(Admission { context: context.clone(), lock: Default::default() }));
        self.kubelet = kubelet::start(system, context, tasks);
        if let Some(kubelet) = &self.kubelet {
            crate::volumes::node::start(context, &kubelet.context);
            self.actors.push(actors::start_feeder(&parts, kubelet));
        }
        for scope in crate::context::feed::feed_scopes() {
            tasks.spawn(refresh_on_state(context.clone(), scope, self.actors.clone()));
        }
        tasks.spawn(crate::membership::clocks::run(context.clone()));
        tasks.spawn(refresh_on(clock::steps(), self.actors.clone()));
        tasks.spawn(refresh_on(context.raft.leadership(), self.actors.clone()));
        tasks.spawn(refresh_on(context.cluster_key.subscribe(), self.actors.clone()));
        for (handle, triggers) in started {
            for trigger in triggers {
                let actors = vec![handle.clone()];
                match trigger {
                    Trigger::Store(scope) => tasks.spawn(refresh_on_state(context.clone(), scope(), actors)),
                    Trigger::AcmeRequests => {
                        tasks.spawn(refresh_on(context.requested_certificates.subscribe(), actors))
                    }
                    Trigger::Routes => tasks.spawn(refresh_on(context.routes.subscribe(), actors)),
                    Trigger::VolumeTask => tasks.spawn(refresh_on(context.volumes.task_ended.subscribe(), actors)),
                    Trigger::Liveness => tasks.spawn(refresh_on(context.liveness.live(), actors)),
                };
            }
        }
        self.actors.extend(actors::start_health(&parts, self.kubelet.as_ref()));
        tasks.spawn(crate::health::monitor::expect_members(context.clone()));
        tasks.spawn(history::record_events(context.clone()));
        tasks.spawn(metrics::count(context.clone(), context.liveness.live()));
        if let Some(hooks) = self.context.config.chaos_hooks.clone() {
            tasks.spawn(chaos::follow_clock(hooks));
        }
    }

    fn serve(&self) {
        let Context { endpoint, raft, peers, .. } = &*self.context;
        let (serving, members) = (self.context.clone(), peers.clone());
        let local = move || serving.api.borrow().as_ref().map(|serving| serving.server.client());
        let name_of = move |id| members.load().get(id).map(|peer| peer.name.clone());
        let api_server = api_client::Server::new(Arc::new(local), Arc::new(name_of));
        let context = self.context.clone();
        let membership_feed = crate::membership::feed_server::MembershipFeed::default();
        self.tasks.lock().spawn(membership_feed.clone().follow(context.clone()));
        let rpc = Rpc { context, membership_feed, api: api_server, raft: raft.rpc_service() };
        endpoint.serve(Protocol::Raft, raft.raft_service());
        endpoint.serve(Protocol::Rpc, Arc::new(rpc));
        endpoint.serve(Protocol::Pipe, PipeServer::new(Arc::new(api::PipeAcceptor(self.context.clone()))));

        let forwarding = self.context.clone();
        let pipe = PipeListener::new(Arc::new(endpoint.clone()), move || forwarding.nearest_voters());
        self.port.serve(&self.context, pipe);
    }

    /// Returns the node's shared state.
    pub fn context(&self) -> &Arc<Context> {
        &self.context
    }

    /// Waits until this node, as the leader, has created the cluster's default objects and can serve the API.
    pub async fn bootstrapped_api(&self) -> apiserver::ApiServer {
        let serving =
            self.context.api.subscribe().wait_for(Option::is_some).await.ok().and_then(|serving| serving.clone());
        // The context keeps the sender alive.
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
        self.context.liveness.live()
    }

    /// Returns the status of every actor.
    pub async fn observe(&self) -> Vec<Observation> {
        let actors = futures::future::join_all(self.actors.iter().map(Handle::observe));
        let controllers = futures::future::join_all(self.controllers.hosts().map(Handle::observe));
        let (actors, controllers) = tokio::join!(actors, controllers);
        actors.into_iter().chain(controllers).flatten().collect()
    }

    /// Waits until Raft stops unexpectedly on this node.
    pub async fn broken(&self) -> consensus::FatalError {
        self.context.raft.broken().await
    }

    /// Runs one [`drain::pass`]. Repeat it until no pods are left.
    ///
    /// # Errors
    /// See [`drain::DrainError`].
    pub async fn drain(&self, options: drain::Options) -> Result<drain::Pass, drain::DrainError> {
        match &self.kubelet {
            Some(kubelet) => drain::pass(&kubelet.context.api, &self.context.name, options).await,
            None => Ok(drain::Pass::default()),
        }
    }

    /// Cordons this node, unless a drain would be rejected.
    ///
    /// # Errors
    /// See [`drain::DrainError`].
    pub async fn cordon(&self, options: drain::Options) -> Result<(), drain::DrainError> {
        match &self.kubelet {
            Some(kubelet) => drain::prepare(&kubelet.context.api, &self.context.name, options).await.map(drop),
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
    }

    /// Releases the API port, so that connections are refused after this node stops.
    pub async fn close_port(&self) {
        self.port.release().await;
    }

    /// Shuts down gracefully. First the data plane takes over new clients, another voter takes over leadership, and
    /// in-flight requests finish. Then the remaining parts stop in reverse order, and peer connections are closed.
    pub async fn stop(&self) {
        self.port.leave().await;
        self.context.raft.hand_over().await;
        let serving = self.context.api.borrow().clone();
        if let Some(serving) = serving {
            serving.drain().await;
        }
        if let Some(kubelet) = &self.kubelet {
            kubelet.stop().await;
        }
        for actor in &self.actors {
            actor.stop().await;
        }
        for controller in self.controllers.hosts() {
            controller.stop().await;
        }
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
        self.context.api.send_replace(None);
        self.context.raft.shutdown().await;
        self.context.endpoint.close().await;
    }
}

fn start_gossip(context: &Arc<Context>, tasks: &mut JoinSet<()>) -> Result<(), StartError> {
    tasks.spawn(crate::membership::gossip::run(context.clone()));

    let known = context.data_dir.membership()?.ok_or(StartError::NoCluster)?;
    let (handler, responder) = LegacyGossip::new(&known.cluster, context.endpoint.clone(), context.peers.clone());
    context.endpoint.serve(Protocol::Gossip, Arc::new(handler));
    tasks.spawn_on(responder, &urgent());
    Ok(())
}
