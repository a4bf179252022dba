//! Serves cluster DNS on the DNS addresses that every node has on `lo`. `dns::Zone` computes the responses. Other names
//! are forwarded to the host's name servers (resolv.conf(5)).
//!
//! The server leaves port 53 to other programs. The Services table redirects the queries to it (ADR 144).

mod metrics;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ::dns::{Change, Custom, Object, Server, ServerConfig, SharedZone, Upstream, Zone};
use api_json::Value;
use dataplane::objects::custom_dns::{self, CustomDns};
use dataplane::objects::node_names::{self, NodeNames};
use dataplane::state::{DNS_SERVER_PORT, DataPlaneState, Follower};
use futures::future::BoxFuture;
use net_pod::dataplane::{DataplaneNode, ObjectKind};
use net_pod::services::{DNS_PORT, host_routes};
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tracing::warn;

use self::metrics::MetricsPort;

/// Resync interval. Another process may have removed the addresses from `lo` or changed the name servers.
const PERIOD: Duration = Duration::from_secs(30);

/// The host's resolver configuration.
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Supervision settings for [`Dns`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "dns", deadline: Duration::from_secs(30), resync: Some((PERIOD, vec![()])) }
}

/// The actor that runs the cluster DNS server.
pub(crate) struct Dns {
    state: Arc<DataPlaneState>,
    serving: Mutex<Option<Serving>>,
}

struct Serving {
    addresses: Vec<IpAddr>,
    domain: String,
    server: Server,
    metrics_port: MetricsPort,
}

impl Dns {
    pub(crate) fn new(state: Arc<DataPlaneState>) -> Self {
        Self { state, serving: Mutex::default() }
    }

    /// Starts the server once the state is synced, and applies changes to the zone.
    pub(crate) async fn reconcile(&self) -> Result<Next, Error> {
        let Some(node) = self.state.node() else { return Ok(Next::Done) };

        // Before the state is synced, the server could wrongly return NXDOMAIN. Clients retry if there is no response.
        if !*self.state.synced.borrow() {
            return Ok(Next::Done);
        }
        if self.state.is_suspended() {
            Self::remove(&node).await;
            return Ok(Next::Done);
        }

        let result = self.serve(&node).await;
        self.state.set_error("dns", result.as_ref().err().map(|error| node_base::errors::error_chain(error.as_ref())));
        result?;
        Ok(Next::Done)
    }

    /// Starts a server if none is running for the node's DNS addresses and domain, and brings its upstream servers and
    /// zone up to date.
    async fn serve(&self, node: &DataplaneNode) -> Result<(), Error> {
        let upstream = upstream(&node.dns).await;

        let mut current = self.serving.lock().await;
        let is_current = |serving: &&mut Serving| serving.addresses == node.dns && serving.domain == node.domain;
        let serving = match current.as_mut().filter(is_current) {
            Some(serving) => {
                add_addresses(node).await?;
                serving
            }
            None => current.insert(self.start(node, &upstream).await?),
        };

        serving.metrics_port.sync(&self.state, &serving.server);
        serving.server.set_upstream(&upstream);
        self.update_zone(&serving.server.zone());
        Ok(())
    }

    /// Starts a server with a complete zone on [`DNS_SERVER_PORT`], or on port 53 if that is taken. Publishes the port
    /// for the Services table's redirect.
    async fn start(&self, node: &DataplaneNode, upstream: &Upstream) -> Result<Serving, Error> {
        let zone = SharedZone::new(Zone::new(&node.domain));
        // The new zone is empty, and an earlier one may have consumed the changes.
        self.state.mark_all_changed(Follower::Dns);
        self.update_zone(&zone);

        let listen = |port| {
            let listen = node.dns.iter().map(|address| SocketAddr::new(*address, port)).collect();
            let config = ServerConfig { listen, domain: node.domain.clone(), upstream: upstream.clone() };
            Server::start_on(config, zone.clone())
        };

        add_addresses(node).await?;

        let server = match listen(DNS_SERVER_PORT).await {
            Err(error) if error.is_taken() => {
                warn!("port {DNS_SERVER_PORT} is in use, so cluster DNS takes port {DNS_PORT} from other programs");
                self.state.dns_port.send_if_modified(|port| port.take().is_some());
                listen(DNS_PORT).await?
            }
            started => {
                self.state.dns_port.send_if_modified(|port| port.replace(DNS_SERVER_PORT).is_none());
                started?
            }
        };

        let metrics_port = MetricsPort::default();
        Ok(Serving { addresses: node.dns.clone(), domain: node.domain.clone(), server, metrics_port })
    }

