//! The control process's side of the data plane link. It keeps a data plane running and sends it the node, its peers
//! and the Services, in full at first and then incrementally.

mod aliases;
mod host_ports;
pub mod kubelet_handles;
mod local_pods;
pub mod policy_source;
pub mod pseudo_pods;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::endpoint_slice::ENDPOINT_SLICE;
use api::kinds::node::NODE;
use api_client::informer::{Changes, Key};
use api_client::{Api, ApiIdentity, Informer, Object};
use api_json::Value;
use api_views::Pod;
use controllers::load_balancer::EXCLUDED;
use futures::future::BoxFuture;
use membership_core::{Member, NodeId};
use net_cluster::Gossip;
use net_pod::dataplane::socket::{CommandSender, ReportReceiver};
use net_pod::dataplane::wire::ObjectRef;
use net_pod::dataplane::{DataplaneCommand, DataplaneNode, DataplanePeer, LinkError, ObjectKind, Report, connect};
use net_pod::pod::{is_family_supported, pod_mtu};
use net_pod::services::Pools;
use node_base::handles::feed::{Feed, dns_addresses};
use node_base::handles::{LocalNode, Members, Published, PublishedRoutes};
use parking_lot::Mutex;
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tracing::{info, warn};

use self::aliases::Aliases;
use self::host_ports::host_ports;
use self::kubelet_handles::KubeletHandles;
use self::policy_source::PolicySource;
use super::Settings;
use super::address_survey::AddressSurveyor;
use super::launch::{self, LaunchError};
use crate::objects::pool_links::{self, PoolLinks};
use crate::objects::{changes, node_names};

/// Maximum interval between full resyncs, which repair missed updates. It is jittered, so nodes that started together
/// do not resync together.
const RESYNC_INTERVAL: Duration = Duration::from_secs(1200);

/// Timeout for sending the messages of one change. The data plane reads them as they arrive.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the supervision settings for [`Feeder`].
pub fn rules() -> Rules<()> {
    let resync = Some((Duration::from_secs(30), vec![()]));
    Rules { name: "dataplane", deadline: RESYNC_INTERVAL + Duration::from_secs(60), resync }
}

/// A change to send to the data plane.
enum Update<'a> {
    Members,
    Routes,
    PoolLinks,
    Objects(&'a Collection, BTreeSet<Key>),
    Policies(Vec<DataplaneCommand>),
}

/// The API objects that are sent as one kind.
struct Collection {
    kind: ObjectKind,
    informer: Informer,
}

/// What the [`Feeder`] is built from.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub node: LocalNode,
    pub members: Members,
    pub gossip: Arc<Gossip>,
    pub routes: PublishedRoutes,
    pub client: Api,
    pub kubelet: KubeletHandles,
    pub address_surveyor: AddressSurveyor,
    pub dataplane_started: Arc<Notify>,
    pub paths_sender: watch::Sender<Option<BTreeMap<NodeId, bool>>>,
}

/// The actor that starts the data plane and keeps its state up to date.
pub struct Feeder {
    handles: Handles,
    collections: [Collection; 4],
    policies: PolicySource,
    /// MTU of pod interfaces.
    mtu: u16,
    /// The aliases in the Services that were sent.
    aliases: Mutex<Aliases>,
    pool_links: watch::Sender<PoolLinks>,
    /// The last logged reason why no data plane is running.
    last_error: Mutex<Option<String>>,
}

