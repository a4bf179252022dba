//! Routes calls from other members to their handlers, and gives each handler only the handles that it needs. The caller
//! table in `net-cluster` decides who may call each method.

mod unary;

use std::sync::{Arc, OnceLock};

use container_runtime::ContainerRuntime;
use futures::future::BoxFuture;
use kubelet::pull_records::PullRecords;
use net_cluster::calls::{
    ADMIN, API_UNREACHABLE, APPLICATIONS, FIND_IMAGE, GOSSIP, HEALTH, HINTS, IMAGE_PART, NETWORK_REPORT, PATHS,
    POD_REFERENCES, RECORDS, REMOVE_VOLUME, ROUTES, UNREACHABLE_MEMBERS,
};
use net_cluster::gossip::Link;
use net_cluster::hints::legacy_exchange;
use net_cluster::pipe::PipeServer;
use net_cluster::{Caller, Channel, Endpoint, Gossip, Method, Protocol, Serve};
use supervisor::Error;
use tracing::{Instrument, debug, warn_span};

use self::unary::UnaryCalls;
use super::tree::Started;
use super::wiring::{Wiring, wire};
use crate::api::PipeAcceptor;
use crate::applications::Applications;
use crate::controllers::local_volumes::VolumeRemover;
use crate::dataplane::address_survey;
use crate::handles::pod_streams::LocalStreams;
use crate::handles::{LocalNode, Members, Store};
use crate::health::{HealthList, overflow};
use crate::images;
use crate::kubelet::streams;
use crate::membership::join::Admission;
use crate::membership::{api_access, failure_detector, member_record};
use crate::monitoring::{history, network_map};
use crate::proxy::routes::RouteServer;
use crate::volumes::{self, Evacuator, TaskRunner};

/// The handler of forwarded commands. It needs the whole node, so it is set after the node has started.
pub(super) type AdminService = Arc<OnceLock<Arc<dyn Serve>>>;

/// Starts serving joins, Raft, calls and relayed API connections.
pub(super) fn serve(wiring: &Wiring, started: &Started, evacuator: &Evacuator) -> AdminService {
    let admission = wire!(
        wiring,
        Admission {
            store,
            members,
            endpoint,
            cluster_key,
            auditor: wiring.auditor(),
            admitter: started.membership.admitter.clone()
        }
    );
    let pipe_acceptor = wire!(wiring, PipeAcceptor { api, members });
    let router = Router::new(wiring, started, evacuator);
    let admin_service = router.admin_service.clone();

    wiring.endpoint.admit(Arc::new(admission));
    wiring.endpoint.serve(Protocol::Raft, wiring.store.raft.raft_service());
    wiring.endpoint.serve(Protocol::Rpc, Arc::new(router));
    wiring.endpoint.serve(Protocol::Pipe, PipeServer::new(Arc::new(pipe_acceptor)));

    admin_service
}

/// Serves [`Protocol::Rpc`], and passes unknown methods to Raft.
struct Router {
    node: LocalNode,
    store: Store,
    members: Members,
    endpoint: Endpoint,
    gossip: Arc<Gossip>,
    runtime: Option<Arc<dyn ContainerRuntime>>,
    pulled: Arc<PullRecords>,
    streams: Arc<LocalStreams>,
    images: images::Handles,
    applications: Applications,
    health: HealthList,
    local_history: history::LocalHistory,
    network_map: network_map::Handles,
    route_server: RouteServer,
    volume_remover: VolumeRemover,
    task_runner: TaskRunner,
    evacuator: Evacuator,
    unary: UnaryCalls,
    admin_service: AdminService,
    api_server: api_client::Server,
    raft_service: Arc<dyn Serve>,
}