    /// Returns the upstream servers that clients' queries fail on.
    pub(crate) async fn failing_upstreams(&self) -> Vec<SocketAddr> {
        self.serving.lock().await.as_ref().map(|serving| serving.server.failing_upstreams()).unwrap_or_default()
    }

    /// Stops the server after it has answered the queries that it has received. The actor must have stopped.
    pub(crate) async fn shutdown(&self) {
        let serving = self.serving.lock().await.take();
        if let Some(serving) = serving {
            serving.server.shutdown().await;
        }
    }

    /// Applies pending changes to the zone.
    fn update_zone(&self, zone: &SharedZone) {
        for (object, json) in self.state.take_changed(Follower::Dns) {
            let kind = match object.kind {
                ObjectKind::Service => Object::Service,
                ObjectKind::EndpointSlice => Object::EndpointSlice,
                _ if object == custom_dns::object() => {
                    set_custom(zone, json.as_deref());
                    continue;
                }
                _ if object == node_names::object() => {
                    set_nodes(zone, json.as_deref());
                    continue;
                }
                _ => continue,
            };

            match json.map(|json| serde_json::from_slice::<Value>(&json)).transpose() {
                Ok(value) => zone.apply(Change {
                    kind,
                    namespace: &object.namespace,
                    name: &object.name,
                    object: value.as_ref(),
                }),
                Err(error) => {
                    warn!(%error, object = object.name, "failed to parse an object; keeping its DNS records unchanged")
                }
            }
        }
    }

    /// Removes the DNS addresses from `lo`.
    pub(crate) async fn remove(node: &DataplaneNode) {
        let addresses = node.dns.clone();
        let removed = tokio::task::spawn_blocking(move || host_routes::remove_local_addresses(&addresses)).await;
        if let Err(error) = removed.map_err(std::io::Error::other).flatten() {
            warn!(%error, "failed to remove the DNS addresses");
        }
    }
}

async fn add_addresses(node: &DataplaneNode) -> Result<(), Error> {
    let addresses = node.dns.clone();
    Ok(tokio::task::spawn_blocking(move || host_routes::add_local_addresses(&addresses)).await??)
}

fn set_nodes(zone: &SharedZone, json: Option<&[u8]>) {
    match json.map(serde_json::from_slice::<NodeNames>).transpose() {
        Ok(names) => zone.set_nodes(names.unwrap_or_default()),
        Err(error) => warn!(%error, "failed to parse the nodes' names; keeping their DNS records unchanged"),
    }
}

fn set_custom(zone: &SharedZone, json: Option<&[u8]>) {
    let files = json.map(|json| serde_json::from_slice::<CustomDns>(json).unwrap_or_default().corefiles);
    match files.as_ref().map(Custom::parse).transpose() {
        Ok(parsed) => zone.set_custom(parsed.map(|(custom, _)| custom)),
        Err((key, error)) => {
            warn!(key, error, "ConfigMap coredns-custom is invalid; keeping the previous DNS settings")
        }
    }
}

async fn upstream(cluster_dns: &[IpAddr]) -> Upstream {
    match tokio::fs::read_to_string(RESOLV_CONF).await {
        Ok(text) => Upstream::from_resolv_conf(&text, cluster_dns),
        // Without the file, the host has no upstream servers either.
        Err(_) => Upstream::default(),
    }
}

impl Work for Dns {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.reconcile())
    }
}
