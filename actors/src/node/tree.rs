//! The supervision tree of the control process, as `mesh status --actors` shows it.
//!
//! [`start`] lists the branches. Each branch's function lists its actors, the handles that they get, the changes
//! that wake them and their handlers of calls. The `dns` branch and the rest of `proxy` run in the data plane; see
//! `dataplane/actors.rs`.

use std::convert::identity;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ::api::kinds::endpoint_slice::ENDPOINT_SLICE;
use ::api::kinds::persistent_volume::PERSISTENT_VOLUME;
use ::api::kinds::service::SERVICE;
use ::kubelet::Running;
use ::kubelet::context::KubeletContext;
use ::kubelet::stats_collector::StatsCollector;
use apiserver::object;
use dataplane::address_survey::{self, AddressSurveyor};
use dataplane::feeder::{self, Feeder};
use diagnosis::applications::{self, listeners};
use health::{monitor, timeline, webhook};
use image_sharing::replication;
use membership::{
    addresses, api_access, api_port, clocks, gossip, join, member_record, ping, range_conflicts, reachability, removal,
    settings,
};
use monitoring::{history, metrics, network_map};
use net_cluster::PipeServer;
use node_base::chaos;
use node_base::handles::Reader;
use pki::cluster_key::{self, Keeper};
use pki::recovery_key::{self, RecoveryKeys};
use pki::{dates, expiry, rotation, token_secrets};
use supervisor::{ActorSystem, Mailbox};
use volume_manager::lease::renewal::Renewer;
use volume_manager::lease::{Gate, Leases, LocalPods};
use volume_manager::{TaskRunner, leader};

use super::wake::WakeUps;
use super::wiring::{Wiring, wire};
use crate::api::listener::{Acceptor, Readiness, Sharer};
use crate::api::{self, manifests, tls_sans};
use crate::controllers::{self, Queues, autoscaler, csr_signer, event_ttl, feed, storage_migrator};
use crate::kubelet::server::{self, KubeletServer};
use crate::membership::feed_server::MembershipFeed;
use crate::membership::{failure_detector, peers, voters};
use crate::proxy::routes;
use crate::store::{consistency_check, lifecycle};
use crate::{component_metrics, kubelet, scheduler};

/// The branch that starts first, to open the store.
pub(super) const STORE: &str = "store";

/// The branch that stops first, so that the data plane takes over new clients.
pub(super) const API_PORT: &str = "api-port";

/// The parts of the tree that the node and its admin commands need.
pub(super) struct Started {
    pub(super) kubelet: Option<Running>,
    pub(super) keys: KeyActors,
    pub(super) task_runner: TaskRunner,
}

pub(super) struct KeyActors {
    pub(super) key_keeper: Mailbox<Keeper>,
    pub(super) recovery_keys: Mailbox<RecoveryKeys>,
}

/// Starts all actors except `store`, which has already opened the store.
pub(super) fn start(tree: &Arc<ActorSystem>, wiring: &Wiring) -> Started {
    let mut wake = WakeUps::new(wiring.store.clone(), wiring.members.clone(), wiring.cluster_key.clone());

    // The parts of the design.
    start_store(&tree.branch(STORE), wiring, &mut wake);
    start_scheduler(&tree.branch("scheduler"), wiring, &mut wake);
    let queues = start_controllers(&tree.branch("controllers"), wiring, &mut wake);
    let running_kubelet = start_kubelet(&tree.branch("kubelet"), wiring);
    let kubelet = running_kubelet.as_ref().map(|running| &running.context);
    start_proxy(&tree.branch("proxy"), wiring, &mut wake, &queues, kubelet);

    // The parts that support them.
    start_membership(&tree.branch("membership"), wiring, &mut wake);
    start_network(&tree.branch("network"), wiring);
    let keys = start_pki(&tree.branch("pki"), wiring, &mut wake);
    start_api(&tree.branch("api"), wiring, &mut wake, &keys);
    start_api_port(&tree.branch(API_PORT), wiring);
    start_images(&tree.branch("images"), wiring, &mut wake);
    let task_runner = start_volumes(&tree.branch("volumes"), wiring, &mut wake, &keys, kubelet);
    start_health(&tree.branch("health"), wiring, kubelet);
    start_monitoring(&tree.branch("monitoring"), wiring, &mut wake, &queues, kubelet);
    start_chaos(&tree.branch("chaos"), wiring, Arc::downgrade(tree));
    tree.branch("node").service("wake-ups", Arc::new(wake), WakeUps::run);

    Started { kubelet: running_kubelet, keys, task_runner }
}

