//! Tracks the groups of upstream servers in which no server works. A group is the node's name servers, or those of a
//! stub zone. Does no I/O.
//!
//! A failed query only raises a suspicion, because its domain may be broken. The forwarder then checks the group, and
//! any usable response ends the outage.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::exchange::Request;

/// How long the first check may take before an outage is confirmed. libc resolvers wait as long.
const CONFIRM_AFTER: Duration = Duration::from_secs(5);

/// An outage is forgotten this long after a client's query last failed, so that an idle node sends no checks.
pub(super) const FORGET_AFTER: Duration = Duration::from_secs(300);

/// The suspected and confirmed outages, by group.
#[derive(Debug, Default)]
pub(super) struct Outages(BTreeMap<Vec<SocketAddr>, Outage>);

#[derive(Debug)]
struct Outage {
    first_failure: Instant,
    last_failure: Instant,
    last_request: Request,
}

impl Outages {
    /// Records that a client's query got no usable response.
    pub(super) fn on_failure(&mut self, servers: &[SocketAddr], request: Request, now: Instant) {
        let first_failure = self.0.get(servers).map_or(now, |outage| outage.first_failure);
        self.0.insert(servers.to_vec(), Outage { first_failure, last_failure: now, last_request: request });
    }

    pub(super) fn on_success(&mut self, servers: &[SocketAddr]) {
        self.0.remove(servers);
    }

    pub(super) fn is_confirmed(&self, servers: &[SocketAddr], now: Instant) -> bool {
        self.0.get(servers).is_some_and(|outage| now >= outage.first_failure + CONFIRM_AFTER)
    }

    /// Returns the servers of all confirmed outages.
    pub(super) fn failing_servers(&self, now: Instant) -> BTreeSet<SocketAddr> {
        self.0.keys().filter(|servers| self.is_confirmed(servers, now)).flatten().copied().collect()
    }

    /// Returns each group that needs a check, with its last failed request.
    pub(super) fn due_checks(&mut self, now: Instant) -> Vec<(Vec<SocketAddr>, Request)> {
        self.0.retain(|_, outage| now < outage.last_failure + FORGET_AFTER);
        self.0.iter().map(|(servers, outage)| (servers.clone(), outage.last_request.clone())).collect()
    }
}
