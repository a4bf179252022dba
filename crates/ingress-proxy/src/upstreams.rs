//! The current endpoints of each Service port.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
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

/// The endpoints and connection pools of all Service ports.
#[derive(Debug, Default)]
pub struct Upstreams {
    services: HashMap<(Name, Port), Upstream>,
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

impl Upstreams {
    /// Builds the next version. Unchanged endpoints keep their connections.
    pub(crate) fn next(&self, targets: BTreeMap<(Name, Port), Vec<UpstreamEndpoint>>) -> Self {
        let mut endpoints: HashMap<SocketAddr, Arc<Endpoint>> = HashMap::new();
        let mut endpoint = |target: &UpstreamEndpoint| {
            let known = || self.endpoints.get(&target.address).cloned();
            let made = || known().unwrap_or_else(|| Arc::new(Endpoint::new(target.address)));
            endpoints.entry(target.address).or_insert_with(made).clone()
        };
        let upstream = |targets: Vec<UpstreamEndpoint>,
                        endpoint: &mut dyn FnMut(&UpstreamEndpoint) -> Arc<Endpoint>| Upstream {
            protocol: targets.first().and_then(|target| target.protocol),
            endpoints: targets.iter().map(endpoint).collect(),
            next: AtomicUsize::new(rand::random::<u16>().into()),
        };
        let services = targets.into_iter().map(|(port, targets)| (port, upstream(targets, &mut endpoint))).collect();
        Self { services, endpoints }
    }

    /// Aborts the requests that are waiting for removed endpoints on dead nodes.
    pub(crate) fn cancel_dead(&self, next: &Self, dead: &[IpNet]) {
        let gone = self.endpoints.iter().filter(|(address, _)| !next.endpoints.contains_key(address));
        let is_dead = |address: &SocketAddr| dead.iter().any(|range| range.contains(&address.ip()));
        gone.filter(|(address, _)| is_dead(address)).for_each(|(_, endpoint)| endpoint.lost.cancel());
    }

    /// Returns the endpoints of a Service port, or `None` if it does not exist.
    pub(crate) fn get(&self, service: &Name, port: &Port) -> Option<&Upstream> {
        self.services.get(&(service.clone(), port.clone()))
    }
}

impl Upstream {
    /// Selects an untried endpoint round-robin, preferring one that has not failed recently. Also returns whether
    /// others remain.
    pub(crate) fn choose(&self, tried: &[SocketAddr]) -> Option<(Arc<Endpoint>, bool)> {
        let (count, first) = (self.endpoints.len(), self.next.fetch_add(1, Ordering::Relaxed));
        let turn = || (0..count).map(|at| &self.endpoints[first.wrapping_add(at) % count]);
        let mut left = turn().filter(|one| !tried.contains(&one.address));
        let any = left.next()?;
        let others = left.next().is_some();
        let good = turn().find(|one| !tried.contains(&one.address) && !one.failed_recently());
        Some((good.unwrap_or(any).clone(), others))
    }
}
