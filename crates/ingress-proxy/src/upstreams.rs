//! The current endpoints of each Service port.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ingress_routes::source::BackendProtocol;
use ingress_routes::{Name, Port};
use ipnet::IpNet;

use crate::pool::Endpoint;

/// One endpoint of a Service port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpstreamEndpoint {
    /// The endpoint's address.
    pub address: SocketAddr,
    /// The protocol that the Service specifies, if any.
    pub protocol: Option<BackendProtocol>,
}

/// The cluster's addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Network {
    /// The pod CIDRs.
    pub pods: Vec<IpNet>,
    /// The Service CIDRs.
    pub services: Vec<IpNet>,
    /// The addresses of the other nodes, and the public addresses that are mapped to any node.
    pub nodes: BTreeSet<IpAddr>,
    /// The load balancer addresses and external IPs of Services.
    pub load_balancers: BTreeSet<IpAddr>,
    /// The source addresses for connections to pods, by which network policies recognize the proxy.
    pub sources: Vec<IpAddr>,
}

impl Network {
    fn source(&self, to: IpAddr) -> Option<IpAddr> {
        if !self.pods.iter().any(|range| range.contains(&to)) {
            return None;
        }
        self.sources.iter().copied().find(|source| source.is_ipv4() == to.is_ipv4())
    }
}

/// How to select among endpoints.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Preference {
    #[default]
    RoundRobin,
    /// The endpoint with this ID, if it is available.
    Endpoint(u64),
    /// Rendezvous hashing, which gives the same endpoint on every node and moves few keys when endpoints change.
    Hash(u64),
}

/// The endpoints and connection pools of all Service ports.
#[derive(Debug, Default)]
pub struct Upstreams {
    services: HashMap<(Name, Port), Arc<Upstream>>,
    endpoints: HashMap<SocketAddr, Arc<Endpoint>>,
}

/// The endpoints of one Service port.
#[derive(Debug)]
pub(crate) struct Upstream {
    endpoints: Vec<Arc<Endpoint>>,
    /// The protocol that the Service specifies, if any.
    pub(crate) protocol: Option<BackendProtocol>,
    next: AtomicUsize,
}

/// The endpoint for one attempt.
pub(crate) struct Choice {
    pub(crate) endpoint: Arc<Endpoint>,
    /// Whether other untried endpoints remain.
    pub(crate) has_others: bool,
}

impl Upstreams {
    /// Builds the next version. Unchanged endpoints keep their connections.
    pub(crate) fn next(&self, targets: BTreeMap<(Name, Port), Vec<UpstreamEndpoint>>, network: &Network) -> Self {
        let mut next = Self::default();
        for (port, targets) in targets {
            let mut endpoints = Vec::with_capacity(targets.len());
            for &UpstreamEndpoint { address, .. } in &targets {
                let endpoint = next.endpoints.entry(address).or_insert_with(|| self.reuse_or_create(address, network));
                endpoints.push(endpoint.clone());
            }

            let protocol = targets.first().and_then(|target| target.protocol);
            next.services.insert(port, Upstream::new(endpoints, protocol));
        }
        next
    }

    fn reuse_or_create(&self, address: SocketAddr, network: &Network) -> Arc<Endpoint> {
        match self.endpoints.get(&address) {
            Some(endpoint) => endpoint.clone(),
            None => Arc::new(Endpoint::new(address, network.source(address.ip()), None)),
        }
    }

    /// Aborts the requests that are waiting for removed endpoints on dead nodes.
    pub(crate) fn cancel_dead(&self, next: &Self, dead: &[IpNet]) {
        for (address, endpoint) in &self.endpoints {
            let is_removed = !next.endpoints.contains_key(address);
            if is_removed && dead.iter().any(|range| range.contains(&address.ip())) {
                endpoint.lost.cancel();
            }
        }
    }

    /// Returns the endpoints of a Service port, or `None` if it does not exist.
    pub(crate) fn get(&self, service: &Name, port: &Port) -> Option<Arc<Upstream>> {
        self.services.get(&(service.clone(), port.clone())).cloned()
    }
}

impl Upstream {
    pub(crate) fn new(endpoints: Vec<Arc<Endpoint>>, protocol: Option<BackendProtocol>) -> Arc<Self> {
        Arc::new(Self { endpoints, protocol, next: AtomicUsize::new(rand::random::<u16>().into()) })
    }

    pub(crate) fn endpoints(&self) -> &[Arc<Endpoint>] {
        &self.endpoints
    }

    /// Selects an untried endpoint, preferring one that has not failed recently.
    pub(crate) fn choose(&self, tried: &[SocketAddr], preference: Preference) -> Option<Choice> {
        let count = self.endpoints.len();
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        let round_robin = (0..count).map(|offset| &self.endpoints[first.wrapping_add(offset) % count]);
        let mut untried = round_robin.filter(|endpoint| !tried.contains(&endpoint.address));
        let mut healthy = untried.clone().filter(|endpoint| !endpoint.failed_recently());

        let fallback = untried.next()?;
        let preferred = match preference {
            Preference::RoundRobin => None,
            Preference::Endpoint(id) => healthy.clone().find(|endpoint| endpoint.id == id),
            Preference::Hash(key) => healthy.clone().max_by_key(|endpoint| mix(endpoint.id ^ key)),
        };

        let endpoint = preferred.or_else(|| healthy.next()).unwrap_or(fallback);
        Some(Choice { endpoint: endpoint.clone(), has_others: untried.next().is_some() })
    }
}

/// A hash that is the same on every node and in every release.
pub(crate) fn stable_hash(text: &str) -> u64 {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    digest.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes)
}

/// The finalizer of SplitMix64.
fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}
