//! The control process's side of the data plane link. It keeps a data plane running and sends it the node, its peers
//! and the Services, in full at first and then incrementally.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ::api::kinds::{self, Kind};
use api_client::informer::{Changes, Key};
use api_client::{Api, ApiIdentity, Informer, Object};
use api_json::Value;
use controllers::load_balancer::EXCLUDED;
use futures::future::BoxFuture;
use kubelet::KubeletContext;
use membership::{Member, NodeId};
use net_pod::dataplane::socket::{CommandSender, ReportReceiver};
use net_pod::dataplane::wire::ObjectRef;
use net_pod::dataplane::{DataplaneCommand, DataplaneNode, DataplanePeer, ObjectKind, Report};
use net_pod::pod::{is_family_supported, pod_mtu};
use net_pod::services::Pools;
use parking_lot::Mutex;
use supervisor::{Error, Next, Rules, Work};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{info, warn};

use super::aliases::Aliases;
use super::host_ports::host_ports;
use super::launch::LaunchError;
use super::policy_source::PolicySource;
use super::{Settings, address_survey, launch, local_pods};
use crate::context::feed::{Feed, dns_addresses};
use crate::context::{Context, Published};
use crate::proxy::routes::changes;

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
    Objects(&'a (ObjectKind, Informer), BTreeSet<Key>),
    Policies(Vec<DataplaneCommand>),
}

/// The actor that starts the data plane and keeps its state up to date.
pub struct Feeder {
    context: Arc<Context>,
    collections: [(ObjectKind, Informer); 4],
    policies: PolicySource,
    kubelet: Arc<KubeletContext>,
    /// MTU of pod interfaces.
    mtu: u16,
    /// The aliases in the Services that were sent.
    aliases: Mutex<Aliases>,
    /// The last logged reason why no data plane is running.
    last_error: Mutex<Option<String>>,
}

impl Feeder {
    /// Creates the actor, reading this node's pods from `kubelet`. Must be called within a Tokio runtime.
    pub fn new(context: Arc<Context>, api: &Api, kubelet: Arc<KubeletContext>) -> Self {
        let some =
            |kind: &'static Kind, which: &[_]| Informer::start(api.as_identity(ApiIdentity::Proxy), kind, "", which);
        let collections = [
            (ObjectKind::Service, kubelet.references.services().clone()),
            (ObjectKind::EndpointSlice, some(&kinds::endpoint_slice::ENDPOINT_SLICE, &[])),
            (ObjectKind::Pod, kubelet.pods.bound().clone()),
            (ObjectKind::Excluded, some(&kinds::node::NODE, &[("labelSelector", EXCLUDED)])),
        ];
        let policies = PolicySource::new(api, kubelet.clone(), context.routes.subscribe());
        let addresses: Vec<_> = context.config.addresses().iter().map(|address| address.ip()).collect();
        Self {
            mtu: pod_mtu(&addresses),
            context,
            collections,
            policies,
            kubelet,
            aliases: Mutex::default(),
            last_error: Mutex::default(),
        }
    }

    fn settings(&self) -> Settings {
        let config = &self.context.config;
        Settings { data_dir: config.data_dir.clone(), state_dir: config.state_dir.clone() }
    }

    /// Runs one connection until it fails or a full resync is due.
    async fn feed(&self) -> Result<Next, Error> {
        let mut members = self.context.feed.subscribe();
        members.wait_for(Option::is_some).await?;
        let link = launch::connected(&self.settings()).await;
        self.log_launch_error(link.as_ref().err());
        let link = link?;
        self.context.dataplane.notify_one();
        let (reports, mut orders) = link.split();
        let ended = tokio::select! {
            result = self.receive_reports(reports) => result,
            sent = self.send_updates(&mut orders, members) => sent,
            result = local_pods::run(&self.context, &self.kubelet) => result.map_err(Error::from),
            Err(error) = address_survey::run(&self.context, &self.kubelet) => Err(error),
        };
        self.context.paths.send_replace(None);
        ended.map(|()| Next::After(Duration::ZERO))
    }

    /// Logs a launch error unless it is the same as the last one.
    fn log_launch_error(&self, error: Option<&LaunchError>) {
        let message = error.map(|error| crate::errors::error_chain(error));
        let is_new = std::mem::replace(&mut *self.last_error.lock(), message.clone()) != message;
        if let (true, Some(error)) = (is_new, message) {
            warn!(
                error,
                "the data plane is not running, so Services and pods on other nodes are unreachable; retrying"
            );
        }
    }

