//! Resolves backends outside the cluster, with the node's resolver.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use ingress_routes::{Backend, Port};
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

/// The cloud metadata services that do not have link-local addresses.
const METADATA: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)), IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254))];

/// The addresses of a host and when they expire. Locked during a lookup.
type Resolved = tokio::sync::Mutex<(Instant, Option<Arc<Upstream>>)>;

/// The recently used hosts and ports.
#[derive(Debug, Default)]
pub(crate) struct ExternalHosts(Mutex<HashMap<(String, u16), Arc<Resolved>>>);

impl State {
    /// Returns a backend's current endpoints.
    pub(crate) async fn upstream(&self, backend: &Backend) -> Option<Arc<Upstream>> {
        match (&backend.external, &backend.port) {
            (Some(host), Port::Number(port)) => self.external.get(host, *port, &self.network.load_full()).await,
            _ => self.upstreams.load().get(&backend.service, &backend.port),
        }
    }
}

impl ExternalHosts {
    /// If a lookup fails, the previous addresses stay in use.
    async fn get(&self, host: &str, port: u16, network: &Network) -> Option<Arc<Upstream>> {
        let entry = self.entry(host, port);
        let (expires, known) = &mut *entry.lock().await;
        if *expires > Instant::now() {
            return known.clone();
        }
        let found = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((host, port))).await;
        let found = found
            .unwrap_or_else(|late| Err(late.into()))
            .inspect_err(|error| warn!(%error, host, "failed to resolve a backend"));
        *expires = Instant::now() + if found.is_ok() { TTL } else { FAILURE_TTL };
        if let Ok(found) = found {
            let (allowed, denied): (Vec<_>, Vec<_>) = found.partition(|address| is_allowed(address.ip(), network));
            if let Some(address) = denied.first() {
                warn!(host, %address, "an external backend may not have a loopback, link-local, pod or Service address");
            }
            let pooled = known.as_deref().map(Upstream::endpoints).unwrap_or_default();
            let endpoint = |address| {
                let pooled = pooled.iter().find(|endpoint| endpoint.address == address).cloned();
                pooled.unwrap_or_else(|| Arc::new(Endpoint::new(address, None, Some(host))))
            };
            *known = Some(Upstream::new(allowed.into_iter().map(endpoint).collect(), None));
        }
        known.clone()
    }

    fn entry(&self, host: &str, port: u16) -> Arc<Resolved> {
        let (mut hosts, key) = (self.0.lock(), (host.to_owned(), port));
        if !hosts.contains_key(&key) {
            hosts.retain(|_, entry| entry.try_lock().map_or(true, |entry| entry.0.elapsed() < UNUSED));
        }
        hosts.entry(key).or_insert_with(|| Arc::new((Instant::now(), None).into())).clone()
    }
}

/// A tenant chooses the host, so it must not lead to what only the node can reach, or to other tenants' pods.
fn is_allowed(address: IpAddr, network: &Network) -> bool {
    let address = address.to_canonical();
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    let is_special = address.is_loopback() || address.is_unspecified() || is_link_local || METADATA.contains(&address);
    !is_special && !network.pods.iter().chain(&network.services).any(|range| range.contains(&address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_local_and_cluster_addresses_are_denied() {
        let network = Network { pods: vec!["10.42.0.0/16".parse().unwrap()], ..Network::default() };
        let allowed = |address: &str| is_allowed(address.parse().unwrap(), &network);
        assert!(["192.168.1.5", "2001:db8::1"].into_iter().all(allowed));
        assert!(
            !["127.0.0.2", "::ffff:127.0.0.1", "0.0.0.0", "::", "169.254.1.1", "fe80::1", "10.42.3.4"]
                .into_iter()
                .any(allowed)
        );
    }
}