fn start_store(branch: &ActorSystem, wiring: &Wiring, wake: &mut WakeUps) {
    wiring.store.raft.register(wiring.endpoint.handlers());
    branch.service("compaction", wiring.store.clone(), lifecycle::compact);

    let handles = wire!(wiring, consistency_check::Handles { store, members, counts });
    wake.add(branch.reconciler(consistency_check::RULES, handles, consistency_check::ConsistencyCheck::new));
}

fn start_scheduler(branch: &ActorSystem, wiring: &Wiring, wake: &mut WakeUps) {
    let handles = wire!(wiring, scheduler::Handles { node, store, api, counts });
    wake.add(branch.reconciler(scheduler::rules(), handles, scheduler::Scheduler::new));
}

fn start_controllers(branch: &ActorSystem, wiring: &Wiring, wake: &mut WakeUps) -> Queues {
    // One actor for each entry of `CONTROLLERS`.
    let handles = wire!(
        wiring,
        controllers::Handles {
            store,
            api,
            snapshot_sources: wiring.snapshot_sources(),
            volume_remover: wiring.volume_remover()
        }
    );
    let queues = Queues::start(branch, &handles, &wiring.node.config.disabled_controllers);

    let handles = wire!(wiring, feed::Handles { store, api, cluster: wiring.cluster(), queues: queues.clone() });
    wake.add(branch.reconciler(controllers::feed_rules(), handles, controllers::Feed::new));

    let ttl = Duration::from_secs(wiring.node.config.api.event_ttl_seconds);
    let build = move |store| event_ttl::EventExpiry::new(store, ttl);
    wake.add(branch.reconciler(event_ttl::rules(), wiring.store.clone(), build));

    let signer = wire!(wiring, csr_signer::CertificateRequests { store, api, cluster_key });
    wake.add(branch.reconciler(csr_signer::rules(), signer, identity)).on_write(csr_signer::scope());

    let handles = (wiring.store.clone(), wiring.api.clone());
    wake.add(branch.reconciler(autoscaler::rules(), handles, |(store, api)| autoscaler::Autoscaler::new(store, api)))
        .on_write(autoscaler::scope());

    let handles = (wiring.store.clone(), wiring.api.clone());
    let build = |(store, api)| storage_migrator::StorageMigrator::new(store, api);
    wake.add(branch.reconciler(storage_migrator::rules(), handles, build)).on_write(storage_migrator::scope());

    let handles = wire!(
        wiring,
        acme::Handles {
            node,
            store,
            api,
            requested_certificates: Reader::of(&wiring.requested_certificates_sender),
            gateway_evaluator: wiring.gateway_evaluator()
        }
    );
    wake.add(branch.reconciler(acme::rules(), handles, acme::Acme::new))
        .on_write(acme::scope())
        .on_prefix(&acme::certificates_prefix())
        .on_change(wiring.requested_certificates_sender.subscribe());

    queues
}

/// Returns `None` if this node runs no pods.
fn start_kubelet(branch: &ActorSystem, wiring: &Wiring) -> Option<Running> {
    // A node without a runtime serves these calls too, and responds with the reason.
    kubelet::streams::register(wiring.streams.clone(), wiring.endpoint.handlers());

    let container_runtime = wiring.runtime.clone()?;
    wire!(wiring, kubelet::images::ImageServer { pulled, runtime: container_runtime.clone() })
        .register(wiring.endpoint.handlers());

    let listener = server::bind(wiring.node.config.kubelet_listen);
    let address = listener.as_ref().and_then(|listener| listener.local_addr().ok());

    let handles = wire!(wiring, api_access::Handles { node, members, endpoint, client: wiring.client() });
    branch.service("api-access", handles, api_access::monitor);

    // The `kubelet` crate starts its own actors.
    let handles = wire!(
        wiring,
        kubelet::Handles {
            node,
            members,
            pulled,
            client: wiring.client(),
            runtime: container_runtime,
            images: wiring.images(),
            volume_gate: Arc::new(Gate { table: wiring.lease_table.clone(), client: wiring.lease_client() }),
            port: address.map(|address| address.port())
        }
    );
    let running = kubelet::start(branch, handles);

    let handles = wire!(
        wiring,
        server::Handles { node, node_streams: wiring.node_streams(), certificates: wiring.certificates() }
    );
    branch.service("kubelet-api", KubeletServer::new(handles, &running.context, listener), KubeletServer::run);

    Some(running)
}

