//! The DNS server, over UDP and TCP. See RFC 1035, RFC 2308 (negative answers), RFC 6891 (EDNS) and RFC 7766 (TCP).
//!
//! Queries for the cluster zone and cache hits are answered inline. Other queries are forwarded by a bounded number of
//! tasks. Zone transfers, updates and DNSSEC for the cluster zone are not supported. Upstream signatures are passed
//! through.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::RwLock;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::info;

use crate::Custom;
use crate::metrics::Metrics;
use crate::zone::{Change, Zone};

mod batch;
mod cache;
mod encoded;
mod exchange;
mod forward;
#[doc(hidden)]
pub mod fuzz;
mod listen;
mod message;
mod outages;
mod plain;
mod resolve;
mod respond;
mod tcp;
mod udp;
mod upstream;

use forward::Forwarder;
pub use upstream::Upstream;

/// Maximum concurrent forwarded queries across all clients. Further queries get SERVFAIL.
const FORWARDS: usize = 1024;

/// How long a server that shuts down waits for upstream responses. Its successor waits too, so this is short.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// Configuration of a [`Server`].
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// Addresses to listen on, for both UDP and TCP. They must already be assigned to this machine.
    pub listen: Vec<SocketAddr>,
    /// The cluster domain, such as `cluster.local`.
    pub domain: String,
    /// The servers for all other names.
    pub upstream: Upstream,
}

/// An error from starting a server.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// An address cannot be bound.
    #[error("cannot listen on {address}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A thread cannot be created.
    #[error("cannot start a DNS thread")]
    Thread(#[source] io::Error),
}

impl StartError {
    /// Returns whether the address is already in use.
    #[must_use]
    pub fn is_taken(&self) -> bool {
        matches!(self, Self::Bind { source, .. } if source.kind() == io::ErrorKind::AddrInUse)
    }
}

/// A zone that can be updated while a server uses it. Clones share it.
#[derive(Clone, Debug)]
pub struct SharedZone(Arc<RwLock<Zone>>);

impl SharedZone {
    /// Wraps a zone.
    #[must_use]
    pub fn new(zone: Zone) -> Self {
        Self(Arc::new(RwLock::new(zone)))
    }

    /// Applies an object change, which the next query sees.
    pub fn apply(&self, change: Change<'_>) {
        self.0.write().apply(change);
    }

    /// Sets or removes the administrator's host entries, rewrites and forwarders.
    pub fn set_custom(&self, custom: Option<Custom>) {
        self.0.write().custom = custom;
    }

    /// Replaces the nodes' names and addresses.
    pub fn set_nodes(&self, nodes: BTreeMap<String, Vec<IpAddr>>) {
        self.0.write().set_nodes(nodes);
    }

    /// Replaces the whole zone.
    pub fn replace(&self, zone: Zone) {
        *self.0.write() = zone;
    }

    /// Runs `f` with read access to the zone.
    pub fn with<T>(&self, f: impl FnOnce(&Zone) -> T) -> T {
        f(&self.0.read())
    }
}

/// A running server. Stops when dropped.
#[derive(Debug)]
pub struct Server {
    shared: Arc<Shared>,
    addresses: Vec<SocketAddr>,
    udp_listeners: Vec<udp::Listener>,
    tasks: JoinSet<()>,
}

/// The state that a server's tasks share.
#[derive(Debug)]
struct Shared {
    zone: SharedZone,
    forwarder: Forwarder,
    forwards: Arc<Semaphore>,
    /// Set at the end of a shutdown, to fail the UDP queries that still wait for an upstream server.
    cancel_forwards: watch::Sender<bool>,
    metrics: Metrics,
}

impl Server {
    /// Binds all addresses and starts serving an empty zone. Another process of the same user may serve the same
    /// addresses.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(config: ServerConfig) -> Result<Self, StartError> {
        let zone = SharedZone::new(Zone::new(&config.domain));
        Self::start_on(config, zone).await
    }

    /// Like [`Self::start`], with an existing zone. The zone's domain overrides the configured one.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start_on(config: ServerConfig, zone: SharedZone) -> BoxFuture<'static, Result<Self, StartError>> {
        // Boxed, so that it is compiled in this crate (ADR 112).
        Box::pin(async move {
            let mut sockets = Vec::new();
            for address in &config.listen {
                let error = |source| StartError::Bind { address: *address, source };
                // For port 0, TCP picks the number, because closed connections hold many TCP ports.
                let tcp = listen::tcp(*address).map_err(error)?;
                let bound = tcp.local_addr().map_err(error)?;
                sockets.push((bound, listen::udp(bound).map_err(error)?, tcp));
            }
            let addresses: Vec<SocketAddr> = sockets.iter().map(|(bound, ..)| *bound).collect();
            let metrics = Metrics::default();
            let upstream = config.upstream.without(&addresses);
            let shared = Arc::new(Shared {
                zone,
                forwarder: Forwarder::new(upstream, metrics.clone()),
                forwards: Arc::new(Semaphore::new(FORWARDS)),
                cancel_forwards: watch::Sender::new(false),
                metrics,
            });

            let mut udp_listeners = Vec::new();
            let mut tasks = JoinSet::new();
            for (bound, udp, listener) in sockets {
                info!(listen = %bound, "serving DNS");
                udp_listeners.push(udp::Listener::start(shared.clone(), udp).map_err(StartError::Thread)?);
                tasks.spawn(tcp::serve(shared.clone(), listener));
            }

            let checker = shared.clone();
            tasks.spawn(async move { checker.forwarder.check_outages().await });

            Ok(Self { shared, addresses, udp_listeners, tasks })
        })
    }

    /// Returns the zone.
    #[must_use]
    pub fn zone(&self) -> SharedZone {
        self.shared.zone.clone()
    }

    /// Returns the listen addresses.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns the server's counters.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.shared.metrics.clone()
    }

    /// Returns the upstream servers for which clients' queries fail, with no working server to take their place.
    ///
    /// An outage is listed at most 15 s after the first lost query. It ends without a further query from a client.
    #[must_use]
    pub fn failing_upstreams(&self) -> Vec<SocketAddr> {
        self.shared.forwarder.failing_servers()
    }

    /// Stops the server and releases its addresses. Every UDP query that it has received gets a response, whereas
    /// dropping the server loses those that wait for an upstream server.
    pub async fn shutdown(mut self) {
        // The sockets stay open until the end, so that forwarded queries can send their responses.
        let _open_sockets: Vec<_> = self.udp_listeners.drain(..).map(udp::Listener::finish).collect();
        self.wait_for_forwards().await;

        self.shared.cancel_forwards.send_replace(true);
        self.tasks.shutdown().await;
        self.wait_for_forwards().await;
    }

    /// Waits until no forwarded query is in progress, for at most [`SHUTDOWN_GRACE`].
    async fn wait_for_forwards(&self) {
        // A forwarded query holds a permit until it has its response.
        let _ = timeout(SHUTDOWN_GRACE, self.shared.forwards.acquire_many(FORWARDS as u32)).await;
    }

    /// Replaces the upstream servers.
    pub fn set_upstream(&self, upstream: &Upstream) {
        self.shared.forwarder.set_upstream(upstream.without(&self.addresses));
    }
}

#[cfg(test)]
mod tests;
