//! The control process's side of the data plane link. It keeps a data plane running and sends it the node, its peers
//! and the Services, in full at first and then incrementally.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ::api::kinds::{self, Kind};
use controllers::load_balancer::EXCLUDED;
use futures::future::BoxFuture;
use kubelet_agent::KubeletContext;
use kubelet_agent::events::Recorder;
use membership::{Member, NodeId};
use net_pod::dataplane::socket::{LinkOrders, LinkReports};
use net_pod::dataplane::wire::ObjectRef;
use net_pod::dataplane::{NodeFacts, ObjectKind, Order, PeerFacts, Report};
use net_pod::pod::{is_spoken, packet_size};
use net_pod::services::Pools;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{info, warn};

use super::host_ports::host_ports;
use super::launch::LaunchError;
use super::policy_source::PolicySource;
use super::{Settings, launch};
use crate::context::Context;
use crate::context::feed::{Feed, dns_addresses};
use crate::{context::Published, proxy::routes::changes};
use node_api::informer::{Changes, Key};
use node_api::{Api, Face, Informer, Object};
use supervisor::{Error, Next, Rules, Work};

/// Maximum interval between full resyncs, which repair missed updates. It is jittered, so nodes that started together
/// do not resync together.
const RETELL: Duration = Duration::from_secs(1200);

/// Timeout for sending the messages of one change. The data plane reads them as they arrive.
const ORDER_LIMIT: Duration = Duration::from_secs(10);

/// Returns the supervision settings for [`Feeder`].
pub fn rules() -> Rules<()> {
    let resync = Some((Duration::from_secs(30), vec![()]));
    Rules { name: "dataplane", deadline: RETELL + Duration::from_secs(60), resync }
}

/// A change to send to the data plane.
enum News<'a> {
    Members,
    Routes,
    Objects(&'a (ObjectKind, Informer), BTreeSet<Key>),
    Policies(Vec<Order>),
}

/// The actor that starts the data plane and keeps its state up to date.
pub struct Feeder {
    context: Arc<Context>,
    collections: [(ObjectKind, Informer); 4],
    policies: PolicySource,
    /// Records Events on this Node.
    events: Recorder,
    /// MTU of pod interfaces.
    mtu: u16,
    /// The last logged reason why no data plane is running.
    trouble: Mutex<Option<String>>,
}

impl Feeder {
    /// Creates the actor, reading this node's pods from `kubelet`. Must be called within a Tokio runtime.
    pub fn new(context: Arc<Context>, api: &Api, kubelet: Arc<KubeletContext>) -> Self {
        let some = |kind: &'static Kind, which: &[_]| Informer::start(api.of(Face::Proxy), kind, "", which);
        let collections = [
            (ObjectKind::Service, kubelet.references.services().clone()),
            (ObjectKind::EndpointSlice, some(&kinds::endpoint_slice::ENDPOINT_SLICE, &[])),
            (ObjectKind::Pod, kubelet.pods.bound().clone()),
            (ObjectKind::Excluded, some(&kinds::node::NODE, &[("labelSelector", EXCLUDED)])),
        ];
        let (events, policies) =
            (kubelet.recorder.clone(), PolicySource::new(api, kubelet, context.routes.subscribe()));
        let addresses: Vec<_> = context.config.addresses().iter().map(|address| address.ip()).collect();
        Self { mtu: packet_size(&addresses), context, collections, policies, events, trouble: Mutex::default() }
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
        self.tell_trouble(link.as_ref().err());
        let link = link?;
        self.context.dataplane.notify_one();
        let (reports, mut orders) = link.split();
        let ended = tokio::select! {
            heard = self.hear(reports) => heard,
            told = self.tell(&mut orders, members) => told,
        };
        self.context.paths.send_replace(None);
        ended.map(|()| Next::After(Duration::ZERO))
    }

    /// Logs a launch error unless it is the same as the last one.
    fn tell_trouble(&self, error: Option<&LaunchError>) {
        let words = error.map(|error| crate::errors::words(error));
        let news = std::mem::replace(&mut *self.trouble.lock(), words.clone()) != words;
        if let (true, Some(error)) = (news, words) {
            warn!(error, "the data plane is not running, so Services and pods on other nodes are unreachable; retrying");
        }
    }