fn start_proxy(
    branch: &ActorSystem,
    wiring: &Wiring,
    wake: &mut WakeUps,
    queues: &Queues,
    kubelet: Option<&Arc<KubeletContext>>,
) {
    let publisher = wire!(
        wiring,
        routes::Publisher {
            store,
            api,
            members,
            gateway_evaluator_sender,
            requested_certificates_sender,
            snapshot_sources: wiring.snapshot_sources(),
            queues: queues.clone()
        }
    );
    let follower = if kubelet.is_some() { Some(wire!(wiring, routes::Follower { members, endpoint })) } else { None };
    let routes = routes::Routes { publisher, follower, routes_sender: wiring.routes_sender.clone() };
    wake.add(branch.reconciler(routes::rules(), routes, identity));

    let handles = wire!(
        wiring,
        routes::problems::Handles {
            store,
            api,
            members,
            routes,
            route_problems_sender,
            snapshot_sources: wiring.snapshot_sources()
        }
    );
    wake.add(branch.reconciler(routes::problems::rules(), handles, routes::problems::Reporter::new))
        .on_change(wiring.routes.subscribe())
        .on_prefix("networking.k8s.io/")
        .on_prefix("gateway.networking.k8s.io/")
        .on_prefix("traefik.io/")
        .on_prefix(&object::prefix(&SERVICE, ""))
        .on_prefix(&object::prefix(&ENDPOINT_SLICE, ""));

    wire!(wiring, routes::RouteServer { store, api, routes, gateway_evaluator: wiring.gateway_evaluator() })
        .register(wiring.endpoint.handlers());
    address_survey::register(
        wiring.node.clone(),
        wiring.members.clone(),
        kubelet.is_some(),
        wiring.endpoint.handlers(),
    );

    // Only a node that runs pods has a data plane.
    let Some(kubelet) = kubelet else { return };
    let handles = wire!(
        wiring,
        feeder::Handles {
            node,
            members,
            gossip,
            routes,
            dataplane_started,
            paths_sender,
            client: wiring.client(),
            kubelet: dataplane::feeder::kubelet_handles::KubeletHandles::of(kubelet),
            address_surveyor: wire!(wiring, AddressSurveyor { node, members, endpoint, paths, problems })
        }
    );
    wake.add(branch.reconciler(feeder::rules(), handles, Feeder::new));
}

fn start_membership(branch: &ActorSystem, wiring: &Wiring, wake: &mut WakeUps) {
    let handles = wire!(
        wiring,
        peers::Handles {
            node,
            store,
            members,
            endpoint,
            gossip,
            store_lifecycle,
            feed_sender,
            certificates: wiring.certificates()
        }
    );
    wake.add(branch.reconciler(peers::rules(), handles, peers::Peers::new))
        .on_change(wiring.gossip.decided())
        .on_change(wiring.gossip.informants());
    settings::register(wiring.store.clone(), wiring.endpoint.handlers());

    let handles =
        wire!(wiring, voters::Handles { node, store, members, endpoint, cluster_key, auditor: wiring.auditor() });
    wake.add(branch.reconciler(voters::RULES, handles, voters::Voters::new))
        .on_change(wiring.members.liveness.live())
        .on_change(wiring.members.liveness.fitness.cluster.subscribe());
    removal::register(wiring.store.clone(), wiring.call_auditor(), wiring.endpoint.handlers());

    let handles = (wiring.members.clone(), wiring.endpoint.clone());
    branch.service("failure-detector", handles, |(members, endpoint)| failure_detector::follow(members, endpoint));
    failure_detector::register(wiring.members.clone(), wiring.endpoint.clone(), wiring.endpoint.handlers());

    let port_tester = wire!(wiring, api_port::PortTester { members, endpoint });
    port_tester.register(wiring.endpoint.handlers());
    // A simulated node listens on no port.
    if wiring.node.config.machine.is_none() {
        branch.service("api-port-test", port_tester, api_port::PortTester::run);
    }

    ping::register(wiring.store.clone(), wiring.endpoint.handlers());

    let handles = wire!(wiring, clocks::Handles { node, members, endpoint, problems });
    branch.service("clocks", handles, clocks::run);

    let feed = MembershipFeed::new(wiring.store.clone(), wiring.members.clone());
    feed.register(wiring.endpoint.handlers());
    branch.service("feed-server", feed, MembershipFeed::follow);

    let admitter = wire!(wiring, join::Admitter { store, members });
    let joins = branch.responder("joins", join::DEADLINE, move || admitter.clone());

    let admission = wire!(
        wiring,
        join::Admission { store, members, endpoint, cluster_key, auditor: wiring.auditor(), admitter: joins }
    );
    wiring.endpoint.admit(Arc::new(admission));
}

