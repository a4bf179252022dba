//! Keeps the kernel's Services table in sync with the data plane state. `net::services::Table` computes the rules.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use ipnet::IpNet;
use net_cluster::NodeId;
use net_pod::announce::Wanted;
use net_pod::dataplane::{NodeFacts, ObjectKind};
use net_pod::pod::admit_loopback;
use net_pod::services::conntrack::Conntrack;
use net_pod::services::{Facts, HostPorts, Nft, NftError, ObjectKey, Pools, Proxy, Service, Slice, Table, Topology};
use tokio::sync::{Mutex, OnceCell};
use tracing::{info, warn};

use super::announcer::Announcer;
use super::health::HealthChecks;
use super::knowledge::{Follower, Knowledge};
use super::overlay::overlay_addresses;
use crate::proxy::routes::ExcludedNodes;
use supervisor::{Error, Next, Rules, Work};

/// Interval for checking that the table still exists. Other software may flush all rules.
const LOOK_PERIOD: Duration = Duration::from_secs(10);

/// Supervision settings for [`Services`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "services", deadline: Duration::from_secs(120), resync: Some((LOOK_PERIOD, vec![()])) }
}

/// The actor that programs Services into nftables.
pub(crate) struct Services {
    knowledge: Arc<Knowledge>,
    proxy: Mutex<Option<Serving>>,
    /// When the table was last checked in the kernel.
    looked: parking_lot::Mutex<Option<Instant>>,
    /// Nodes whose connections were reset.
    reset: parking_lot::Mutex<BTreeSet<NodeId>>,
    health: HealthChecks,
    announcer: Announcer,
    /// Whether the kernel supports `nft_socket`. Probed once.
    knows_listeners: OnceCell<bool>,
}

struct Serving {
    node: NodeFacts,
    proxy: Proxy,
}

impl Services {
    pub(crate) fn new(knowledge: Arc<Knowledge>) -> Self {
        Self {
            announcer: Announcer::new(knowledge.clone()),
            knowledge,
            proxy: Mutex::default(),
            looked: Default::default(),
            reset: Default::default(),
            health: HealthChecks::default(),
            knows_listeners: OnceCell::new(),
        }
    }

