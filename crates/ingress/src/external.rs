//! Resolves backends outside the cluster, with the node's resolver.

mod destinations;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ingress_core::reach::Reach;
use ingress_core::{Backend, Port};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::State;
use crate::pool::Endpoint;
use crate::upstreams::{Network, Upstream};

/// How long the result of a lookup is used.
const TTL: Duration = Duration::from_secs(30);

/// How long a failed lookup is remembered.
const FAILURE_TTL: Duration = Duration::from_secs(5);

/// A host that no request has needed for this long is forgotten.
const UNUSED: Duration = Duration::from_secs(600);

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The addresses of a host.
#[derive(Debug)]
struct Resolution {
    expires: Instant,
    addresses: Vec<SocketAddr>,
    /// The cluster's addresses when `upstream` was built.
    network: Arc<Network>,
    /// The endpoints for the allowed addresses.
    upstream: Option<Arc<Upstream>>,
}

/// Locked during a lookup, so that concurrent requests share it.
type Entry = Arc<tokio::sync::Mutex<Resolution>>;

/// The recently used hosts and ports.
#[derive(Debug, Default)]
pub(crate) struct ExternalHosts(Mutex<HashMap<(String, u16, Reach), Entry>>);

impl State {
    /// Returns a backend's current endpoints.
    pub(crate) async fn upstream(&self, backend: &Backend) -> Option<Arc<Upstream>> {
        match (&backend.external, &backend.port) {
            (Some(host), Port::Number(port)) => {
                Box::pin(self.external.get(host, *port, backend.reach, &self.network.load_full())).await
            }
            _ => self.upstreams.load().get(&backend.service, &backend.port),
        }
    }
}

impl ExternalHosts {
    /// Returns the endpoints of a host, and resolves it again if the cached addresses have expired.
    async fn get(&self, host: &str, port: u16, reach: Reach, network: &Arc<Network>) -> Option<Arc<Upstream>> {
        let entry = self.entry(host, port, reach);
        let mut resolution = entry.lock().await;

        let is_expired = resolution.expires <= Instant::now();
        if is_expired {
            resolution.look_up(host, port).await;
        }

        // An address can become a load balancer's while it is cached.
        if is_expired || !Arc::ptr_eq(&resolution.network, network) {
            resolution.network = network.clone();
            resolution.build_upstream(host, reach);
        }
        resolution.upstream.clone()
    }

    /// Returns the cache entry of a host. A new entry starts out expired, and adding it evicts the unused ones.
    fn entry(&self, host: &str, port: u16, reach: Reach) -> Entry {
        let key = (host.to_owned(), port, reach);
        let mut hosts = self.0.lock();
        if let Some(entry) = hosts.get(&key) {
            return entry.clone();
        }

        // A locked entry is in use.
        hosts.retain(|_, entry| entry.try_lock().map_or(true, |entry| entry.expires.elapsed() < UNUSED));
        let empty =
            Resolution { expires: Instant::now(), addresses: Vec::new(), network: Arc::default(), upstream: None };
        hosts.entry(key).or_insert(Arc::new(empty.into())).clone()
    }
}

impl Resolution {
    /// If the lookup fails, the previous addresses stay in use.
    async fn look_up(&mut self, host: &str, port: u16) {
        let result = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((host, port))).await;

        match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(addresses) => {
                self.addresses = addresses.collect();
                self.expires = Instant::now() + TTL;
            }
            Err(error) => {
                warn!(%error, host, "failed to resolve a backend");
                self.expires = Instant::now() + FAILURE_TTL;
            }
        }
    }

    /// Unchanged endpoints keep their connections.
    fn build_upstream(&mut self, host: &str, reach: Reach) {
        if self.addresses.is_empty() {
            return;
        }

        let pooled = self.upstream.as_deref().map(Upstream::endpoints).unwrap_or_default();
        let mut endpoints = Vec::new();
        for address in self.addresses.iter().copied() {
            if let Err(error) = destinations::check(address, reach, &self.network, destinations::is_on_interface) {
                warn!(%error, host, %address, "not connecting to an external backend");
                continue;
            }

            let existing = pooled.iter().find(|endpoint| endpoint.address == address).cloned();
            endpoints.push(existing.unwrap_or_else(|| Arc::new(Endpoint::new(address, None, Some(host)))));
        }

        self.upstream = Some(Upstream::new(endpoints, None));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cached_address_is_denied_once_a_load_balancer_has_it() {
        let hosts = ExternalHosts::default();
        let count = async |reach, network: &Arc<Network>| {
            hosts.get("198.51.100.7", 80, reach, network).await.unwrap().endpoints().len()
        };
        assert_eq!(count(Reach::Outside, &Arc::default()).await, 1);

        let network = Arc::new(Network { load_balancers: [[198, 51, 100, 7].into()].into(), ..Network::default() });
        assert_eq!(count(Reach::Nodes, &network).await, 1);
        assert_eq!(count(Reach::Outside, &network).await, 0);
    }
}