impl Feeder {
    /// Must be called within a Tokio runtime.
    pub fn new(handles: Handles) -> Self {
        let Handles { node, routes, client, kubelet, .. } = &handles;

        let slices = Informer::start(client.as_identity(ApiIdentity::Proxy), &ENDPOINT_SLICE, "", &[]);
        let excluded_nodes =
            Informer::start(client.as_identity(ApiIdentity::Proxy), &NODE, "", &[("labelSelector", EXCLUDED)]);
        let collections = [
            Collection { kind: ObjectKind::Service, informer: kubelet.services.clone() },
            Collection { kind: ObjectKind::EndpointSlice, informer: slices },
            Collection { kind: ObjectKind::Pod, informer: kubelet.pods.bound().clone() },
            Collection { kind: ObjectKind::Excluded, informer: excluded_nodes },
        ];

        let addresses: Vec<_> = node.config.addresses().iter().map(|address| address.ip()).collect();
        Self {
            mtu: pod_mtu(&addresses),
            policies: PolicySource::new(client, kubelet.clone(), routes.subscribe()),
            collections,
            handles,
            aliases: Mutex::default(),
            pool_links: watch::Sender::default(),
            last_error: Mutex::default(),
        }
    }

    fn settings(&self) -> Settings {
        let config = &self.handles.node.config;
        Settings {
            data_dir: config.data_dir.clone(),
            state_dir: config.state_dir.clone(),
            chaos_hooks: config.chaos_hooks.clone(),
        }
    }

    /// Runs one connection until it fails or a full resync is due.
    async fn feed(&self) -> Result<Next, Error> {
        let Handles { node, gossip, kubelet, address_surveyor, .. } = &self.handles;
        let mut members = self.handles.members.feed.subscribe();
        members.wait_for(Option::is_some).await?;

        let link = launch::connected(&self.settings()).await;
        self.log_launch_error(link.as_ref().err());
        let link = link?;
        self.handles.dataplane_started.notify_one();

        let (reports, mut commands) = link.split();
        let ended = tokio::select! {
            result = self.receive_reports(reports) => result,
            sent = self.send_updates(&mut commands, members) => sent,
            result = local_pods::run(&node.config.state_dir, kubelet) => result.map_err(Error::from),
            Err(error) = address_surveyor.run(&kubelet.network) => Err(error),
            Err(error) = self.send_fitness() => Err(error.into()),
            never = pool_links::exchange(&self.handles.members, gossip, &self.pool_links) => match never {},
        };

        // After a resync, the next connection's first report replaces them. That must not look like a recovery.
        if ended.is_err() {
            self.handles.members.liveness.fitness.overlay_reports.send_replace(BTreeMap::new());
        }
        self.handles.paths_sender.send_replace(None);
        ended.map(|()| Next::After(Duration::ZERO))
    }

    /// Passes on each of this process's reports about its fitness. They have their own connection, so that they wait
    /// neither for a voter nor behind a full sync.
    async fn send_fitness(&self) -> Result<(), LinkError> {
        let mut link = connect(&self.handles.node.config.state_dir, crate::build()).await?;
        let mut reports = self.handles.members.liveness.fitness.control.subscribe();

        loop {
            let fitness = *reports.borrow_and_update();
            link.send(DataplaneCommand::Fitness(fitness)).await?;
            reports.changed().await.map_err(|_| LinkError::Closed)?;
        }
    }

    /// Logs a launch error unless it is the same as the last one.
    fn log_launch_error(&self, error: Option<&LaunchError>) {
        let message = error.map(|error| node_base::errors::error_chain(error));
        let is_new = std::mem::replace(&mut *self.last_error.lock(), message.clone()) != message;
        if is_new && let Some(error) = message {
            warn!(
                error,
                "the data plane is not running, so Services and pods on other nodes are unreachable; retrying"
            );
        }
    }

    /// Handles the data plane's reports about peer paths, fitness and ports.
    async fn receive_reports(&self, mut reports: ReportReceiver) -> Result<(), Error> {
        while let Some(report) = reports.next().await? {
            match report {
                Report::Paths(paths) => {
                    let paths: BTreeMap<NodeId, bool> = paths.into_iter().collect();
                    self.handles.paths_sender.send_replace(Some(paths));
                }
                Report::Fitness(unfit) => {
                    drop(self.handles.members.liveness.fitness.overlay_reports.send_replace(unfit))
                }
                Report::Ports(unavailable) => self.report_ports(&unavailable),
                _ => {}
            }
        }
        Err("the data plane closed the connection".into())
    }

