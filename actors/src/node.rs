//! One node from start to stop: founds, joins or resumes, then starts the actors. Main type: [`Node`].

mod actors;
pub mod rpc;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use net_cluster::Protocol;
use net_cluster::gossip::{Gossip, GossipConfig};
use net_cluster::pipe::{PipeListener, PipeServer};
use parking_lot::Mutex;
use store::{Scope, Storage};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tracing::{info, warn};

use self::actors::Trigger;
use crate::api::api_port::ApiPort;
use crate::boot::chaos;
use crate::boot::{self, Booted};
use crate::config::Config;
use crate::context::Context;
use crate::context::threads::urgent;
use crate::membership::joining::Admission;
use crate::membership::{drain, heartbeats, liveness};
use crate::monitoring::{metrics, records};
use crate::node::rpc::Rpc;
use crate::{api, controllers, kubelet};
use supervisor::ActorSystem;
use supervisor::{Handle, Observation};

pub use crate::boot::{Entrance, Origin, StartError};

/// Between two rounds of gossip, which were most of what an idle node computed at three a second. That somebody is dead is known sooner.
const GOSSIP_INTERVAL: Duration = Duration::from_secs(1);

/// Wait before a watch that ended is opened anew.
const REWATCH_PAUSE: Duration = Duration::from_secs(1);

/// A running node. Dropping it ends its tasks; [`Node::stop`] does so in order.
pub struct Node {
    context: Arc<Context>,
    gossip: Gossip,
    origin: Origin,
    actors: Vec<Handle<()>>,
    controllers: controllers::Queues,
    kubelet: Option<kubelet_agent::Running>,
    port: Arc<ApiPort>,
    tasks: Mutex<JoinSet<()>>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("context", &self.context).finish_non_exhaustive()
    }
}

impl Node {
    /// Starts a node. Binds both ports before it changes anything.
    ///
    /// # Errors
    /// [`StartError`] tells its user what to do.
    pub async fn start(system: &ActorSystem, config: Config, entrance: Entrance) -> Result<Self, StartError> {
        config.check()?;
        kubelet::check(&config).await?;
        let port = Arc::new(ApiPort::open(&config).await?);
        let Booted { context, origin } = boot::boot(config, entrance).await?;
        let context = Arc::new(context);
        let gossip = {
            let _there = urgent().enter();
            start_gossip(&context)?
        };
        let words = Arc::new(heartbeats::Words::default());
        let controllers = controllers::Queues::start(system, &context);
        let (actors, tasks) = (Vec::new(), Mutex::default());
        let mut node = Self { context, gossip, origin, actors, controllers, kubelet: None, port, tasks };
        node.tasks.get_mut().spawn_on(heartbeats::send(node.context.clone(), words.clone()), &urgent());
        let follow = liveness::follow(node.context.clone(), node.gossip.live(), node.gossip.heard(), words);
        node.tasks.get_mut().spawn(follow);
        node.tasks.get_mut().spawn(crate::membership::addresses::run(node.context.clone()));
        node.start_actors(system);
        node.serve();
        Ok(node)
    }

    fn start_actors(&mut self, system: &ActorSystem) {
        let (context, tasks) = (&self.context, self.tasks.get_mut());
        let parts = actors::Parts { system, context, queues: &self.controllers };
        let started: Vec<_> = actors::ACTORS.iter().map(|actor| ((actor.start)(&parts), actor.wakes_on)).collect();
        self.actors = started.iter().map(|(handle, _)| handle.clone()).collect();
        context.endpoint.admit(Arc::new(Admission { context: context.clone(), turn: Default::default() }));
        self.kubelet = kubelet::start(system, context, tasks);
        if let Some(kubelet) = &self.kubelet {
            self.actors.push(actors::start_feeder(&parts, kubelet));
        }
        for scope in crate::context::feed::feed_scopes() {
            tasks.spawn(refresh_on_state(context.clone(), scope, self.actors.clone()));
        }
        tasks.spawn(refresh_on(context.raft.leadership(), self.actors.clone()));
        tasks.spawn(refresh_on(context.cluster_key.subscribe(), self.actors.clone()));
        for (handle, triggers) in started {
            for trigger in triggers {
                let actors = vec![handle.clone()];
                match trigger {
                    Trigger::Store(scope) => tasks.spawn(refresh_on_state(context.clone(), scope(), actors)),
                    Trigger::AcmeRequests => tasks.spawn(refresh_on(context.wanted.subscribe(), actors)),
                    Trigger::Liveness => tasks.spawn(refresh_on(context.liveness.live(), actors)),
                };
            }
        }
        tasks.spawn(records::keep_events(context.clone()));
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
        let asked = node_api::Server::new(Arc::new(local), Arc::new(name_of));
        let (context, heard) = (self.context.clone(), self.gossip.heard());
        let teller = crate::membership::teller::Teller::default();
        self.tasks.lock().spawn(teller.clone().follow(context.clone()));
        let rpc = Rpc { context, heard, teller, api: asked, agreement: raft.rpc_service() };
        endpoint.serve(Protocol::Raft, raft.raft_service());
        endpoint.serve(Protocol::Rpc, Arc::new(rpc));
        endpoint.serve(Protocol::Gossip, self.gossip.handler());
        endpoint.serve(Protocol::Pipe, PipeServer::new(Arc::new(api::Piped(self.context.clone()))));
        let pipe = PipeListener::new(Arc::new(endpoint.clone()), peers.clone(), self.context.liveness.live());
        self.port.serve(&self.context, pipe);
    }

