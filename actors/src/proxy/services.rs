//! Keeps the kernel's Services table in sync with the data plane state. `net_pod::services::Table` computes the rules.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Once};
use std::time::Duration;

use dataplane::objects::cluster_object;
use dataplane::proxy::announcer::Announcer;
use dataplane::proxy::health_check::HealthChecks;
use dataplane::state::{DataPlaneState, Follower, TableSize};
use futures::future::BoxFuture;
use ingress_core::Source;
use ingress_core::ingress::PORTS;
use ipnet::IpNet;
use net_pod::announce::ServiceAddress;
use net_pod::dataplane::{DataplaneNode, ObjectKind};
use net_pod::ruleset::Part;
use net_pod::services::conntrack::{self, Conntrack};
use net_pod::services::{
    Forwards, HostPorts, Nft, NftError, NodeNetwork, ObjectKey, Pools, Proxy, Service, Slice, Table, Topology,
};
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::{Mutex, OnceCell};
use tracing::{debug, warn};

use super::connections::endpoint_ranges;
use super::overlay::overlay_addresses;
use crate::proxy::routes::ExcludedNodes;

/// Interval at which the announcer reads the links again, and the health checks learn that this actor still runs.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);

/// Supervision settings for [`Services`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "services", deadline: Duration::from_secs(120), resync: Some((RESYNC_INTERVAL, vec![()])) }
}

/// The actor that programs Services into nftables.
pub(crate) struct Services {
    state: Arc<DataPlaneState>,
    proxy: Mutex<Option<Serving>>,
    /// The nodes from which connection attempts were redirected.
    redirected: parking_lot::Mutex<BTreeSet<String>>,
    health: HealthChecks,
    announcer: Announcer,
    conntrack_configured: Once,
    /// Whether the kernel supports `nft_socket`. Probed once.
    supports_socket_match: OnceCell<bool>,
    supports_address_rewrite: OnceCell<bool>,
}

struct Serving {
    node: DataplaneNode,
    proxy: Proxy,
}

impl Services {
    pub(crate) fn new(state: Arc<DataPlaneState>) -> Self {
        Self {
            announcer: Announcer::new(state.clone()),
            state,
            proxy: Mutex::default(),
            redirected: Default::default(),
            health: HealthChecks::default(),
            conntrack_configured: Once::new(),
            supports_socket_match: OnceCell::new(),
            supports_address_rewrite: OnceCell::new(),
        }
    }

    /// Writes the Services table to the kernel, and then updates what depends on it: announced addresses, health checks
    /// and connection attempts. During a suspension, isolates the pods instead.
    async fn sync(&self) -> Result<Next, Error> {
        let Some(node) = self.state.node() else { return Ok(Next::Done) };
        if !*self.state.synced.borrow() {
            return Ok(Next::Done);
        }

        let mut serving = self.proxy.lock().await;
        if self.state.is_suspended() {
            *serving = None;
            self.announcer.reconcile(&node, &[]).await?;
            net_pod::suspend::isolate_pods().await?;
            return Ok(Next::Done);
        }

        let node_network = NodeNetwork {
            supports_socket_match: self.supports_socket_match().await,
            supports_address_rewrite: self.supports_address_rewrite().await,
            pools: self.pools(),
            ..node_network(&node)
        };
        let is_current =
            |serving: &Serving| serving.node == node && *serving.proxy.table.node_network() == node_network;
        if !serving.as_ref().is_some_and(is_current) {
            // The new table is empty, so it needs every object and not only the pending changes.
            self.state.mark_all_changed(Follower::Services);
            let table = Table::new(node_network, topology(&node));
            *serving = Some(Serving { node, proxy: Proxy::new(table, Nft::default()) });
        }
        let Some(Serving { proxy, node }) = serving.as_mut() else { return Ok(Next::Done) };

        let unreachable = self.state.unreachable_nodes();
        let impaired = self.state.impaired_nodes();
        let avoided = &unreachable | &impaired;
        proxy.table.set_dead(unreachable);
        proxy.table.set_impaired(impaired);
        proxy.table.set_cut_off(self.state.cut_off.borrow().clone());
        self.update_table(&mut proxy.table);
        let outcome = self.apply(proxy).await;
        *self.state.table_size.lock() =
            TableSize { services: proxy.table.services(), elements: proxy.table.elements() };
        self.state.set_error("services", outcome.as_ref().err().map(|error| node_base::errors::error_chain(error)));
        outcome?;

        // Announce an address only now that the kernel has its rules. Otherwise it would attract traffic that is
        // dropped.
        let announced = self.announcer.reconcile(node, &self.announced(node, &proxy.table)).await;
        self.state.set_error("load balancers", announced.err().map(|error| error.to_string()));

        self.health.synced(proxy.table.health_checks());

        // The settings exist only once the table has made the kernel load conntrack.
        self.conntrack_configured.call_once(|| {
            if let Err(error) = conntrack::configure() {
                warn!(%error, "failed to set the conntrack timeouts and table size; the kernel's defaults apply");
            }
        });
        self.redirect_attempts(avoided).await;
        Ok(Next::Done)
    }

