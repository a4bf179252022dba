//! Serves cluster DNS on the DNS addresses that every node has on `lo`. `dns::Zone` computes the responses. Other names
//! are forwarded to the host's name servers (resolv.conf(5)).

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ::dns::{Change, Object, Server, ServerConfig, SharedZone, Upstream, Zone};
use futures::future::BoxFuture;
use net_pod::dataplane::{NodeFacts, ObjectKind};
use net_pod::services::ways;
use serde_json::Value;
use tokio::sync::Mutex;
use tracing::{info, warn};

use crate::proxy::knowledge::{Follower, Knowledge};
use supervisor::{Error, Next, Rules, Work};

/// Resync interval. Another process may have removed the addresses from `lo` or changed the name servers.
const PERIOD: Duration = Duration::from_secs(30);

/// The standard DNS port.
const PORT: u16 = 53;

/// Fallback port if another server has bound port 53 on all addresses. Packets are redirected to it.
const OTHER_PORT: u16 = 10_053;

/// The host's resolver configuration.
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Supervision settings for [`Dns`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "dns", deadline: Duration::from_secs(30), resync: Some((PERIOD, vec![()])) }
}

/// The actor that runs the cluster DNS server.
pub(crate) struct Dns {
    knowledge: Arc<Knowledge>,
    serving: Mutex<Option<Serving>>,
}

struct Serving {
    addresses: Vec<IpAddr>,
    domain: String,
    server: Server,
}

impl Dns {
    pub(crate) fn new(knowledge: Arc<Knowledge>) -> Self {
        Self { knowledge, serving: Mutex::default() }
    }

    /// Starts the server once the state is synced, and applies changes to the zone.
    pub(crate) async fn keep(&self) -> Result<Next, Error> {
        // Before the state is synced, the server could wrongly return NXDOMAIN. Clients retry if there is no response.
        let Some(node) = self.knowledge.node().filter(|_| *self.knowledge.synced.borrow()) else {
            return Ok(Next::Done);
        };
        let kept = self.serve(&node).await;
        self.knowledge.trouble("dns", kept.as_ref().err().map(|error| crate::errors::words(error.as_ref())));
        kept?;
        Ok(Next::Done)
    }

    async fn serve(&self, node: &NodeFacts) -> Result<(), Error> {
        let addresses = node.dns.clone();
        tokio::task::spawn_blocking(move || ways::answer_at(&addresses)).await??;
        let upstream = upstream(&node.dns).await;
        let mut serving = self.serving.lock().await;
        let fits = |serving: &Serving| serving.addresses == node.dns && serving.domain == node.domain;
        if let Some(serving) = serving.as_ref().filter(|serving| fits(serving)) {
            serving.server.set_upstream(&upstream);
            self.tell(&serving.server.zone());
            return Ok(());
        }
        let zone = SharedZone::new(Zone::new(&node.domain));
        self.knowledge.all_changed(Follower::Dns);
        self.tell(&zone);
        let config = |port| ServerConfig {
            listen: node.dns.iter().map(|address| SocketAddr::new(*address, port)).collect(),
            domain: node.domain.clone(),
            upstream: upstream.clone(),
        };
        let server = match Server::start_on(config(PORT), zone.clone()).await {
            Err(error) if error.is_taken() => {
                info!(
                    "port {PORT} is in use on all addresses of this machine; serving cluster DNS through port \
                     {OTHER_PORT}"
                );
                let server = Server::start_on(config(OTHER_PORT), zone).await?;
                self.knowledge.dns_port.send_replace(Some(OTHER_PORT));
                server
            }
            started => {
                self.knowledge.dns_port.send_replace(None);
                started?
            }
        };
        *serving = Some(Serving { addresses: node.dns.clone(), domain: node.domain.clone(), server });
        Ok(())
    }

    /// Applies pending changes to the zone.
    fn tell(&self, zone: &SharedZone) {
        for (object, json) in self.knowledge.take_changed(Follower::Dns) {
            let kind = match object.kind {
                ObjectKind::Service => Object::Service,
                ObjectKind::EndpointSlice => Object::EndpointSlice,
                _ => continue,
            };
            match json.map(|json| serde_json::from_slice::<Value>(&json)).transpose() {
                Ok(value) => zone.apply(Change {
                    kind,
                    namespace: &object.namespace,
                    name: &object.name,
                    object: value.as_ref(),
                }),
                Err(error) => warn!(%error, object = object.name, "failed to parse an object; keeping its DNS records unchanged"),
            }
        }
    }

    /// Removes the DNS addresses from `lo`.
    pub(crate) async fn remove(node: &NodeFacts) {
        let addresses = node.dns.clone();
        let removed = tokio::task::spawn_blocking(move || ways::answer_no_more_at(&addresses)).await;
        if let Err(error) = removed.map_err(std::io::Error::other).flatten() {
            warn!(%error, "failed to remove the DNS addresses");
        }
    }
}

async fn upstream(own: &[IpAddr]) -> Upstream {
    match tokio::fs::read_to_string(RESOLV_CONF).await {
        Ok(text) => Upstream::from_resolv_conf(&text, own),
        // Without the file, the host has no upstream servers either.
        Err(_) => Upstream::default(),
    }
}

impl Work for Dns {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.keep())
    }
}
