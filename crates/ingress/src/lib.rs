//! The ingress proxy, which routes external HTTP requests to pods according to a [`ingress_core::Table`].
//!
//! The caller supplies the table, each Service's endpoints and the certificates. Each is swapped atomically, and
//! in-flight requests finish with the state that they started with. Caching and compression are not supported.

mod batched_writes;
mod body;
mod buffers;
mod certificates;
mod client_certificates;
mod external;
mod forwarded;
mod handler;
mod headers;
mod limits;
mod listen;
mod observe;
mod passthrough;
mod passwords;
mod pool;
mod request_body;
mod request_stream;
mod serve;
mod shared_ports;
mod short_reads;
mod spool;
#[cfg(test)]
mod tests;
mod tunnel;
mod upstreams;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
pub use certificates::{CertificateError, Certificates};
use connection_budget::{Budget, Share};
use ingress_core::{Name, Table};
use ipnet::IpNet;
pub use listen::bind_shared;
pub use observe::{Observer, Sample};
use serve::Mode;
use tokio::sync::Semaphore;
pub use upstreams::{Network, ServiceEndpoints, UpstreamEndpoint, Upstreams};

/// The limits that all ports share. The rest is for the data plane's other listeners and for idle backend connections.
const SHARE: Share = Share { listener: "ingress", memory_percent: 45, files_percent: 70, files_max: usize::MAX };

/// Maximum concurrent mirrored requests. Further ones are skipped.
const MIRRORS_MAX: usize = 256;

/// The state shared by all requests.
#[derive(Debug)]
struct State {
    table: ArcSwap<Table>,
    upstreams: ArcSwap<Upstreams>,
    certificates: ArcSwap<Certificates>,
    budget: Budget,
    spool: Arc<spool::Disk>,
    /// Permits for mirrored requests.
    mirror_permits: Arc<Semaphore>,
    network: ArcSwap<Network>,
    external: external::ExternalHosts,
    passwords: passwords::Verifier,
    limiter: Arc<limits::Limiter>,
    observer: Arc<Observer>,
}

/// The ingress proxy.
#[derive(Debug)]
pub struct Proxy {
    state: Arc<State>,
    listeners: listen::Listeners,
    /// The port that receives DNATed traffic for Gateways' dedicated addresses.
    translated: Option<u16>,
}

#[cfg(test)]
impl Default for Proxy {
    fn default() -> Self {
        Self::new(None, std::env::temp_dir())
    }
}

impl Proxy {
    /// Creates a proxy whose listening sockets have this `SO_MARK`, by which nftables rules recognize them.
    /// Large uploads are buffered on the file system of `spool_dir`.
    #[must_use]
    pub fn new(mark: Option<u32>, spool_dir: PathBuf) -> Self {
        Self::with_budget(mark, spool_dir, Budget::new(SHARE))
    }

    fn with_budget(mark: Option<u32>, spool_dir: PathBuf, budget: Budget) -> Self {
        let state = Arc::new(State {
            table: ArcSwap::default(),
            upstreams: ArcSwap::default(),
            certificates: ArcSwap::default(),
            budget,
            spool: Arc::new(spool::Disk::new(spool_dir)),
            mirror_permits: Arc::new(Semaphore::new(MIRRORS_MAX)),
            network: ArcSwap::default(),
            external: external::ExternalHosts::default(),
            passwords: passwords::Verifier::default(),
            limiter: Arc::default(),
            observer: Arc::default(),
        });
        Self { listeners: listen::Listeners::new(state.clone(), mark), state, translated: None }
    }

    /// Also serves Gateways' dedicated addresses, which the kernel translates to this port (DNAT).
    #[must_use]
    pub fn translated_to(self, port: u16) -> Self {
        Self { translated: Some(port), ..self }
    }

    /// Switches to a new table and listens on its ports, except those in `others`. Returns the ports that could not be
    /// bound, with the errors. The next call retries them.
    pub async fn set_table(&self, table: Table, others: &BTreeSet<u16>) -> BTreeMap<u16, io::Error> {
        let mut ports = BTreeMap::new();
        for (port, _) in table.ports() {
            ports.insert(port, if table.is_secure(port) { Mode::Tls } else { Mode::Plain });
        }
        if table.has_addresses()
            && let Some(port) = self.translated
        {
            ports.insert(port, Mode::Translated);
        }
        ports.retain(|port, _| !others.contains(port));

        self.state.table.store(Arc::new(table));
        self.listeners.serve(ports).await
    }

    /// Replaces the endpoints of these Services, and removes those without ports. Calls must not overlap.
    ///
    /// Unchanged endpoints keep their connections. Requests that are waiting for a removed endpoint in the `dead` CIDRs
    /// are retried on other endpoints if that is possible, and otherwise keep waiting.
    pub fn set_endpoints(&self, services: BTreeMap<Name, ServiceEndpoints>, dead: &[IpNet]) {
        let mut upstreams = Upstreams::clone(&self.state.upstreams.load());
        let removed = upstreams.update(services, &self.state.network.load());
        self.state.upstreams.store(Arc::new(upstreams));

        for endpoint in removed {
            if dead.iter().any(|range| range.contains(&endpoint.address.ip())) {
                endpoint.lost.cancel();
            }
        }
    }

    /// Sets the cluster's addresses. Endpoints that are already known keep their source address.
    pub fn set_network(&self, network: Network) {
        // A new value makes the proxy check the addresses of all external backends again.
        if **self.state.network.load() != network {
            self.state.network.store(Arc::new(network));
        }
    }

    /// Returns the access log and request metrics.
    #[must_use]
    pub fn observer(&self) -> Arc<Observer> {
        self.state.observer.clone()
    }

    /// Switches to new certificates.
    pub fn set_certificates(&self, certificates: Certificates) {
        self.state.certificates.store(Arc::new(certificates));
    }

    /// Stops accepting connections and waits up to `limit` for in-flight requests.
    pub async fn drain(&self, limit: Duration) {
        self.listeners.drain(limit).await;
    }
}