fn start_network(branch: &ActorSystem, wiring: &Wiring) {
    let handles = wire!(wiring, addresses::Handles { node, store, members, endpoint, gossip, duplicate_sender });
    branch.service("addresses", handles, addresses::run);

    let handles = wire!(wiring, member_record::Handles { node, store, members, endpoint });
    addresses::record::register(handles.clone(), wiring.endpoint.handlers());
    reachability::record::register(handles.clone(), wiring.endpoint.handlers());
    reachability::site::register(wiring.node.clone(), wiring.members.clone(), wiring.endpoint.handlers());
    branch.service("reachability", handles, reachability::run);

    wiring.gossip.register(wiring.endpoint.handlers());
    branch.service("chitchat", wiring.gossip.clone(), net_cluster::Gossip::run);

    let handles = wire!(wiring, gossip::Handles { node, store, members, endpoint, cluster_key, gossip });
    branch.service("gossip", handles, gossip::run);

    let handles = (wiring.node.clone(), wiring.members.clone(), wiring.problems.clone());
    branch
        .service("range-conflicts", handles, |(node, members, problems)| range_conflicts::run(node, members, problems));
}

fn start_pki(branch: &ActorSystem, wiring: &Wiring, wake: &mut WakeUps) -> KeyActors {
    let keeper = wire!(wiring, Keeper { node, cluster_key_sender });
    let key_keeper = branch.responder("cluster-key", cluster_key::DEADLINE, move || keeper.clone());

    let handlers = wiring.endpoint.handlers();
    cluster_key::register(
        key_keeper.clone(),
        wiring.store.clone(),
        wiring.cluster_key.clone(),
        wiring.call_auditor(),
        handlers,
    );
    rotation::register(wiring.api.clone(), wiring.cluster_key.clone(), handlers);
    wiring.certificates().register(wiring.call_auditor(), handlers);

    let keys = wire!(wiring, RecoveryKeys { node, store, members, api, cluster_key });
    let recovery_keys = branch.responder("recovery-keys", recovery_key::DEADLINE, move || keys.clone());

    let dates = wire!(wiring, dates::Dates { store, cluster_key, problems });
    wake.add(branch.reconciler(dates::rules(), dates, identity));

    // Not woken, because nothing is urgent.
    branch.reconciler(expiry::rules(), wire!(wiring, expiry::Expiry { store, cluster_key }), identity);

    let handles = (wiring.store.clone(), wiring.api.clone(), wiring.cluster_key.clone());
    let build = |(store, api, cluster_key)| token_secrets::SecretTokens::new(store, api, cluster_key);
    wake.add(branch.reconciler(token_secrets::RULES, handles, build));

    KeyActors { key_keeper, recovery_keys }
}

