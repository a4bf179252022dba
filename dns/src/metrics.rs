//! The DNS server's metrics.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

/// The counters of one server. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    /// Queries received.
    pub requests: Counter,
    /// Queries answered from the cluster zone.
    pub local: Counter,
    /// Queries answered from the cache.
    pub cached: Counter,
    /// Queries forwarded to an upstream server.
    pub forwarded: Counter,
    /// Queries that no upstream server answered.
    pub failed: Counter,
    /// Packets that were not queries, and queries dropped because of overload.
    pub dropped: Counter,
    /// TCP connections accepted.
    pub connections: Counter,
}

impl Metrics {
    /// Registers the counters with the prefix `mesh_dns_`.
    pub fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("mesh_dns");
        registry.register("requests", "Queries received", self.requests.clone());
        registry.register("local", "Queries answered from the cluster zone", self.local.clone());
        registry.register("cached", "Queries answered from the cache", self.cached.clone());
        registry.register("forwarded", "Queries forwarded upstream", self.forwarded.clone());
        registry.register("failed", "Queries that no upstream server answered", self.failed.clone());
        registry.register("dropped", "Packets and queries dropped", self.dropped.clone());
        registry.register("connections", "TCP connections accepted", self.connections.clone());
    }
}