    /// Handles the data plane's reports about peer paths and ports.
    async fn hear(&self, mut reports: LinkReports) -> Result<(), Error> {
        while let Some(report) = reports.next().await? {
            match report {
                Report::Paths(paths) => {
                    let paths: BTreeMap<NodeId, bool> = paths.into_iter().collect();
                    self.context.paths.send_replace(Some(paths));
                }
                Report::Ports(refused) => self.tell_ports(&refused),
                _ => {}
            }
        }
        Err("the data plane closed the connection".into())
    }

    /// Records a warning Event for each ingress port that could not be bound.
    fn tell_ports(&self, refused: &[(u16, String)]) {
        for (port, why) in refused {
            let message = format!("Ingresses and Gateways are not served at port {port} of this node: {why}");
            self.events.node(&self.context.name, "Warning", "IngressPortUnavailable", &message);
        }
    }

    async fn tell(
        &self,
        orders: &mut LinkOrders,
        mut members: tokio::sync::watch::Receiver<Option<Arc<Feed>>>,
    ) -> Result<(), Error> {
        let end = Instant::now() + RETELL.mul_f64(rand::random_range(0.5..1.0));
        let known = members.borrow_and_update().clone();
        let mut told = self.tell_members(orders, None, known.clone()).await?;
        let mut changes = self.tell_all(orders, known.as_deref()).await?;
        let mut routes = self.context.routes.subscribe();
        let mut routed = routes.borrow_and_update().clone();
        if let Some(routes) = &routed {
            tell_routes(orders, routes).await?;
        }
        info!("sent all Services to the data plane");
        let mut policies = self.policies.tell();
        policies.set_dns(known.as_deref().map(dns).unwrap_or_default());
        loop {
            let [services, slices, pods, excluded] = &mut changes;
            let changed = async {
                tokio::select! {
                    changed = members.changed() => changed.map(|()| News::Members).map_err(Error::from),
                    changed = routes.changed() => changed.map(|()| News::Routes).map_err(Error::from),
                    keys = services.next() => Ok(News::Objects(&self.collections[0], keys)),
                    keys = slices.next() => Ok(News::Objects(&self.collections[1], keys)),
                    keys = pods.next() => Ok(News::Objects(&self.collections[2], keys)),
                    keys = excluded.next() => Ok(News::Objects(&self.collections[3], keys)),
                    told = policies.next() => Ok(News::Policies(told)),
                }
            };
            let Ok(changed) = timeout_at(end, changed).await else { return Ok(()) };
            match changed? {
                News::Routes => {
                    let Some(newest) = routes.borrow_and_update().clone() else { continue };
                    match &routed {
                        Some(before) => send_all(orders, changed_routes(before, &newest)).await?,
                        None => tell_routes(orders, &newest).await?,
                    }
                    routed = Some(newest);
                }
                News::Members => {
                    let known = members.borrow_and_update().clone();
                    told = self.tell_members(orders, told, known.clone()).await?;
                    send(orders, pools(known.as_deref())).await?;
                    policies.set_dns(known.as_deref().map(dns).unwrap_or_default());
                }
                News::Policies(told) => send_all(orders, told).await?,
                News::Objects((kind, informer), keys) => {
                    send_all(orders, keys.into_iter().map(|key| self.order(*kind, informer, key))).await?;
                }
            }
        }
    }

    /// Sends the membership changes since `sent`, and returns the feed that the data plane now has.
    async fn tell_members(
        &self,
        orders: &mut LinkOrders,
        told: Option<Arc<Feed>>,
        feed: Option<Arc<Feed>>,
    ) -> Result<Option<Arc<Feed>>, Error> {
        let Some((node, feed)) = feed.and_then(|feed| Some((self.node(&feed)?, feed))) else { return Ok(told) };
        let other = |member: &Member| (member.id != self.context.id()).then(|| peer(member));
        let peers = match told.and_then(|told| feed.changed_since(&told)) {
            Some(changed) => Order::SomePeers(changed.into_iter().filter_map(other).collect()),
            None => Order::Peers(feed.members.iter().map(Arc::as_ref).filter_map(other).collect()),
        };
        send_all(orders, [Order::Node(node), peers]).await?;
        Ok(Some(feed))
    }

