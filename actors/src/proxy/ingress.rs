//! Runs the ingress proxy, which forwards external requests to pods using the data plane's own view of node
//! reachability. Without routes it holds no state and listens on no port.

mod backends;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use ingress::{Certificates, Proxy};
use ipnet::IpNet;
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use net_pod::services::{GATEWAY_PORT, HostPorts, PROXY_MARK, Protocol, Topology};
use routing::regex::budget::RegexCache;
use routing::{Name, Source, Table};
use serde_json::Value;
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tracing::warn;

use super::knowledge::{Follower, Knowledge};
use backends::Backends;

/// Interval between attempts to bind a port that is in use.
const TRY_AGAIN: Duration = Duration::from_secs(5);

/// Time allowed for in-flight requests at shutdown.
const DRAIN_LIMIT: Duration = Duration::from_secs(3);

/// Supervision settings for [`Ingress`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "ingress", deadline: Duration::from_secs(60), resync: None }
}

/// The actor that configures the ingress proxy.
pub(crate) struct Ingress {
    knowledge: Arc<Knowledge>,
    proxy: Proxy,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    sources: BTreeMap<ObjectRef, Source>,
    regexes: RegexCache,
    certificates: Certificates,
    backends: Backends,
    /// Ports used by this node's host-network pods.
    pods: BTreeMap<ObjectRef, BTreeSet<u16>>,
    /// Ports that could not be bound at the last attempt.
    refused: Vec<(u16, String)>,
    around: (Topology, Vec<IpNet>),
}

impl Ingress {
    pub(crate) fn new(knowledge: Arc<Knowledge>) -> Self {
        // A previous instance of this actor may have consumed some changes.
        knowledge.all_changed(Follower::Ingress);
        Self { knowledge, proxy: Proxy::marked(Some(PROXY_MARK)).translated_to(GATEWAY_PORT), known: Mutex::default() }
    }

    /// Shuts down, waiting briefly for in-flight requests.
    pub(crate) async fn end(&self) {
        self.proxy.drain(DRAIN_LIMIT).await;
    }

    /// Updates the proxy to match the data plane state.
    pub(crate) async fn sync(&self) -> Result<Next, Error> {
        if !*self.knowledge.synced.borrow() {
            return Ok(Next::Done);
        }
        let mut known = self.known.lock().await;
        let known = &mut *known;
        let (mut routed, mut certified, mut reached) = (false, false, false);
        for (object, json) in self.knowledge.take_changed(Follower::Ingress) {
            match object.kind {
                ObjectKind::Route => {
                    routed = true;
                    known.route(object, json);
                }
                ObjectKind::Certificate => {
                    certified = true;
                    known.certify(&object, json);
                }
                ObjectKind::Service | ObjectKind::EndpointSlice => {
                    reached |= known.backends.take(&object, json.as_deref())
                }
                ObjectKind::Pod => routed |= known.take_ports(object, json),
                _ => {}
            }
        }
        if certified {
            self.proxy.certify(known.certificates.clone());
        }
        let table = (routed || !known.refused.is_empty()).then(|| known.table());
        if let Some(table) = &table {
            reached |= known.backends.want(table.services(), &self.knowledge);
        }
        let around = self.around();
        if reached || (known.around != around && !known.sources.is_empty()) {
            self.proxy.reach(known.backends.places(&around.0), &around.1);
            known.around = around;
        }
        // Update the routes last, so that their backends are already known.
        if let Some(table) = table {
            let taken: BTreeSet<u16> = known.pods.values().flatten().copied().collect();
            let lost = table.ports().filter(|(port, _)| taken.contains(port));
            let lost: Vec<_> =
                lost.map(|(port, _)| (port, "a host-network pod uses this port".to_owned())).collect();
            let refused = self.proxy.route(table, &taken).await;
            known.refused = refused.into_iter().map(|(port, error)| (port, error.to_string())).chain(lost).collect();
            self.tell(&known.refused);
        }
        Ok(if known.refused.is_empty() { Next::Done } else { Next::After(TRY_AGAIN) })
    }

