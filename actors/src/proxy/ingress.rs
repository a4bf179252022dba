//! Runs the ingress proxy, which forwards external requests to pods using the data plane's own view of node
//! reachability. Without routes it holds no state and listens on no port.

mod backends;
mod cluster_addresses;
pub(crate) mod observe;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api_json::Value;
use backends::Backends;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_addresses::ClusterAddresses;
use futures::future::BoxFuture;
use ingress_proxy::{Certificates, Observer, Proxy};
use ingress_routes::{Name, Source, TableBuilder};
use ipnet::IpNet;
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use net_pod::services::{GATEWAY_PORT, HostPorts, PROXY_MARK, Protocol, Topology};
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tracing::warn;

use super::state::{DataPlaneState, Follower};

/// Interval between attempts to bind a port that is in use.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Time allowed for in-flight requests at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Supervision settings for [`Ingress`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "ingress", deadline: Duration::from_secs(60), resync: None }
}

/// The actor that configures the ingress proxy.
pub(crate) struct Ingress {
    state: Arc<DataPlaneState>,
    proxy: Proxy,
    config: Mutex<ProxyConfig>,
}

#[derive(Default)]
struct ProxyConfig {
    sources: TableBuilder,
    certificates: Certificates,
    backends: Backends,
    cluster_addresses: ClusterAddresses,
    /// Ports used by this node's host-network pods.
    pods: BTreeMap<ObjectRef, BTreeSet<u16>>,
    /// Ports that could not be bound at the last attempt.
    unavailable: Vec<(u16, String)>,
    topology: (Topology, Vec<IpNet>),
}

impl Ingress {
    pub(crate) fn new(state: Arc<DataPlaneState>) -> Self {
        // A previous instance of this actor may have consumed some changes.
        state.mark_all_changed(Follower::Ingress);
        Self { state, proxy: Proxy::marked(Some(PROXY_MARK)).translated_to(GATEWAY_PORT), config: Mutex::default() }
    }

    pub(crate) fn observer(&self) -> Arc<Observer> {
        self.proxy.observer()
    }

    /// Shuts down, waiting briefly for in-flight requests.
    pub(crate) async fn shutdown(&self) {
        self.proxy.drain(DRAIN_TIMEOUT).await;
    }

    /// Updates the proxy to match the data plane state.
    pub(crate) async fn sync(&self) -> Result<Next, Error> {
        if !*self.state.synced.borrow() {
            return Ok(Next::Done);
        }
        let mut config = self.config.lock().await;
        let config = &mut *config;
        let (mut routes_changed, mut certificates_changed, mut backends_changed) = (false, false, false);
        for (object, json) in self.state.take_changed(Follower::Ingress) {
            config.cluster_addresses.update(&object, json.as_deref());
            match object.kind {
                ObjectKind::Route => {
                    routes_changed = true;
                    config.update_route(object, json);
                }
                ObjectKind::Certificate => {
                    certificates_changed = true;
                    config.update_certificate(&object, json);
                }
                ObjectKind::Service | ObjectKind::EndpointSlice => {
                    backends_changed |= config.backends.update(&object, json.as_deref())
                }
                ObjectKind::Pod => routes_changed |= config.update_ports(object, json),
                _ => {}
            }
        }
        if certificates_changed {
            self.proxy.set_certificates(config.certificates.clone());
        }
        let table = (routes_changed || !config.unavailable.is_empty()).then(|| config.sources.build());
        if let Some(table) = &table {
            backends_changed |= config.backends.set_services(table.services(), &self.state);
        }
        if let Some(node) = self.state.node().filter(|_| !config.sources.is_empty()) {
            self.proxy.set_network(config.cluster_addresses.network(node, &self.state));
        }
        let topology = self.topology();
        if backends_changed || (config.topology != topology && !config.sources.is_empty()) {
            self.proxy.set_endpoints(config.backends.resolve(&topology.0), &topology.1);
            config.topology = topology;
        }
        // Update the routes last, so that their backends are already known.
        if let Some(table) = table {
            let taken: BTreeSet<u16> = config.pods.values().flatten().copied().collect();
            let lost = table.ports().filter(|(port, _)| taken.contains(port));
            let lost: Vec<_> = lost.map(|(port, _)| (port, "a host-network pod uses this port".to_owned())).collect();
            let unavailable = self.proxy.set_table(table, &taken).await;
            config.unavailable =
                unavailable.into_iter().map(|(port, error)| (port, error.to_string())).chain(lost).collect();
            self.report_ports(&config.unavailable);
        }
        Ok(if config.unavailable.is_empty() { Next::Done } else { Next::After(RETRY_INTERVAL) })
    }

