//! The current endpoints of each Service port.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ipnet::IpNet;
use routing::source::Speaks;
use routing::{Name, Port};

use crate::pool::Endpoint;

/// One endpoint of a Service port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The endpoint's address.
    pub address: SocketAddr,
    /// The protocol that the Service specifies, if any.
    pub speaks: Option<Speaks>,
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
    pub(crate) speaks: Option<Speaks>,
    next: AtomicUsize,
}

impl Upstreams {
    /// Builds the next version. Unchanged endpoints keep their connections.
    pub(crate) fn next(&self, places: BTreeMap<(Name, Port), Vec<Place>>) -> Self {
        let mut endpoints: HashMap<SocketAddr, Arc<Endpoint>> = HashMap::new();
        let mut endpoint = |place: &Place| {
            let known = || self.endpoints.get(&place.address).cloned();
            let made = || known().unwrap_or_else(|| Arc::new(Endpoint::new(place.address)));
            endpoints.entry(place.address).or_insert_with(made).clone()
        };
        let upstream = |places: Vec<Place>, endpoint: &mut dyn FnMut(&Place) -> Arc<Endpoint>| Upstream {
            speaks: places.first().and_then(|place| place.speaks),
            endpoints: places.iter().map(endpoint).collect(),
            next: AtomicUsize::new(rand::random::<u16>().into()),
        };
        let services = places.into_iter().map(|(port, places)| (port, upstream(places, &mut endpoint))).collect();
        Self { services, endpoints }
    }

    /// Aborts the requests that are waiting for removed endpoints on dead nodes.
    pub(crate) fn give_up(&self, next: &Self, dead: &[IpNet]) {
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
        let good = turn().find(|one| !tried.contains(&one.address) && !one.failed_lately());
        Some((good.unwrap_or(any).clone(), others))
    }
}