    /// Records a warning Event for each ingress port that could not be bound.
    fn report_ports(&self, unavailable: &[(u16, String)]) {
        for (port, why) in unavailable {
            let message = format!("Ingresses and Gateways are not served at port {port} of this node: {why}");
            self.handles.kubelet.recorder.node(&self.handles.node.name, "Warning", "IngressPortUnavailable", &message);
        }
    }

    /// Sends the full state and then its changes. Returns when the full state must be sent again.
    async fn send_updates(
        &self,
        commands: &mut CommandSender,
        mut members: watch::Receiver<Option<Arc<Feed>>>,
    ) -> Result<(), Error> {
        let resync_at = Instant::now() + RESYNC_INTERVAL.mul_f64(rand::random_range(0.5..1.0));

        let mut feed = members.borrow_and_update().clone();
        let mut sent_feed = self.send_members(commands, None, feed.clone()).await?;

        // The objects come from a voter. A node that starts without one still learns of joins and removals by gossip.
        loop {
            tokio::select! {
                () = self.objects_synced() => break,
                () = sleep_until(resync_at) => return Ok(()),
                changed = members.changed() => changed?,
            }

            feed = members.borrow_and_update().clone();
            sent_feed = self.send_members(commands, sent_feed, feed.clone()).await?;
        }

        *self.aliases.lock() = self.aliases(feed.as_deref());
        let mut links = self.pool_links.subscribe();
        let mut changes = self.send_objects(commands, feed.as_deref()).await?;

        let mut routes = self.handles.routes.subscribe();
        let mut sent_routes = routes.borrow_and_update().clone();
        if let Some(routes) = &sent_routes {
            send_routes(commands, routes).await?;
        }
        info!("sent all Services to the data plane");

        let mut policies = self.policies.session();
        policies.set_feed(feed.clone());
        loop {
            let [services, slices, pods, excluded] = &mut changes;
            let changed = async {
                tokio::select! {
                    changed = members.changed() => changed.map(|()| Update::Members).map_err(Error::from),
                    changed = routes.changed() => changed.map(|()| Update::Routes).map_err(Error::from),
                    changed = links.changed() => changed.map(|()| Update::PoolLinks).map_err(Error::from),
                    keys = services.next() => Ok(Update::Objects(&self.collections[0], keys)),
                    keys = slices.next() => Ok(Update::Objects(&self.collections[1], keys)),
                    keys = pods.next() => Ok(Update::Objects(&self.collections[2], keys)),
                    keys = excluded.next() => Ok(Update::Objects(&self.collections[3], keys)),
                    batch = policies.next() => Ok(Update::Policies(batch)),
                }
            };
            let Ok(changed) = timeout_at(resync_at, changed).await else { return Ok(()) };

            match changed? {
                Update::Routes => {
                    let Some(newest) = routes.borrow_and_update().clone() else { continue };
                    match &sent_routes {
                        Some(before) => send_all(commands, changed_routes(before, &newest)).await?,
                        None => send_routes(commands, &newest).await?,
                    }
                    sent_routes = Some(newest);
                }
                Update::Members => {
                    let feed = members.borrow_and_update().clone();
                    sent_feed = self.send_members(commands, sent_feed, feed.clone()).await?;
                    send_all(commands, [pools(feed.as_deref()), node_names::message(feed.as_deref())]).await?;

                    // The aliases are written into the Services. If they have changed, return so that all Services are
                    // sent again.
                    let aliases = self.aliases(feed.as_deref());
                    if std::mem::replace(&mut *self.aliases.lock(), aliases.clone()) != aliases {
                        return Ok(());
                    }
                    policies.set_feed(feed.clone());
                }
                Update::PoolLinks => send(commands, self.pool_links()).await?,
                Update::Policies(batch) => send_all(commands, batch).await?,
                Update::Objects(collection, keys) => {
                    send_all(commands, keys.into_iter().map(|key| self.object(collection, key))).await?;
                }
            }
        }
    }

