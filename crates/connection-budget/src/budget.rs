//! Tracks what a listener's connections hold, and sheds some when that is too much.
//!
//! The ledger holds a *reservation* for each connection: the most that it has used since the last scan. A connection
//! takes the lock only to raise its reservation, so a series of similar requests takes none.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::cost::Resource;
use crate::permit::Usage;
use crate::report::{self, LogThrottle};
use crate::{Cost, Permit, Source, process_limits, victims};

/// How long the process's limits are cached. An operator can change them at any time.
const LIMITS_TTL: Duration = Duration::from_secs(1);

/// Pause after a failed `accept`, for example when the system is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A scan leaves this fraction of the limit free, which spreads its cost over many new connections.
const HEADROOM_DIVISOR: usize = 32;

/// Unauthenticated connections may use this fraction of the sockets even if authenticated ones use all of them, because
/// every client starts unauthenticated.
const NEWCOMER_DIVISOR: usize = 8;

/// Authenticated connections may hold this many times the memory of the others.
const AUTHENTICATED_MEMORY_FACTOR: usize = 3;

/// The part of the process's limits that a listener may use.
#[derive(Clone, Copy, Debug)]
pub struct Share {
    /// The listener's name in metrics and logs.
    pub listener: &'static str,
    /// For unauthenticated connections, of the lowest of the machine's memory, the cgroup's limit and the rlimits.
    pub memory_percent: usize,
    /// Of the limit of open files.
    pub files_percent: usize,
    /// A ceiling that applies however high that limit is.
    pub files_max: usize,
}

impl Share {
    /// Returns the share of a listener that has few legitimate clients, such as a metrics port.
    #[must_use]
    pub const fn small(listener: &'static str, files_max: usize) -> Self {
        Self { listener, memory_percent: 4, files_percent: 4, files_max }
    }

    fn of(self, process: Cost) -> Cost {
        let files = process.files.saturating_mul(self.files_percent) / 100;
        Cost { bytes: process.bytes / 100 * self.memory_percent, files: files.min(self.files_max) }
    }
}

/// The resources of one listener, or of several that share them. Clones refer to the same budget.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Mutex<Ledger>>);

#[derive(Debug)]
struct Ledger {
    listener: &'static str,
    /// `None` if the limit is fixed.
    share: Option<Share>,
    limit: Cost,
    limit_read: Instant,
    next_id: u64,
    unauthenticated: Pool,
    authenticated: Pool,
    accept_errors: LogThrottle,
}

/// Connections that can displace each other.
#[derive(Debug, Default)]
struct Pool {
    connections: BTreeMap<u64, Arc<Usage>>,
    /// The sum of their reservations.
    reserved: Cost,
}

impl Budget {
    /// Creates a budget that follows the process's limits.
    #[must_use]
    pub fn new(share: Share) -> Self {
        let budget = Self::fixed(share.listener, share.of(process_limits::read()));
        budget.0.lock().share = Some(share);
        budget
    }

    /// Creates a budget with a constant limit.
    #[must_use]
    pub fn fixed(listener: &'static str, limit: Cost) -> Self {
        Self(Arc::new(Mutex::new(Ledger {
            listener,
            share: None,
            limit,
            limit_read: Instant::now(),
            next_id: 0,
            unauthenticated: Pool::default(),
            authenticated: Pool::default(),
            accept_errors: LogThrottle::default(),
        })))
    }

    /// Accepts and admits the next connection, retrying after errors. It is cancel-safe.
    pub async fn accept(&self, listener: &TcpListener) -> (TcpStream, SocketAddr, Permit) {
        loop {
            match listener.accept().await {
                Ok((stream, client)) => return (stream, client, self.admit(Source::of(client.ip()))),
                Err(error) => {
                    let mut ledger = self.0.lock();
                    if ledger.accept_errors.allows() {
                        warn!(%error, listener = ledger.listener, "failed to accept a connection");
                    }
                }
            }
            sleep(ACCEPT_PAUSE).await;
        }
    }

    /// Admits a connection, which starts idle and unauthenticated. This may shed others, or the new one.
    #[must_use]
    pub fn admit(&self, source: Source) -> Permit {
        let mut ledger = self.0.lock();
        let usage = Arc::new(Usage::new(ledger.next_id, source));
        ledger.next_id += 1;

        ledger.unauthenticated.insert(usage.clone());
        ledger.enforce();
        Permit::new(self.clone(), usage)
    }

    /// Raises a connection's reservation to what it uses.
    pub(crate) fn reserve(&self, usage: &Usage) {
        let mut ledger = self.0.lock();
        if usage.is_shed() {
            return;
        }

        let pool = ledger.pool_of(usage);
        pool.reserved -= usage.reservation();
        pool.reserved += usage.raise_reservation();
        ledger.enforce();
    }

    pub(crate) fn authenticate(&self, usage: &Usage) {
        let mut ledger = self.0.lock();
        let Some(usage) = ledger.unauthenticated.remove(usage.id) else { return };

        usage.set_authenticated();
        ledger.authenticated.insert(usage);
        ledger.enforce();
    }

    pub(crate) fn release(&self, usage: &Usage) {
        self.0.lock().pool_of(usage).remove(usage.id);
    }
}

impl Ledger {
    fn pool_of(&mut self, usage: &Usage) -> &mut Pool {
        if usage.is_authenticated() { &mut self.authenticated } else { &mut self.unauthenticated }
    }

    fn enforce(&mut self) {
        if let Some(share) = self.share
            && self.limit_read.elapsed() >= LIMITS_TTL
        {
            self.limit = share.of(process_limits::read());
            self.limit_read = Instant::now();
        }

        let bytes = self.limit.bytes.saturating_mul(AUTHENTICATED_MEMORY_FACTOR);
        self.authenticated.enforce(self.listener, Cost { bytes, ..self.limit });

        let unused = self.limit.files.saturating_sub(self.authenticated.reserved.files);
        let files = unused.max(self.limit.files.div_ceil(NEWCOMER_DIVISOR));
        self.unauthenticated.enforce(self.listener, Cost { files, ..self.limit });
    }
}

impl Pool {
    fn insert(&mut self, usage: Arc<Usage>) {
        self.reserved += usage.reset_reservation();
        self.connections.insert(usage.id, usage);
    }

    fn remove(&mut self, id: u64) -> Option<Arc<Usage>> {
        let usage = self.connections.remove(&id)?;
        self.reserved -= usage.reservation();
        Some(usage)
    }

    fn enforce(&mut self, listener: &'static str, limit: Cost) {
        for resource in Resource::ALL {
            if self.reserved.of(resource) > limit.of(resource) {
                self.reset_reservations();
                self.shed(listener, resource, limit.of(resource));
            }
        }
    }

    fn reset_reservations(&mut self) {
        self.reserved = Cost::default();
        for usage in self.connections.values() {
            self.reserved += usage.reset_reservation();
        }
    }

    fn shed(&mut self, listener: &'static str, resource: Resource, limit: usize) {
        let now = Instant::now();
        let candidates = self.connections.values().map(|usage| usage.candidate(resource, now)).collect();
        let victims = victims::choose(candidates, limit - limit / HEADROOM_DIVISOR);

        for usage in victims.iter().filter_map(|victim| self.remove(victim.id)) {
            usage.shed();
        }

        if let Some(first) = victims.first() {
            report::record(listener, resource, limit, first.source, victims.len());
        }
    }
}

#[cfg(test)]
mod tests;
