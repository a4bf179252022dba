//! The current endpoints of each Service port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use imbl::HashMap;
use ingress_core::source::BackendProtocol;
use ingress_core::{Name, Port};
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

/// The endpoints of each port of a Service.
pub type ServiceEndpoints = Vec<(Port, Vec<UpstreamEndpoint>)>;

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

/// The endpoints and connection pools of all Service ports. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Upstreams {
    services: HashMap<Name, Vec<(Port, Arc<Upstream>)>>,
    /// Each endpoint, with the number of Service ports that use it.
    endpoints: HashMap<SocketAddr, (Arc<Endpoint>, usize)>,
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
    /// Replaces the endpoints of some Services. Returns those that no Service uses any more.
    pub(crate) fn update(
        &mut self,
        services: BTreeMap<Name, ServiceEndpoints>,
        network: &Network,
    ) -> Vec<Arc<Endpoint>> {
        let mut replaced = Vec::new();
        for (service, ports) in services {
            let mut upstreams = Vec::with_capacity(ports.len());
            for (port, targets) in ports {
                let endpoints = targets.iter().map(|target| self.acquire(target.address, network)).collect();
                let protocol = targets.first().and_then(|target| target.protocol);
                upstreams.push((port, Upstream::new(endpoints, protocol)));
            }

            replaced.extend(self.services.remove(&service).unwrap_or_default());
            if !upstreams.is_empty() {
                self.services.insert(service, upstreams);
            }
        }

        // This comes last, so that unchanged endpoints keep their connections.
        let endpoints = replaced.iter().flat_map(|(_, upstream)| upstream.endpoints());
        endpoints.filter_map(|endpoint| self.release(endpoint.address)).collect()
    }

    fn acquire(&mut self, address: SocketAddr, network: &Network) -> Arc<Endpoint> {
        let create = || (Arc::new(Endpoint::new(address, network.source(address.ip()), None)), 0);
        let (endpoint, users) = self.endpoints.entry(address).or_insert_with(create);
        *users += 1;
        endpoint.clone()
    }

    /// Returns the endpoint if this was its last user.
    fn release(&mut self, address: SocketAddr) -> Option<Arc<Endpoint>> {
        let (_, users) = self.endpoints.get_mut(&address)?;
        *users -= 1;
        if *users > 0 {
            return None;
        }

        self.endpoints.remove(&address).map(|(endpoint, _)| endpoint)
    }

    /// Returns the endpoints of a Service port, or `None` if it does not exist.
    pub(crate) fn get(&self, service: &Name, port: &Port) -> Option<Arc<Upstream>> {
        let (_, upstream) = self.services.get(service)?.iter().find(|(candidate, _)| candidate == port)?;
        Some(upstream.clone())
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