    /// Returns the load balancer addresses, each with the nodes that can serve it.
    fn announced(&self, node: &DataplaneNode, table: &Table) -> Vec<ServiceAddress> {
        let mut requested = table.announced();
        if requested.is_empty() {
            return requested;
        }

        let object = ExcludedNodes::object();
        if let Some((_, json)) = self.state.objects(object.kind, &object.namespace).pop() {
            let excluded: ExcludedNodes = serde_json::from_slice(&json).unwrap_or_default();
            let nodes = self.state.peers().into_iter().map(|peer| peer.name).chain([node.name.clone()]).collect();
            excluded.restrict(&mut requested, &table.gateway_addresses(), &nodes);
        }
        requested
    }

    async fn supports_socket_match(&self) -> bool {
        let probe = async || {
            let is_supported = Nft::default().supports_socket_match().await;
            if !is_supported {
                warn!(
                    "the kernel lacks nft_socket: a load balancer may take over ports that processes use on \
                     this node's own address"
                );
            }
            is_supported
        };
        *self.supports_socket_match.get_or_init(probe).await
    }

    async fn supports_address_rewrite(&self) -> bool {
        let probe = async || {
            let is_supported = Nft::default().supports_address_rewrite().await;
            if !is_supported {
                warn!(
                    "the kernel rejects rules that rewrite packets: NodePorts and host ports do not work on localhost"
                );
            }
            is_supported
        };
        *self.supports_address_rewrite.get_or_init(probe).await
    }

    fn pools(&self) -> Pools {
        let Some((_, json)) = self.state.objects(ObjectKind::Pools, "").pop() else { return Pools::default() };

        Pools::read(&json).unwrap_or_else(|error| {
            warn!(%error, "failed to parse the address pools; serving no load balancer addresses");
            Pools::default()
        })
    }

    async fn apply(&self, proxy: &mut Proxy) -> Result<usize, NftError> {
        if self.state.take_suspect(Part::Services) {
            proxy.invalidate();
        }
        if self.state.take_suspect(Part::Docker) {
            proxy.admit_through_docker().await;
        }

        proxy.sync().await
    }

    /// Lets clients that are still connecting to a newly avoided node try another. Established connections stay.
    async fn redirect_attempts(&self, avoided: BTreeSet<String>) {
        let before = std::mem::replace(&mut *self.redirected.lock(), avoided.clone());
        let new = &avoided - &before;
        if new.is_empty() {
            return;
        }

        let ranges: Vec<IpNet> =
            self.state.peers().iter().filter(|peer| new.contains(&peer.name)).flat_map(endpoint_ranges).collect();
        let redirected = tokio::task::spawn_blocking(move || Conntrack::open()?.redirect_attempts(&ranges)).await;
        match redirected.map_err(std::io::Error::other).flatten() {
            Ok(attempts) => debug!(attempts, nodes = ?new, "redirected connection attempts from avoided nodes"),
            Err(error) => warn!(%error, "failed to redirect connection attempts from avoided nodes"),
        }
    }

    /// Applies pending changes to the table.
    fn update_table(&self, table: &mut Table) {
        for (object, json) in self.state.take_changed(Follower::Services) {
            let key = ObjectKey::new(&object.namespace, &object.name);
            let parsed = match object.kind {
                ObjectKind::Pools | ObjectKind::Excluded => continue,
                ObjectKind::Route if object == cluster_object() => {
                    table.set_shared_ports(shared_ports(json.as_deref()));
                    continue;
                }
                ObjectKind::Route => read(json, Forwards::read).map(|forwards| table.set_forwards(key, forwards)),
                ObjectKind::Service => read(json, Service::read).map(|service| table.set_service(key, service)),
                // A Gateway can forward to a headless Service.
                ObjectKind::EndpointSlice => read(json, Slice::read_any).map(|slice| table.set_slice(key, slice)),
                ObjectKind::Pod => read(json, HostPorts::read).map(|ports| table.set_pod(key, ports)),
                _ => continue,
            };

            if let Err(error) = parsed {
                warn!(%error, object = %object.name, namespace = %object.namespace, "failed to parse an object; keeping its previous version");
            }
        }

        table.set_dns_port(*self.state.dns_port.borrow());
    }

    /// Deletes the table from the kernel.
    pub(crate) async fn remove() -> Result<(), Error> {
        Ok(Nft::default().remove().await?)
    }
}

/// Returns the node ports that the cluster-wide source shares between the ingress proxy and Traefik.
fn shared_ports(json: Option<&[u8]>) -> BTreeSet<SocketAddr> {
    let shared = json.and_then(|json| Source::decode(json).ok()?.settings?.shared_ports).unwrap_or_default();
    shared.addresses.iter().flat_map(|ip| PORTS.map(|port| SocketAddr::new(*ip, port))).collect()
}

fn read<T, E>(json: Option<Vec<u8>>, read: impl Fn(&[u8]) -> Result<Option<T>, E>) -> Result<Option<T>, E> {
    json.map_or(Ok(None), |json| read(&json))
}

pub(crate) fn node_network(node: &DataplaneNode) -> NodeNetwork {
    NodeNetwork {
        own_pods: node.pod_ranges.clone(),
        all_pods: node.all_pod_ranges.clone(),
        services: node.service_ranges.clone(),
        overlay: overlay_addresses(node),
        own_services: node.dns.clone(),
        ..NodeNetwork::default()
    }
}

fn topology(node: &DataplaneNode) -> Topology {
    Topology { node: node.name.clone(), zone: node.zone.clone(), ..Topology::default() }
}

impl Work for Services {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.sync())
    }
}
