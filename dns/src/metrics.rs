//! The DNS server's metrics.

use hickory_proto::op::ResponseCode;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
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
    /// Responses by code.
    responses: Family<[(&'static str, &'static str); 1], Counter>,
}

impl Metrics {
    /// Counts an encoded response.
    pub(crate) fn count_response(&self, packet: &[u8]) {
        // The code is the low half of the header's fourth byte.
        let code = match packet.get(3).map(|flags| ResponseCode::from_low(flags & 0x0f)) {
            Some(ResponseCode::NoError) => "NOERROR",
            Some(ResponseCode::FormErr) => "FORMERR",
            Some(ResponseCode::ServFail) => "SERVFAIL",
            Some(ResponseCode::NXDomain) => "NXDOMAIN",
            Some(ResponseCode::NotImp) => "NOTIMP",
            Some(ResponseCode::Refused) => "REFUSED",
            _ => "other",
        };
        self.responses.get_or_create(&[("rcode", code)]).inc();
    }

    /// Renders the counters in the Prometheus text format, with CoreDNS's names where it has an equivalent.
    #[must_use]
    pub fn render(&self) -> String {
        let mut registry = Registry::default();
        registry.register("coredns_dns_responses", "Responses by code", self.responses.clone());
        for (name, help, counter) in [
            ("coredns_dns_requests", "Queries received", &self.requests),
            ("coredns_cache_hits", "Queries answered from the cache", &self.cached),
            ("mesh_dns_local", "Queries answered from the cluster zone", &self.local),
            ("mesh_dns_forwarded", "Queries forwarded upstream", &self.forwarded),
            ("mesh_dns_failed", "Queries that no upstream server answered", &self.failed),
            ("mesh_dns_dropped", "Packets and queries dropped", &self.dropped),
            ("mesh_dns_connections", "TCP connections accepted", &self.connections),
        ] {
            registry.register(name, help, counter.clone());
        }

        let mut text = String::new();
        encode(&mut text, &registry).expect("writing into memory does not fail");
        text
    }
}