    /// Sends the membership changes since `sent`, and returns the feed that the data plane now has.
    async fn send_members(
        &self,
        commands: &mut CommandSender,
        sent: Option<Arc<Feed>>,
        feed: Option<Arc<Feed>>,
    ) -> Result<Option<Arc<Feed>>, Error> {
        let Some(feed) = feed else { return Ok(sent) };
        let Some(node) = self.node(&feed) else { return Ok(sent) };

        let as_peer = |member: &Member| (member.id != node.id).then(|| peer(member));
        let peers = match sent.and_then(|sent| feed.changed_since(&sent)) {
            Some(changed) => DataplaneCommand::SomePeers(changed.into_iter().filter_map(as_peer).collect()),
            None => DataplaneCommand::Peers(feed.members.iter().map(Arc::as_ref).filter_map(as_peer).collect()),
        };

        send_all(commands, [self.network(Some(&feed)), DataplaneCommand::Node(node), peers]).await?;
        Ok(Some(feed))
    }

    async fn objects_synced(&self) {
        for collection in &self.collections {
            collection.informer.wait_synced().await;
        }
    }

    /// Sends all objects, and returns subscriptions to their later changes.
    async fn send_objects(&self, commands: &mut CommandSender, feed: Option<&Feed>) -> Result<[Changes; 4], Error> {
        let mut changes = self.collections.each_ref().map(|collection| collection.informer.changes());
        send(commands, DataplaneCommand::Begin).await?;
        send_all(commands, [pools(feed), self.network(feed), node_names::message(feed), self.pool_links()]).await?;
        for (collection, changes) in self.collections.iter().zip(&mut changes) {
            send_all(commands, changes.take().into_iter().map(|key| self.object(collection, key))).await?;
        }
        send(commands, DataplaneCommand::Synced).await?;
        Ok(changes)
    }

    /// Builds the message that says how the members are connected.
    fn network(&self, feed: Option<&Feed>) -> DataplaneCommand {
        let node = &self.handles.node;
        let network =
            feed.and_then(|feed| node.joined_network.overlay(feed, feed.member(node.id())?, &node.config.relay));

        let object = ObjectRef { kind: ObjectKind::Network, namespace: String::new(), name: String::new() };
        DataplaneCommand::Object { object, json: network.and_then(|network| serde_json::to_vec(&network).ok()) }
    }

    fn pool_links(&self) -> DataplaneCommand {
        pool_links::message(&self.pool_links.borrow())
    }

    fn aliases(&self, feed: Option<&Feed>) -> Aliases {
        feed.map(|feed| Aliases::of(feed, self.handles.node.id())).unwrap_or_default()
    }

    /// Builds the message with an object's current state.
    fn object(&self, collection: &Collection, key: Key) -> DataplaneCommand {
        let kind = collection.kind;
        let json = collection.informer.with_object(&key, |object| match kind {
            ObjectKind::Service => {
                Some(self.aliases.lock().apply(trimmed(object, self.handles.node.config.allow_external_ips)))
            }
            ObjectKind::EndpointSlice => Some(trimmed(object, true)),
            ObjectKind::Pod => host_ports(Pod::of(object.value())).map(|ports| ports.write()),
            ObjectKind::Excluded => Some(Vec::new()),
            // Not an API object; see `pools` and `network`.
            ObjectKind::Pools | ObjectKind::Network => None,
            // Produced by the policy compiler.
            ObjectKind::PodRules | ObjectKind::PolicyMember => None,
            // Sent separately.
            ObjectKind::Route | ObjectKind::Certificate | ObjectKind::ClusterPolicy => None,
        });

        let (namespace, name) = key;
        DataplaneCommand::Object { object: ObjectRef { kind, namespace, name }, json: json.flatten() }
    }