    /// Returns the node's topology and the pod ranges of unreachable nodes.
    fn topology(&self) -> (Topology, Vec<IpNet>) {
        let Some(node) = self.state.node() else { return Default::default() };
        let withdrawn = self.state.withdrawn.borrow().clone();
        let dead: Vec<_> = self.state.peers().into_iter().filter(|peer| withdrawn.contains(&peer.id)).collect();
        let names = self.state.unreachable_nodes();
        let ranges = dead.into_iter().flat_map(|peer| peer.pod_ranges).collect();
        let remote = self.state.network().remote;
        let peers = if remote.is_empty() { Vec::new() } else { self.state.peers() };
        let distant = peers.into_iter().filter(|peer| remote.contains(&peer.id)).map(|peer| peer.name).collect();
        (Topology { node: node.name, zone: node.zone, dead: names, distant }, ranges)
    }

    /// Logs and publishes the unavailable ports if they changed. The control process records an Event for them.
    fn report_ports(&self, unavailable: &[(u16, String)]) {
        let changed = self.state.ports.send_if_modified(|reported| {
            let changed = reported != unavailable;
            *reported = unavailable.to_vec();
            changed
        });
        if changed {
            for (port, error) in unavailable {
                warn!(port, error, "cannot accept ingress traffic on this port; retrying");
            }
            let message =
                unavailable.iter().map(|(port, error)| format!("port {port}: {error}")).collect::<Vec<_>>().join(", ");
            self.state.set_error("ingress", Some(message).filter(|message| !message.is_empty()));
        }
    }
}

impl ProxyConfig {
    /// Records the TCP ports of a host-network pod. Returns whether they changed.
    fn update_ports(&mut self, pod: ObjectRef, json: Option<Vec<u8>>) -> bool {
        let requested = json
            .and_then(|json| HostPorts::read(&json).ok().flatten())
            .filter(|requested| requested.addresses.is_empty());
        let ports =
            requested.into_iter().flat_map(|requested| requested.ports).filter(|port| port.protocol == Protocol::Tcp);
        let ports: BTreeSet<u16> = ports.map(|port| port.port).collect();
        match ports.is_empty() {
            true => self.pods.remove(&pod).is_some(),
            false => self.pods.insert(pod, ports.clone()) != Some(ports),
        }
    }

    fn update_route(&mut self, object: ObjectRef, json: Option<Vec<u8>>) {
        let read = json.map(|json| Source::decode(&json)).transpose();
        let name = format!("{}/{}", object.namespace, object.name);
        match read {
            Ok(source) => self.sources.set(&name, source),
            Err(error) => {
                // Probably written by a newer release. Do not serve it, because it may have access restrictions that
                // this release does not understand.
                warn!(%error, namespace = object.namespace, name = object.name, "failed to decode a route; not serving it");
                self.sources.set(&name, None);
            }
        }
    }

    fn update_certificate(&mut self, object: &ObjectRef, json: Option<Vec<u8>>) {
        let secret = Name::new(&object.namespace, &object.name);
        let Some(json) = json else { return self.certificates.remove(&secret) };
        let value: Value = serde_json::from_slice(&json).unwrap_or_default();
        let part = |name: &str| value.get(name).and_then(Value::as_str).and_then(|text| STANDARD.decode(text).ok());
        let (certificate, key) = (part("tls.crt").unwrap_or_default(), part("tls.key").unwrap_or_default());
        if let Err(error) = self.certificates.put(secret, &certificate, &key) {
            warn!(%error, namespace = object.namespace, secret = object.name, "failed to load a TLS certificate; not serving it");
        }
    }
}

impl Work for Ingress {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.sync())
    }
}