    /// Returns the node's topology and the pod ranges of unreachable nodes.
    fn around(&self) -> (Topology, Vec<IpNet>) {
        let Some(node) = self.knowledge.node() else { return Default::default() };
        let withdrawn = self.knowledge.withdrawn.borrow().clone();
        let dead: Vec<_> = self.knowledge.peers().into_iter().filter(|peer| withdrawn.contains(&peer.id)).collect();
        let names: BTreeSet<String> = dead.iter().map(|peer| peer.name.clone()).collect();
        let ranges = dead.into_iter().flat_map(|peer| peer.pod_ranges).collect();
        (Topology { node: node.name, zone: node.zone, dead: names }, ranges)
    }

    /// Logs and publishes the unavailable ports if they changed. The control process records an Event for them.
    fn tell(&self, refused: &[(u16, String)]) {
        let news = self.knowledge.ports.send_if_modified(|told| {
            let news = told != refused;
            *told = refused.to_vec();
            news
        });
        if news {
            for (port, error) in refused {
                warn!(port, error, "cannot accept ingress traffic on this port; retrying");
            }
            let words =
                refused.iter().map(|(port, error)| format!("port {port}: {error}")).collect::<Vec<_>>().join(", ");
            self.knowledge.trouble("ingress", Some(words).filter(|words| !words.is_empty()));
        }
    }
}

impl Known {
    /// Records the TCP ports of a host-network pod. Returns whether they changed.
    fn take_ports(&mut self, pod: ObjectRef, json: Option<Vec<u8>>) -> bool {
        let wanted =
            json.and_then(|json| HostPorts::read(&json).ok().flatten()).filter(|wanted| wanted.addresses.is_empty());
        let ports = wanted.into_iter().flat_map(|wanted| wanted.ports).filter(|port| port.protocol == Protocol::Tcp);
        let ports: BTreeSet<u16> = ports.map(|port| port.port).collect();
        match ports.is_empty() {
            true => self.pods.remove(&pod).is_some(),
            false => self.pods.insert(pod, ports.clone()) != Some(ports),
        }
    }

    fn route(&mut self, object: ObjectRef, json: Option<Vec<u8>>) {
        let read = json.map(|json| Source::decode(&json)).transpose();
        match read {
            Ok(Some(source)) => _ = self.sources.insert(object, source),
            Ok(None) => _ = self.sources.remove(&object),
            Err(error) => {
                // Probably written by a newer release. Do not serve it, because it may have access restrictions that
                // this release does not understand.
                warn!(%error, namespace = object.namespace, name = object.name, "failed to decode a route; not serving it");
                self.sources.remove(&object);
            }
        }
    }

    fn certify(&mut self, object: &ObjectRef, json: Option<Vec<u8>>) {
        let secret = Name::new(&object.namespace, &object.name);
        let Some(json) = json else { return self.certificates.remove(&secret) };
        let value: Value = serde_json::from_slice(&json).unwrap_or_default();
        let part = |name: &str| value.get(name).and_then(Value::as_str).and_then(|text| STANDARD.decode(text).ok());
        let (certificate, key) = (part("tls.crt").unwrap_or_default(), part("tls.key").unwrap_or_default());
        if let Err(error) = self.certificates.put(secret, &certificate, &key) {
            warn!(%error, namespace = object.namespace, secret = object.name, "failed to load a TLS certificate; not serving it");
        }
    }

    fn table(&mut self) -> Table {
        let name = |object: &ObjectRef| format!("{}/{}", object.namespace, object.name);
        let named: Vec<_> = self.sources.iter().map(|(object, source)| (name(object), source)).collect();
        Table::with_cache(named.iter().map(|(name, source)| (name.as_str(), *source)), &mut self.regexes)
    }
}

impl Work for Ingress {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.sync())
    }
}