impl Router {
    fn new(wiring: &Wiring, started: &Started, evacuator: &Evacuator) -> Self {
        let unary_calls = wire!(
            wiring,
            UnaryCalls {
                api,
                cluster_key,
                records: wire!(wiring, member_record::Handles { node, store, members, endpoint }),
                membership_feed: started.membership.feed.clone(),
                certificates: wiring.certificates(),
                key_keeper: started.keys.key_keeper.clone(),
                auditor: wiring.auditor()
            }
        );

        let api = wiring.api.clone();
        let peers = wiring.members.peers.clone();
        let name_of = move |id| peers.load().get(id).map(|peer| peer.name.clone());

        wire!(
            wiring,
            Self {
                node,
                store,
                members,
                endpoint,
                gossip,
                runtime,
                pulled,
                streams,
                images: wiring.images(),
                applications: wiring.applications(),
                health: wiring.health(),
                local_history: wiring.local_history(),
                network_map: wire!(wiring, network_map::Handles { node, members, endpoint }),
                route_server: wire!(
                    wiring,
                    RouteServer { store, api, routes, gateway_evaluator: wiring.gateway_evaluator() }
                ),
                volume_remover: wiring.volume_remover(),
                task_runner: started.task_runner.clone(),
                evacuator: evacuator.clone(),
                unary: unary_calls,
                admin_service: AdminService::default(),
                api_server: api_client::Server::new(Arc::new(move || api.client()), Arc::new(name_of)),
                raft_service: wiring.store.raft.rpc_service()
            }
        )
    }
}

impl Serve for Router {
    fn serve(self: Arc<Self>, caller: Caller, method: Method, channel: Channel) -> BoxFuture<'static, ()> {
        if api_client::Server::serves(method) {
            return self.api_server.serve(caller, method, channel);
        }

        if method == ADMIN
            && let Some(service) = self.admin_service.get()
        {
            return service.clone().serve(caller, method, channel);
        }

        // The caller table admits only members to this protocol.
        let Caller::Member(id, _) = caller else { return Box::pin(async {}) };

        // Each handler is boxed separately, so that a call allocates only its own state.
        let handler: BoxFuture<'static, Result<(), Error>> = match method {
            FIND_IMAGE | IMAGE_PART => Box::pin(async move {
                crate::kubelet::images::serve(self.runtime.as_deref(), &self.pulled, method, channel).await
            }),
            NETWORK_REPORT | PATHS => {
                Box::pin(async move { network_map::serve(&self.network_map, method, channel).await })
            }
            APPLICATIONS => Box::pin(async move { self.applications.serve(channel).await }),
            HEALTH => Box::pin(async move { overflow::serve(&self.health, channel).await }),
            RECORDS => Box::pin(async move { history::serve(&self.local_history, channel).await }),
            UNREACHABLE_MEMBERS => {
                Box::pin(async move { failure_detector::reports::serve(&self.members, channel).await })
            }
            GOSSIP => Box::pin(async move { Ok(Link::serve(self.gossip.clone(), id, channel).await?) }),
            HINTS => Box::pin(async move { Ok(legacy_exchange::serve(&self.endpoint, id, channel).await?) }),
            API_UNREACHABLE => Box::pin(async move {
                api_access::serve(&self.store, &self.members, &self.endpoint, caller, channel).await;
                Ok(())
            }),
            POD_REFERENCES => Box::pin(async move {
                address_survey::serve(&self.node, &self.members, self.runtime.is_some(), id, channel).await
            }),
            ROUTES => Box::pin(async move { self.route_server.serve(caller, channel).await }),
            REMOVE_VOLUME => Box::pin(async move { self.volume_remover.serve(channel).await }),
            _ if streams::METHODS.contains(&method.0) => {
                Box::pin(async move { streams::serve(&self.streams, method, channel).await })
            }
            _ if images::METHODS.contains(&method) => {
                Box::pin(async move { images::serve(&self.images, self.runtime.as_deref(), id, method, channel).await })
            }
            _ if volumes::METHODS.contains(&method) => {
                Box::pin(async move { volumes::serve(&self.task_runner, &self.evacuator, id, method, channel).await })
            }
            _ => match unary::audit_of(method) {
                Some(audit) => Box::pin(async move { self.unary.serve(id, method, audit, channel).await }),
                None => return self.raft_service.clone().serve(caller, method, channel),
            },
        };

        let span = warn_span!(parent: None, "rpc", method = method.0, caller = %id);
        Box::pin(async move {
            if let Err(error) = handler.instrument(span).await {
                debug!(?caller, ?method, %error, "failed to handle a call");
            }
        })
    }
}