    /// Sends all objects, and returns subscriptions to their later changes.
    async fn tell_all(&self, orders: &mut LinkOrders, feed: Option<&Feed>) -> Result<[Changes; 4], Error> {
        for (_, informer) in &self.collections {
            informer.wait_synced().await;
        }
        let mut changes = self.collections.each_ref().map(|(_, informer)| informer.changes());
        send(orders, Order::Begin).await?;
        send(orders, pools(feed)).await?;
        for ((kind, informer), changes) in self.collections.iter().zip(&mut changes) {
            send_all(orders, changes.take().into_iter().map(|key| self.order(*kind, informer, key))).await?;
        }
        send(orders, Order::Synced).await?;
        Ok(changes)
    }

    fn order(&self, kind: ObjectKind, informer: &Informer, key: Key) -> Order {
        let json = informer.look(&key, |found| match kind {
            ObjectKind::Service => Some(trimmed(found, self.context.config.allow_external_ips)),
            ObjectKind::EndpointSlice => Some(trimmed(found, true)),
            ObjectKind::Pod => host_ports(found.value()).map(|ports| ports.write()),
            ObjectKind::Excluded => Some(Vec::new()),
            // Not an API object; see `pools`.
            ObjectKind::Pools => None,
            // Produced by the policy compiler.
            ObjectKind::PodRules | ObjectKind::PolicyMember => None,
            // Sent separately.
            ObjectKind::Route | ObjectKind::Certificate | ObjectKind::ClusterPolicy => None,
        });
        let (namespace, name) = key;
        Order::Object { object: ObjectRef { kind, namespace, name }, json: json.flatten() }
    }

    fn node(&self, feed: &Feed) -> Option<NodeFacts> {
        let own = feed.member(self.context.id())?;
        let cluster = feed.cluster.as_ref()?;
        Some(NodeFacts {
            id: own.id,
            name: self.context.name.clone(),
            zone: own.zone.clone(),
            pod_ranges: own.pod_ranges.iter().filter(|range| is_spoken(range.addr())).copied().collect(),
            all_pod_ranges: cluster.pod_ranges.clone(),
            service_ranges: [&cluster.service_ranges[..], &feed.more_service_ranges[..]].concat(),
            dns: dns(feed).into_iter().filter(|address| is_spoken(*address)).collect(),
            domain: cluster.domain.clone(),
            listen: self.context.config.pods_listen,
            mtu: self.mtu,
        })
    }
}

async fn send(orders: &mut LinkOrders, order: Order) -> Result<(), Error> {
    send_all(orders, [order]).await
}

async fn send_all(orders: &mut LinkOrders, all: impl IntoIterator<Item = Order>) -> Result<(), Error> {
    Ok(timeout(ORDER_LIMIT, orders.send(all)).await??)
}

/// Builds the message with the load balancer address pools from the membership feed.
fn pools(feed: Option<&Feed>) -> Order {
    let pools = Pools::new(feed.map(|feed| feed.pools.clone()).unwrap_or_default());
    let object = ObjectRef { kind: ObjectKind::Pools, namespace: String::new(), name: String::new() };
    Order::Object { object, json: (!pools.is_empty()).then(|| pools.write()) }
}

/// Returns the cluster DNS addresses.
pub(crate) fn dns(feed: &Feed) -> Vec<IpAddr> {
    feed.cluster.as_ref().map(dns_addresses).unwrap_or_default()
}

/// Sends all routes and certificates. The data plane deletes any others.
async fn tell_routes(orders: &mut LinkOrders, routes: &Published) -> Result<(), Error> {
    send(orders, Order::BeginOf(ObjectKind::ROUTES.to_vec())).await?;
    send_all(orders, changed_routes(&Published::new(), routes)).await?;
    send(orders, Order::Synced).await
}

/// Returns the messages that update the routes from `old` to `new`.
fn changed_routes(old: &Published, new: &Published) -> Vec<Order> {
    // Policies are sent separately, after compilation.
    let all = changes(old, new).filter(|(object, _)| ObjectKind::ROUTES.contains(&object.kind));
    let all = all.map(|(object, json)| (object.clone(), json.map(|json| json.to_vec())));
    all.map(|(object, json)| Order::Object { object, json }).collect()
}

fn peer(member: &Member) -> PeerFacts {
    PeerFacts {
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