    /// What the node's parts share.
    pub fn context(&self) -> &Arc<Context> {
        &self.context
    }

    /// How it came to be part of the cluster.
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Who is heard of.
    pub fn live(&self) -> watch::Receiver<std::collections::BTreeSet<net_cluster::NodeId>> {
        self.context.liveness.live()
    }

    /// The actors' states.
    pub async fn observe(&self) -> Vec<Observation> {
        let actors = futures::future::join_all(self.actors.iter().map(Handle::observe));
        let controllers = futures::future::join_all(self.controllers.hosts().map(Handle::observe));
        let (actors, controllers) = tokio::join!(actors, controllers);
        actors.into_iter().chain(controllers).flatten().collect()
    }

    /// Returns only once the agreement has ended on this node although nobody stopped it.
    pub async fn broken(&self) -> consensus::Broken {
        self.context.raft.broken().await
    }

    /// Asks this node's pods to go, once: see [`drain::pass`], which is to be repeated until none is left.
    ///
    /// # Errors
    /// [`drain::DrainError`].
    pub async fn drain(&self, options: drain::Options) -> Result<drain::Pass, drain::DrainError> {
        match &self.kubelet {
            Some(kubelet) => drain::pass(&kubelet.context.api, &self.context.name, options).await,
            None => Ok(drain::Pass::default()),
        }
    }

    /// Ends whatever pods still run here: this machine is no node of the cluster any more.
    pub async fn end_pods(&self) {
        let Some(kubelet) = &self.kubelet else { return };
        match kubelet_agent::end::all(&kubelet.context).await {
            0 => info!("no pod runs here any more"),
            left => warn!(left, "pods did not end; a reboot ends them"),
        }
    }

    /// Clients of the API are to be refused once this node has stopped: nobody comes back for them.
    pub async fn close_port(&self) {
        self.port.give_up().await;
    }

    /// Stops: the data plane takes new clients, another voter leadership, and requests under way are answered while all else still works.
    /// Then the rest ends in reverse, and peers are told goodbye.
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

fn start_gossip(context: &Context) -> Result<Gossip, StartError> {
    let known = context.home.membership()?.ok_or(StartError::Unfounded)?;
    let config = GossipConfig {
        id: context.id(),
        // Not the incarnation: who outlives a recovery goes on hearing the others, and all connections are between members.
        cluster: format!("{}.0", known.cluster),
        generation: u64::try_from(clock::unix_millis()).unwrap_or_default(),
        interval: GOSSIP_INTERVAL,
        voters_only: heartbeats::in_force(context),
    };
    Ok(Gossip::start(config, Arc::new(context.endpoint.clone()), context.peers.clone()))
}

/// Wakes the actors whenever what a channel holds has changed.
async fn refresh_on<T: Send + Sync + 'static>(mut changes: watch::Receiver<T>, actors: Vec<Handle<()>>) {
    while changes.changed().await.is_ok() {
        changes.mark_unchanged();
        actors.iter().for_each(|actor| actor.refresh(()));
    }
}

/// Wakes the actors whenever a part of this node's state has changed.
async fn refresh_on_state(context: Arc<Context>, scope: Scope, actors: Vec<Handle<()>>) {
    let mut leadership = context.raft.leadership();
    loop {
        actors.iter().for_each(|actor| actor.refresh(()));
        let news = match context.view().await {
            Ok(view) => context.raft.watch(scope.clone(), view.revision()).ok(),
            Err(_) => None,
        };
        if let Some(mut news) = news {
            actors.iter().for_each(|actor| actor.refresh(()));
            while let Some(Ok(_)) = news.next().await {
                // A watch that has ended says so again.
                while let Some(Some(Ok(_))) = news.next().now_or_never() {}
                actors.iter().for_each(|actor| actor.refresh(()));
                tokio::time::sleep(context.look_pause()).await;
            }
        }
        tokio::time::sleep(REWATCH_PAUSE).await;
        // The state of a node without a leader stays as it is, and its watches end every few seconds: on most nodes, for ever.
        if leadership.wait_for(|now| now.leader.is_some()).await.is_err() {
            return;
        }
    }
}