fn start_api(branch: &ActorSystem, wiring: &Wiring, wake: &mut WakeUps, keys: &KeyActors) {
    let handles = wire!(
        wiring,
        api::Handles {
            node,
            store,
            members,
            endpoint,
            cluster_key,
            api,
            api_sender,
            key_keeper: keys.key_keeper.clone(),
            backends: wiring.api_backends()
        }
    );
    wake.add(branch.reconciler(api::rules(), handles, api::Api::new))
        .on_change(wiring.members.liveness.fitness.cluster.subscribe());

    tls_sans::register(wiring.store.clone(), wiring.api.clone(), wiring.endpoint.handlers());
    if !wiring.node.config.tls_sans.is_empty() {
        let handles = wire!(wiring, tls_sans::Handles { node, store, api, members, endpoint, problems });
        wake.add(branch.reconciler(tls_sans::RULES, handles, tls_sans::Publisher::new));
    }

    let handles = (wiring.node.clone(), wiring.api.clone());
    wake.add(branch.reconciler(manifests::rules(), handles, |(node, api)| manifests::Manifests::new(node, api)));

    let local_api = wiring.api.clone();
    let peers = wiring.members.peers.clone();
    let name_of = move |id| peers.load().get(id).map(|peer| peer.name.clone());
    api_client::Server::new(Arc::new(move || local_api.client()), Arc::new(name_of))
        .register(wiring.endpoint.handlers());

    PipeServer::register(Arc::new(wire!(wiring, api::PipeAcceptor { api, members })), wiring.endpoint.handlers());
}

fn start_api_port(branch: &ActorSystem, wiring: &Wiring) {
    branch.service("api-acceptor", wire!(wiring, Acceptor { port, api, members, endpoint }), Acceptor::run);
    branch.service("api-readiness", wire!(wiring, Readiness { port, api }), Readiness::run);

    if wiring.node.config.pods {
        let sharer = wire!(wiring, Sharer { port, node, members, endpoint, dataplane_started });
        branch.service("api-handover", sharer, Sharer::run);
    }
}

fn start_images(branch: &ActorSystem, wiring: &Wiring, wake: &mut WakeUps) {
    wake.add(branch.reconciler(replication::rules(), wiring.images(), |handles| replication::Replication { handles }))
        .on_write(image_sharing::records::scope())
        .on_change(wiring.members.liveness.live());

    replication::register(wiring.images(), wiring.endpoint.handlers());
    image_sharing::pull::register(wiring.images(), wiring.endpoint.handlers());
    image_sharing::install::register(wiring.image_installer(), wiring.endpoint.handlers());
    image_sharing::layers::register(wiring.runtime.clone(), wiring.endpoint.handlers());
}

fn start_volumes(
    branch: &ActorSystem,
    wiring: &Wiring,
    wake: &mut WakeUps,
    keys: &KeyActors,
    kubelet: Option<&Arc<KubeletContext>>,
) -> TaskRunner {
    if kubelet.is_some() {
        volume_manager::node::thaw_leftovers(&wiring.node.config.state_dir);
    }

    let renewer =
        wire!(wiring, Renewer { node, problems, table: wiring.lease_table.clone(), client: wiring.lease_client() });
    branch.service("volume-leases", renewer, Renewer::run);

    let pods =
        kubelet.map(|kubelet| LocalPods { pods: kubelet.pods.manager.clone(), node_info: kubelet.node.info.clone() });
    let volume_leases = Leases { table: wiring.lease_table.clone(), client: wiring.lease_client(), pods };
    volume_manager::lease::server::register(&volume_leases, wiring.endpoint.handlers());

    let pods = kubelet.map(|kubelet| volume_manager::node::KubeletHandles::of(kubelet));
    let task_runner = wire!(
        wiring,
        TaskRunner {
            node,
            store,
            endpoint,
            cluster_key,
            volumes,
            kubelet: pods,
            leases: volume_leases,
            disks: volume_manager::node::Disks::new(wiring.node.name.clone(), wiring.problems.clone())
        }
    );
    task_runner.register(wiring.endpoint.handlers());

    let task_dispatcher = wire!(
        wiring,
        leader::Dispatcher {
            members,
            endpoint,
            recovery_keys: keys.recovery_keys.clone(),
            auditor: wiring.auditor(),
            task_runner: task_runner.clone()
        }
    );

    let handles = wire!(
        wiring,
        leader::Handles {
            api,
            task_ended_sender,
            inventory: wiring.inventory(),
            surveys: wiring.surveys(),
            dispatcher: task_dispatcher,
            recovery_keys: keys.recovery_keys.clone()
        }
    );
    wake.add(branch.reconciler(leader::rules(), handles, leader::Coordinator::new))
        .on_write(volume_manager::records::scope())
        .on_write(leader::settings_scope())
        .on_write(leader::snapshots_scope())
        .on_prefix(&object::prefix(&PERSISTENT_VOLUME, ""))
        .on_change(wiring.members.liveness.live())
        .on_change(wiring.members.liveness.fitness.cluster.subscribe())
        .on_change(wiring.task_ended_sender.subscribe());

    branch.service("volume-trash", wiring.node.clone(), volume_manager::removal::expire_trash);
    wiring.volume_remover().register(wiring.endpoint.handlers());

    task_runner
}

