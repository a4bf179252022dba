//! Runs the ingress proxy, which forwards external requests to pods using the data plane's own view of node
//! reachability. Without routes it holds no state and listens on no port.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api_json::Value;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dataplane::proxy::backends::Backends;
use dataplane::proxy::cluster_addresses::ClusterAddresses;
use dataplane::state::{DataPlaneState, Follower, replace};
use futures::future::BoxFuture;
use ingress::{Certificates, Observer, Proxy};
use ingress_core::{Name, Source, Table, TableBuilder};
use ipnet::IpNet;
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use net_pod::services::{GATEWAY_PORT, HostPorts, PROXY_MARK, Protocol, Topology};
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::warn;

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
    reachability: Reachability,
}

/// What this node knows about the nodes of its backends.
#[derive(Default, PartialEq)]
struct Reachability {
    topology: Topology,
    /// The pod ranges of the nodes whose endpoints are withdrawn.
    withdrawn_ranges: Vec<IpNet>,
}

/// The parts of a [`ProxyConfig`] that the proxy has yet to receive.
#[derive(Default)]
struct Changed {
    routes: bool,
    certificates: bool,
}

impl Ingress {
    pub(crate) fn new(state: Arc<DataPlaneState>, data_dir: PathBuf) -> Self {
        // A previous instance of this actor may have consumed some changes.
        state.mark_all_changed(Follower::Ingress);

        let proxy = Proxy::new(Some(PROXY_MARK), data_dir).translated_to(GATEWAY_PORT);
        Self { state, proxy, config: Mutex::default() }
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
        let changed = config.update(self.state.take_changed(Follower::Ingress));
        if changed.certificates {
            self.proxy.set_certificates(config.certificates.clone());
        }

        // Setting the table again retries the ports that could not be bound.
        let mut new_table = None;
        if changed.routes || !config.unavailable.is_empty() {
            let table = config.sources.build();
            self.track_backends(&mut config.backends, &table);
            new_table = Some(table);
        }

        let has_routes = !config.sources.is_empty();
        if has_routes && let Some(node) = self.state.node() {
            self.proxy.set_network(config.cluster_addresses.network(node, &self.state));
        }

        let reachability = self.reachability();
        if config.reachability != reachability {
            config.backends.mark_all_changed();
        }

        let next_expiry = config.backends.remove_expired(Instant::now());
        let endpoints = config.backends.take_changed(&reachability.topology);
        if !endpoints.is_empty() {
            self.proxy.set_endpoints(endpoints, &reachability.withdrawn_ranges);
        }
        config.reachability = reachability;

        // Update the routes last, so that their backends are already known.
        if let Some(table) = new_table {
            self.set_table(&mut config, table).await;
        }

        if !config.unavailable.is_empty() {
            return Ok(Next::After(RETRY_INTERVAL));
        }
        Ok(next_expiry.map_or(Next::Done, Next::After))
    }

    fn track_backends(&self, backends: &mut Backends, table: &Table) {
        let used = table.services().map(|service| service.namespace.as_str()).collect();

        // The objects of new namespaces were skipped when they arrived.
        for namespace in backends.set_namespaces(used, Instant::now()) {
            for kind in [ObjectKind::Service, ObjectKind::EndpointSlice] {
                for (object, json) in self.state.objects(kind, namespace) {
                    backends.update(&object, Some(&json));
                }
            }
        }
    }

    /// Serves a route table, and records which of its ports are unavailable.
    async fn set_table(&self, config: &mut ProxyConfig, table: Table) {
        let pod_ports: BTreeSet<u16> = config.pods.values().flatten().copied().collect();
        let ceded: Vec<u16> = table.ports().map(|(port, _)| port).filter(|port| pod_ports.contains(port)).collect();
        let failed = self.proxy.set_table(table, &pod_ports).await;

        config.unavailable = failed.into_iter().map(|(port, error)| (port, error.to_string())).collect();
        for port in ceded {
            config.unavailable.push((port, "a host-network pod uses this port".to_owned()));
        }
        self.report_ports(&config.unavailable);
    }

    fn reachability(&self) -> Reachability {
        let Some(node) = self.state.node() else { return Reachability::default() };
        let withdrawn = self.state.withdrawn.borrow().clone();
        let impaired = self.state.impaired_nodes();
        let remote = self.state.network().remote;

        let mut withdrawn_ranges = Vec::new();
        let mut distant = BTreeSet::new();
        for peer in self.state.peers() {
            if withdrawn.contains(&peer.id) || impaired.contains(&peer.name) {
                withdrawn_ranges.extend(peer.pod_ranges);
            }
            if remote.contains(&peer.id) {
                distant.insert(peer.name);
            }
        }

        let dead = self.state.unreachable_nodes();
        let cut_off = self.state.cut_off.borrow().clone();
        let topology = Topology { node: node.name, zone: node.zone, dead, impaired, cut_off, distant };
        Reachability { topology, withdrawn_ranges }
    }

    /// Logs and publishes the unavailable ports if they changed. The control process records an Event for them.
    fn report_ports(&self, unavailable: &[(u16, String)]) {
        let changed = self.state.ports.send_if_modified(|reported| replace(reported, unavailable.to_vec()));
        if !changed {
            return;
        }

        let mut messages = Vec::new();
        for (port, error) in unavailable {
            warn!(port, error, "cannot accept ingress traffic on this port; retrying");
            messages.push(format!("port {port}: {error}"));
        }
        self.state.set_error("ingress", if messages.is_empty() { None } else { Some(messages.join(", ")) });
    }
}

impl ProxyConfig {
    /// Applies changed objects. An object without JSON was deleted.
    fn update(&mut self, objects: Vec<(ObjectRef, Option<Vec<u8>>)>) -> Changed {
        let mut changed = Changed::default();
        for (object, json) in objects {
            self.cluster_addresses.update(&object, json.as_deref());

            match object.kind {
                ObjectKind::Route => {
                    changed.routes = true;
                    self.update_route(object, json);
                }
                ObjectKind::Certificate => {
                    changed.certificates = true;
                    self.update_certificate(&object, json);
                }
                ObjectKind::Service | ObjectKind::EndpointSlice => {
                    self.backends.update(&object, json.as_deref());
                }
                ObjectKind::Pod => changed.routes |= self.update_ports(object, json),
                _ => {}
            }
        }
        changed
    }

    /// Records the TCP ports of a host-network pod. Returns whether they changed.
    fn update_ports(&mut self, pod: ObjectRef, json: Option<Vec<u8>>) -> bool {
        let ports: BTreeSet<u16> = match json.and_then(|json| HostPorts::read(&json).ok().flatten()) {
            // Only a host-network pod is sent without addresses.
            Some(HostPorts { addresses, ports, .. }) if addresses.is_empty() => {
                ports.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.port).collect()
            }
            _ => BTreeSet::new(),
        };

        if ports.is_empty() {
            return self.pods.remove(&pod).is_some();
        }
        self.pods.insert(pod, ports.clone()) != Some(ports)
    }

    fn update_route(&mut self, object: ObjectRef, json: Option<Vec<u8>>) {
        let decoded = json.map(|json| Source::decode(&json)).transpose();
        let name = format!("{}/{}", object.namespace, object.name);

        match decoded {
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
        let field = |name: &str| value[name].as_str().and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default();
        let certificate = field("tls.crt");
        let key = field("tls.key");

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