    async fn sync(&self) -> Result<Next, Error> {
        let Some(node) = self.knowledge.node().filter(|_| *self.knowledge.synced.borrow()) else {
            return Ok(Next::Done);
        };
        let mut serving = self.proxy.lock().await;
        let facts = Facts { knows_listeners: self.knows_listeners().await, pools: self.pools(), ..facts(&node) };
        if serving.as_ref().is_none_or(|serving| serving.node != node || *serving.proxy.table.facts() != facts) {
            self.knowledge.all_changed(Follower::Services);
            let table = Table::new(facts, around(&node));
            *serving = Some(Serving { node, proxy: Proxy::new(table, Nft::default()) });
        }
        let Some(Serving { proxy, node }) = serving.as_mut() else { return Ok(Next::Done) };
        self.tell(&mut proxy.table);
        let outcome = self.put_in_force(proxy).await;
        *self.knowledge.served.lock() = (proxy.table.services(), proxy.table.elements());
        self.knowledge.trouble("services", outcome.as_ref().err().map(|error| crate::errors::words(error)));
        outcome?;
        let announced = self.announcer.keep(node, &self.announced(node, &proxy.table));
        self.knowledge.trouble("load balancers", announced.err().map(|error| error.to_string()));
        for pod in proxy.table.local_pods() {
            match admit_loopback(pod) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
                _ => {}
            }
        }
        self.health.serve(proxy.table.health_checks()).await;
        self.reset_flows().await;
        Ok(Next::Done)
    }

    /// Returns the load balancer addresses, each with the nodes that can serve it.
    fn announced(&self, node: &NodeFacts, table: &Table) -> Vec<Wanted> {
        let (mut wanted, object) = (table.announced(), ExcludedNodes::object());
        if wanted.is_empty() {
            return wanted;
        }
        if let Some((_, json)) = self.knowledge.objects(object.kind, &object.namespace).pop() {
            let excluded: ExcludedNodes = serde_json::from_slice(&json).unwrap_or_default();
            let nodes = self.knowledge.peers().into_iter().map(|peer| peer.name).chain([node.name.clone()]).collect();
            excluded.restrict(&mut wanted, &table.gateway_addresses(), &nodes);
        }
        wanted
    }

    async fn knows_listeners(&self) -> bool {
        let ask = async || {
            let knows = Nft::default().knows_listeners().await;
            if !knows {
                warn!(
                    "the kernel lacks nft_socket: a load balancer may take over ports that processes use on \
                     this node's own address"
                );
            }
            knows
        };
        *self.knows_listeners.get_or_init(ask).await
    }

    fn pools(&self) -> Pools {
        let told = self.knowledge.objects(ObjectKind::Pools, "").pop();
        let pools = told.map(|(_, json)| Pools::read(&json)).transpose();
        pools
            .inspect_err(|error| warn!(%error, "failed to parse the address pools; serving no load balancer addresses"))
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    async fn put_in_force(&self, proxy: &mut Proxy) -> Result<usize, NftError> {
        // Use half the interval, so that every periodic resync checks even if changes triggered runs in between.
        let due = self.looked.lock().is_none_or(|at| at.elapsed() >= LOOK_PERIOD / 2);
        if due {
            proxy.look().await?;
            *self.looked.lock() = Some(Instant::now());
        }
        proxy.sync().await
    }

    /// Resets connections to nodes that became unreachable since the last call, so that their clients do not hang.
    async fn reset_flows(&self) {
        let withdrawn = self.knowledge.withdrawn.borrow().clone();
        let before = std::mem::replace(&mut *self.reset.lock(), withdrawn.clone());
        let new: BTreeSet<NodeId> = withdrawn.difference(&before).copied().collect();
        if new.is_empty() {
            return;
        }
        let dead = self.knowledge.peers().into_iter().filter(|peer| new.contains(&peer.id));
        let ranges: Vec<IpNet> = dead.flat_map(|peer| peer.pod_ranges).collect();
        let reset = tokio::task::spawn_blocking(move || Conntrack::open()?.reset(&ranges)).await;
        match reset.map_err(std::io::Error::other).flatten() {
            Ok(flows) => info!(flows, nodes = ?new, "reset connections to unreachable nodes"),
            Err(error) => warn!(%error, "failed to reset connections to unreachable nodes"),
        }
    }

    /// Applies pending changes to the table.
    fn tell(&self, table: &mut Table) {
        for (object, json) in self.knowledge.take_changed(Follower::Services) {
            let key = ObjectKey::new(&object.namespace, &object.name);
            let read = match object.kind {
                ObjectKind::Pools | ObjectKind::Excluded => continue,
                ObjectKind::Service => read(json, Service::read).map(|one| table.set_service(key, one)),
                ObjectKind::EndpointSlice => read(json, Slice::read).map(|one| table.set_slice(key, one)),
                ObjectKind::Pod => read(json, HostPorts::read).map(|one| table.set_pod(key, one)),
                _ => continue,
            };
            if let Err(error) = read {
                warn!(%error, object = %object.name, namespace = %object.namespace, "failed to parse an object; keeping its previous version");
            }
        }
        let withdrawn = self.knowledge.withdrawn.borrow().clone();
        let peers = self.knowledge.peers();
        let dead: BTreeSet<_> =
            peers.into_iter().filter(|peer| withdrawn.contains(&peer.id)).map(|peer| peer.name).collect();
        table.set_dead(dead);
        table.set_dns_port(*self.knowledge.dns_port.borrow());
    }

    /// Deletes the table from the kernel.
    pub(crate) async fn remove() -> Result<(), Error> {
        Ok(Nft::default().remove().await?)
    }
}

fn read<T, E>(json: Option<Vec<u8>>, read: impl Fn(&[u8]) -> Result<Option<T>, E>) -> Result<Option<T>, E> {
    json.map_or(Ok(None), |json| read(&json))
}

pub(crate) fn facts(node: &NodeFacts) -> Facts {
    Facts {
        own_pods: node.pod_ranges.clone(),
        all_pods: node.all_pod_ranges.clone(),
        services: node.service_ranges.clone(),
        overlay: overlay_addresses(node),
        own_services: node.dns.clone(),
        ..Facts::default()
    }
}

fn around(node: &NodeFacts) -> Topology {
    Topology { node: node.name.clone(), zone: node.zone.clone(), dead: BTreeSet::new() }
}

impl Work for Services {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.sync())
    }
}