/// Starts the health checks. Only their timers wake these reconcilers.
fn start_health(branch: &ActorSystem, wiring: &Wiring, kubelet: Option<&Arc<KubeletContext>>) {
    let handles = wire!(
        wiring,
        monitor::Handles {
            store,
            api,
            paths,
            endpoint,
            health: wiring.health(),
            kubelet: kubelet.map(|kubelet| monitor::KubeletHandles::of(kubelet))
        }
    );
    branch.reconciler(monitor::rules(), handles, monitor::Monitor::new);

    let handles = wire!(wiring, health::fitness::Handles { store, api, health: wiring.health() });
    branch.service("fitness", handles, health::fitness::follow);
    health::overflow::register(wiring.problems.clone(), wiring.endpoint.handlers());

    branch.reconciler(health::cluster::rules(), wiring.health_scanner(), identity);

    branch.reconciler(applications::rules(), wiring.applications(), identity);
    wiring.applications().register(wiring.endpoint.handlers());

    // The pods of a simulated node have no processes.
    if let Some(kubelet) = kubelet
        && wiring.node.config.machine.is_none()
    {
        let handles = (wiring.applications(), listeners::KubeletHandles::of(kubelet));
        branch.service("pod-listeners", handles, |(applications, kubelet)| listeners::run(applications, kubelet));
    }

    let handles = wire!(
        wiring,
        webhook::Handles { store, endpoint, health: wiring.health(), applications: Arc::new(wiring.applications()) }
    );
    branch.reconciler(webhook::rules(), handles, webhook::Notifier::new);

    let handles = (wiring.members.clone(), wiring.problems.clone());
    branch.service("expected-members", handles, |(members, problems)| monitor::expect_members(members, problems));

    let handles = (wiring.health(), wiring.store.clone());
    branch.service("timeline-cluster", handles, |(health, store)| timeline::follow_cluster(health, store));

    let handles = (wiring.health(), wiring.store.clone());
    branch.service("timeline-workloads", handles, |(health, store)| timeline::follow_workloads(health, store));
}

fn start_monitoring(
    branch: &ActorSystem,
    wiring: &Wiring,
    wake: &mut WakeUps,
    queues: &Queues,
    kubelet: Option<&Arc<KubeletContext>>,
) {
    let handles = wire!(
        wiring,
        component_metrics::Handles {
            node,
            store,
            counts,
            certificates: wiring.certificates(),
            client: wiring.client(),
            queues: queues.clone()
        }
    );
    wake.add(branch.reconciler(component_metrics::rules(), handles, component_metrics::MetricsPorts::new))
        .on_write(component_metrics::scope());

    branch.service("counters", wiring.metrics(), metrics::count);

    let handles = (wiring.node.clone(), wiring.store.clone(), wiring.members.clone());
    branch.service("event-history", handles, |(node, store, members)| history::record_events(node, store, members));

    history::register(wiring.local_history(), wiring.endpoint.handlers());
    network_map::register(wire!(wiring, network_map::Handles { node, members, endpoint }), wiring.endpoint.handlers());

    let Some(kubelet) = kubelet else { return };
    let recorder = wire!(
        wiring,
        history::MetricsRecorder {
            node,
            store,
            members,
            metric_history,
            stats: StatsCollector::new(kubelet.clone()),
            pods: kubelet.pods.manager.clone(),
            node_info: kubelet.node.info.clone()
        }
    );
    branch.service("metric-history", recorder, history::record_metrics);
}

/// Only test nodes have this branch.
fn start_chaos(branch: &ActorSystem, wiring: &Wiring, tree: Weak<ActorSystem>) {
    let Some(hooks) = &wiring.node.config.chaos_hooks else { return };

    // Read once, because the clock may already be skewed when the actor restarts.
    let started = clock::unix_seconds();
    branch.service("clock-skew", hooks.clone(), move |hooks| chaos::follow_clock(hooks, started));
    branch.service("panics", hooks.clone(), move |hooks| chaos::follow_panics(hooks, tree.clone()));
}