    /// Describes this node for the data plane. Returns `None` if the feed lacks this node or the cluster's settings.
    fn node(&self, feed: &Feed) -> Option<DataplaneNode> {
        let member = feed.member(self.handles.node.id())?;
        let cluster = feed.cluster.as_ref()?;

        Some(DataplaneNode {
            id: member.id,
            name: self.handles.node.name.clone(),
            zone: feed.measured_site(member).unwrap_or(&member.zone).to_owned(),
            pod_ranges: member.pod_ranges.iter().filter(|range| is_family_supported(range.addr())).copied().collect(),
            all_pod_ranges: cluster.pod_ranges.clone(),
            service_ranges: [&cluster.service_ranges[..], &feed.more_service_ranges[..]].concat(),
            dns: dns(feed).into_iter().filter(|address| is_family_supported(*address)).collect(),
            domain: cluster.domain.clone(),
            listen: self.handles.node.config.pods_listen,
            mtu: self.mtu,
        })
    }
}

async fn send(commands: &mut CommandSender, command: DataplaneCommand) -> Result<(), Error> {
    send_all(commands, [command]).await
}

async fn send_all(
    commands: &mut CommandSender,
    batch: impl IntoIterator<Item = DataplaneCommand>,
) -> Result<(), Error> {
    Ok(timeout(SEND_TIMEOUT, commands.send(batch)).await??)
}

/// Builds the message with the load balancer address pools from the membership feed.
fn pools(feed: Option<&Feed>) -> DataplaneCommand {
    let pools = Pools::new(feed.map(|feed| feed.pools.clone()).unwrap_or_default());
    let object = ObjectRef { kind: ObjectKind::Pools, namespace: String::new(), name: String::new() };
    DataplaneCommand::Object { object, json: (!pools.is_empty()).then(|| pools.write()) }
}

/// Returns the cluster DNS addresses.
pub fn dns(feed: &Feed) -> Vec<IpAddr> {
    feed.cluster.as_ref().map(dns_addresses).unwrap_or_default()
}

/// Sends all routes and certificates. The data plane deletes any others.
async fn send_routes(commands: &mut CommandSender, routes: &Published) -> Result<(), Error> {
    send(commands, DataplaneCommand::BeginOf(ObjectKind::ROUTES.to_vec())).await?;
    send_all(commands, changed_routes(&Published::new(), routes)).await?;
    send(commands, DataplaneCommand::Synced).await
}

/// Returns the messages that update the routes from `old` to `new`.
fn changed_routes(old: &Published, new: &Published) -> Vec<DataplaneCommand> {
    // Policies are sent separately, after compilation.
    let routes = changes(old, new).filter(|(object, _)| ObjectKind::ROUTES.contains(&object.kind));
    routes
        .map(|(object, json)| DataplaneCommand::Object { object: object.clone(), json: json.map(|json| json.to_vec()) })
        .collect()
}

fn peer(member: &Member) -> DataplanePeer {
    DataplanePeer {
        id: member.id,
        name: member.name.clone(),
        key: member.key,
        addresses: member.pods_endpoints(),
        pod_ranges: member.pod_ranges.clone(),
    }
}

/// Serializes an object without managed fields and annotations, which voters of the previous release include. Keeps a
/// Service's `externalIPs` only if they are allowed.
fn trimmed(object: &Object, allows_external_ips: bool) -> Vec<u8> {
    // Voters write field names without escapes. A false positive only costs time.
    let may_have = |field: &str| object.json().contains(field);
    let strips_external_ips = !allows_external_ips && may_have("externalIPs");
    if !strips_external_ips && !may_have("managedFields") && !may_have("annotations") {
        return object.json().into();
    }

    let mut object = Value::clone(object.value());
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
        metadata.remove("annotations");
    }
    if strips_external_ips && let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
        spec.remove("externalIPs");
    }
    object.to_string().into_bytes()
}

impl Work for Feeder {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.feed())
    }
}