    /// Handles the data plane's reports about peer paths and ports.
    async fn receive_reports(&self, mut reports: ReportReceiver) -> Result<(), Error> {
        while let Some(report) = reports.next().await? {
            match report {
                Report::Paths(paths) => {
                    let paths: BTreeMap<NodeId, bool> = paths.into_iter().collect();
                    self.context.paths.send_replace(Some(paths));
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
            self.kubelet.recorder.node(&self.context.name, "Warning", "IngressPortUnavailable", &message);
        }
    }

    async fn send_updates(
        &self,
        orders: &mut CommandSender,
        mut members: tokio::sync::watch::Receiver<Option<Arc<Feed>>>,
    ) -> Result<(), Error> {
        let end = Instant::now() + RESYNC_INTERVAL.mul_f64(rand::random_range(0.5..1.0));
        let known = members.borrow_and_update().clone();
        *self.aliases.lock() = self.aliases(known.as_deref());
        let mut sent = self.send_members(orders, None, known.clone()).await?;
        let mut changes = self.send_objects(orders, known.as_deref()).await?;
        let mut routes = self.context.routes.subscribe();
        let mut routed = routes.borrow_and_update().clone();
        if let Some(routes) = &routed {
            send_routes(orders, routes).await?;
        }
        info!("sent all Services to the data plane");
        let mut policies = self.policies.session();
        policies.set_feed(known.clone());
        loop {
            let [services, slices, pods, excluded] = &mut changes;
            let changed = async {
                tokio::select! {
                    changed = members.changed() => changed.map(|()| Update::Members).map_err(Error::from),
                    changed = routes.changed() => changed.map(|()| Update::Routes).map_err(Error::from),
                    keys = services.next() => Ok(Update::Objects(&self.collections[0], keys)),
                    keys = slices.next() => Ok(Update::Objects(&self.collections[1], keys)),
                    keys = pods.next() => Ok(Update::Objects(&self.collections[2], keys)),
                    keys = excluded.next() => Ok(Update::Objects(&self.collections[3], keys)),
                    sent = policies.next() => Ok(Update::Policies(sent)),
                }
            };
            let Ok(changed) = timeout_at(end, changed).await else { return Ok(()) };
            match changed? {
                Update::Routes => {
                    let Some(newest) = routes.borrow_and_update().clone() else { continue };
                    match &routed {
                        Some(before) => send_all(orders, changed_routes(before, &newest)).await?,
                        None => send_routes(orders, &newest).await?,
                    }
                    routed = Some(newest);
                }
                Update::Members => {
                    let known = members.borrow_and_update().clone();
                    sent = self.send_members(orders, sent, known.clone()).await?;
                    send(orders, pools(known.as_deref())).await?;
                    // The node's own address may now serve other load balancers.
                    let aliases = self.aliases(known.as_deref());
                    if std::mem::replace(&mut *self.aliases.lock(), aliases.clone()) != aliases {
                        return Ok(());
                    }
                    policies.set_feed(known.clone());
                }
                Update::Policies(sent) => send_all(orders, sent).await?,
                Update::Objects((kind, informer), keys) => {
                    send_all(orders, keys.into_iter().map(|key| self.order(*kind, informer, key))).await?;
                }
            }
        }
    }

    /// Sends the membership changes since `sent`, and returns the feed that the data plane now has.
    async fn send_members(
        &self,
        orders: &mut CommandSender,
        sent: Option<Arc<Feed>>,
        feed: Option<Arc<Feed>>,
    ) -> Result<Option<Arc<Feed>>, Error> {
        let Some((node, feed)) = feed.and_then(|feed| Some((self.node(&feed)?, feed))) else { return Ok(sent) };
        let other = |member: &Member| (member.id != self.context.id()).then(|| peer(member));
        let peers = match sent.and_then(|sent| feed.changed_since(&sent)) {
            Some(changed) => DataplaneCommand::SomePeers(changed.into_iter().filter_map(other).collect()),
            None => DataplaneCommand::Peers(feed.members.iter().map(Arc::as_ref).filter_map(other).collect()),
        };
        send_all(orders, [self.network(Some(&feed)), DataplaneCommand::Node(node), peers]).await?;
        Ok(Some(feed))
    }

    /// Sends all objects, and returns subscriptions to their later changes.
    async fn send_objects(&self, orders: &mut CommandSender, feed: Option<&Feed>) -> Result<[Changes; 4], Error> {
        for (_, informer) in &self.collections {
            informer.wait_synced().await;
        }
        let mut changes = self.collections.each_ref().map(|(_, informer)| informer.changes());
        send(orders, DataplaneCommand::Begin).await?;
        send_all(orders, [pools(feed), self.network(feed)]).await?;
        for ((kind, informer), changes) in self.collections.iter().zip(&mut changes) {
            send_all(orders, changes.take().into_iter().map(|key| self.order(*kind, informer, key))).await?;
        }
        send(orders, DataplaneCommand::Synced).await?;
        Ok(changes)
    }

    /// Builds the message that says how the members are connected.
    fn network(&self, feed: Option<&Feed>) -> DataplaneCommand {
        let Context { joined_network, config, .. } = &*self.context;
        let network =
            feed.and_then(|feed| joined_network.overlay(feed, feed.member(self.context.id())?, &config.relay));
        let object = ObjectRef { kind: ObjectKind::Network, namespace: String::new(), name: String::new() };
        DataplaneCommand::Object { object, json: network.and_then(|network| serde_json::to_vec(&network).ok()) }
    }

    fn aliases(&self, feed: Option<&Feed>) -> Aliases {
        feed.map(|feed| Aliases::of(feed, self.context.id())).unwrap_or_default()
    }

    fn order(&self, kind: ObjectKind, informer: &Informer, key: Key) -> DataplaneCommand {
        let json = informer.with_object(&key, |found| match kind {
            ObjectKind::Service => {
                Some(self.aliases.lock().apply(trimmed(found, self.context.config.allow_external_ips)))
            }
            ObjectKind::EndpointSlice => Some(trimmed(found, true)),
            ObjectKind::Pod => host_ports(found.value()).map(|ports| ports.write()),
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

    fn node(&self, feed: &Feed) -> Option<DataplaneNode> {
        let own = feed.member(self.context.id())?;
        let cluster = feed.cluster.as_ref()?;
        Some(DataplaneNode {
            id: own.id,
            name: self.context.name.clone(),
            zone: feed.measured_site(own).unwrap_or(&own.zone).to_owned(),
            pod_ranges: own.pod_ranges.iter().filter(|range| is_family_supported(range.addr())).copied().collect(),
            all_pod_ranges: cluster.pod_ranges.clone(),
            service_ranges: [&cluster.service_ranges[..], &feed.more_service_ranges[..]].concat(),
            dns: dns(feed).into_iter().filter(|address| is_family_supported(*address)).collect(),
            domain: cluster.domain.clone(),
            listen: self.context.config.pods_listen,
            mtu: self.mtu,
        })
    }
}

async fn send(orders: &mut CommandSender, order: DataplaneCommand) -> Result<(), Error> {
    send_all(orders, [order]).await
}

async fn send_all(orders: &mut CommandSender, all: impl IntoIterator<Item = DataplaneCommand>) -> Result<(), Error> {
    Ok(timeout(SEND_TIMEOUT, orders.send(all)).await??)
}

/// Builds the message with the load balancer address pools from the membership feed.
fn pools(feed: Option<&Feed>) -> DataplaneCommand {
    let pools = Pools::new(feed.map(|feed| feed.pools.clone()).unwrap_or_default());
    let object = ObjectRef { kind: ObjectKind::Pools, namespace: String::new(), name: String::new() };
    DataplaneCommand::Object { object, json: (!pools.is_empty()).then(|| pools.write()) }
}

/// Returns the cluster DNS addresses.
pub(crate) fn dns(feed: &Feed) -> Vec<IpAddr> {
    feed.cluster.as_ref().map(dns_addresses).unwrap_or_default()
}

/// Sends all routes and certificates. The data plane deletes any others.
async fn send_routes(orders: &mut CommandSender, routes: &Published) -> Result<(), Error> {
    send(orders, DataplaneCommand::BeginOf(ObjectKind::ROUTES.to_vec())).await?;
    send_all(orders, changed_routes(&Published::new(), routes)).await?;
    send(orders, DataplaneCommand::Synced).await
}

/// Returns the messages that update the routes from `old` to `new`.
fn changed_routes(old: &Published, new: &Published) -> Vec<DataplaneCommand> {
    // Policies are sent separately, after compilation.
    let all = changes(old, new).filter(|(object, _)| ObjectKind::ROUTES.contains(&object.kind));
    let all = all.map(|(object, json)| (object.clone(), json.map(|json| json.to_vec())));
    all.map(|(object, json)| DataplaneCommand::Object { object, json }).collect()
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
/// Service's `externalIPs` only if `external` is set.
fn trimmed(object: &Object, external: bool) -> Vec<u8> {
    // Voters write field names without escapes. A false positive only costs time.
    let may_have = |field: &str| object.json().contains(field);
    let claims = !external && may_have("externalIPs");
    if !claims && !may_have("managedFields") && !may_have("annotations") {
        return object.json().into();
    }
    let mut object = Value::clone(object.value());
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
        metadata.remove("annotations");
    }
    if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut).filter(|_| claims) {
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
