//! Forwards queries to upstream servers.
//!
//! Concurrent identical queries share one upstream request. This saves work and breaks forwarding loops: a query that
//! comes back to this server waits for itself and times out.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{join, join_all};
use futures::stream::FuturesUnordered;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::debug;

use super::cache::{Cache, Key};
use super::exchange::{Exchange, Request, exchange};
use super::outages::Outages;
use super::plain::PlainQuery;
use super::upstream::Upstream;
use crate::metrics::Metrics;

/// If a server has not responded after this long, the next one is also queried.
const HEDGE_DELAY: Duration = Duration::from_millis(250);

/// A server that was slower than another is queried last for this long.
const SLOW_PENALTY: Duration = Duration::from_secs(30);

/// How long a query waits for a response. glibc gives up after two attempts of 5 s.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout during a confirmed outage, so that clients move on to their next search domain. Checks keep the full
/// timeout, and so detect a server that has come back but is slow.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between checks during an outage.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// No upstream server responded.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("no upstream server answered")]
pub(super) struct Unanswered;

type Outcome = Result<Arc<Message>, Unanswered>;

/// A caching forwarder.
#[derive(Debug)]
pub(super) struct Forwarder {
    upstream: RwLock<Upstream>,
    cache: Mutex<Cache>,
    flights: Mutex<HashMap<Key, watch::Receiver<Option<Outcome>>>>,
    /// When each server was last outpaced by another or failed.
    slow: Mutex<HashMap<SocketAddr, Instant>>,
    outages: Mutex<Outages>,
    query_failed: Notify,
    exchange: Exchange,
    metrics: Metrics,
}

/// An in-flight query. Dropping it releases all waiters.
struct Flight<'a> {
    forwarder: &'a Forwarder,
    key: Key,
    result: watch::Sender<Option<Outcome>>,
}

impl Drop for Flight<'_> {
    fn drop(&mut self) {
        self.forwarder.flights.lock().remove(&self.key);
    }
}

impl Forwarder {
    pub(super) fn new(upstream: Upstream, metrics: Metrics) -> Self {
        Self {
            upstream: RwLock::new(upstream),
            cache: Mutex::default(),
            flights: Mutex::default(),
            slow: Mutex::default(),
            outages: Mutex::default(),
            query_failed: Notify::new(),
            exchange,
            metrics,
        }
    }

    pub(super) fn set_upstream(&self, upstream: Upstream) {
        let same = *self.upstream.read() == upstream;
        if !same {
            *self.upstream.write() = upstream;
            self.slow.lock().clear();
            *self.outages.lock() = Outages::default();
            self.cache.lock().clear();
        }
    }

    /// Caches a response if its TTL and size permit.
    pub(super) fn store(&self, key: Key, answer: &Arc<Message>) {
        self.cache.lock().put(key, answer, Instant::now().into_std());
    }

    /// Returns a cached response, and counts the hit.
    pub(super) fn cached(&self, key: &Key) -> Option<Arc<Message>> {
        let answer = self.cache.lock().get(key, Instant::now().into_std())?;
        self.metrics.cached.inc();
        Some(answer)
    }

    /// Writes a cached response, and counts the hit. Returns `None` if there is none, or if hickory must encode it.
    pub(super) fn write_cached(&self, query: &PlainQuery<'_>, servers: &[SocketAddr], out: &mut Vec<u8>) -> Option<()> {
        self.cache.lock().write(query, servers, Instant::now().into_std(), out)?;
        self.metrics.cached.inc();
        Some(())
    }

    /// Resolves a query from the cache or from `servers`, which default to the upstream servers.
    ///
    /// # Errors
    /// Fails if no server responds.
    pub(super) async fn resolve(&self, request: Request, servers: Vec<SocketAddr>) -> Outcome {
        let key = Key::new(&request, servers);
        if let Some(answer) = self.cached(&key) {
            return Ok(answer);
        }

        match self.start_flight(&key) {
            Ok(flight) => {
                let outcome = self.forward(request, &key.servers).await;
                match &outcome {
                    Ok(answer) => self.store(key, answer),
                    Err(Unanswered) => _ = self.metrics.failed.inc(),
                }
                flight.result.send_replace(Some(outcome.clone()));
                outcome
            }
            // An identical query is in progress. If its task is cancelled, the channel closes without an outcome.
            Err(mut in_progress) => match in_progress.wait_for(Option::is_some).await {
                Ok(outcome) => outcome.clone().unwrap_or(Err(Unanswered)),
                Err(_) => Err(Unanswered),
            },
        }
    }

    /// Starts a flight, or returns a receiver for the one that is in progress.
    fn start_flight(&self, key: &Key) -> Result<Flight<'_>, watch::Receiver<Option<Outcome>>> {
        let mut flights = self.flights.lock();
        if let Some(flight) = flights.get(key) {
            return Err(flight.clone());
        }
        let (result, follow) = watch::channel(None);
        flights.insert(key.clone(), follow);
        Ok(Flight { forwarder: self, key: key.clone(), result })
    }

    /// Forwards a client's query, and records a failure.
    async fn forward(&self, request: Request, stub_servers: &[SocketAddr]) -> Outcome {
        self.metrics.forwarded.inc();
        let servers = self.servers(stub_servers);
        if servers.is_empty() {
            return Err(Unanswered);
        }

        let is_down = self.outages.lock().is_confirmed(&servers, Instant::now());
        let outcome = self.fetch(&request, &servers, if is_down { OUTAGE_TIMEOUT } else { TIMEOUT }).await;

        // Servers that were replaced in the meantime are no longer a problem.
        if !outcome.as_deref().is_ok_and(is_usable) && servers == self.servers(stub_servers) {
            self.outages.lock().on_failure(&servers, request, Instant::now());
            self.query_failed.notify_one();
        }
        outcome
    }

    /// Returns the servers that a forwarding rule names, or else the node's upstream servers.
    fn servers(&self, stub_servers: &[SocketAddr]) -> Vec<SocketAddr> {
        if stub_servers.is_empty() { self.upstream.read().servers.clone() } else { stub_servers.to_vec() }
    }

    /// Queries the servers in order, and moves on to the next after a failure or [`HEDGE_DELAY`] without abandoning
    /// earlier ones. Returns the first usable response, or else the last error response.
    async fn fetch(&self, request: &Request, servers: &[SocketAddr], timeout: Duration) -> Outcome {
        let deadline = Instant::now() + timeout;
        let mut untried = self.in_order(servers).into_iter().peekable();
        let mut pending = FuturesUnordered::new();
        let mut tried = Vec::new();
        let mut outcome = Err(Unanswered);

        loop {
            if let Some(server) = untried.next() {
                tried.push(server);
                pending.push(async move { (server, (self.exchange)(server, request).await) });
            }

            let finished = tokio::select! {
                finished = pending.next() => finished,
                () = sleep(HEDGE_DELAY), if untried.peek().is_some() => continue,
                () = sleep_until(deadline) => None,
            };

            match finished {
                Some((server, Ok(response))) if is_usable(&response) => {
                    tried.retain(|other| *other != server);
                    self.mark_slow(&tried);
                    self.outages.lock().on_success(servers);
                    return Ok(Arc::new(response));
                }
                // Another server may have a usable response. This one was not slow, so it keeps its position.
                Some((server, Ok(response))) => {
                    tried.retain(|other| *other != server);
                    outcome = Ok(Arc::new(response));
                }
                Some((server, Err(error))) => {
                    debug!(%error, %server, name = %request.query.name, "upstream query failed")
                }
                // The deadline has passed, or every server has failed.
                None => return outcome,
            }
        }
    }

    /// Checks the servers for which queries have failed, until they work again. Never returns.
    pub(super) async fn check_outages(&self) {
        // The checks overlap, so that a dead group does not delay the check of another.
        let mut running = FuturesUnordered::new();
        loop {
            let due = self.outages.lock().due_checks(Instant::now());
            if due.is_empty() {
                running.clear();
                self.query_failed.notified().await;
                continue;
            }

            running.push(join_all(due.into_iter().map(|(servers, failed)| self.check(servers, failed))));

            let next = Instant::now() + CHECK_INTERVAL;
            // Drive the checks until all have finished or the next round is due.
            while let Ok(Some(_)) = timeout_at(next, running.next()).await {}
            sleep_until(next).await;
        }
    }

    /// Queries the root zone, which any working resolver knows. A stub zone's server does not, so the failed query is
    /// also repeated.
    async fn check(&self, servers: Vec<SocketAddr>, failed: Request) {
        let root = Request { query: Query::query(Name::root(), RecordType::NS), ..failed };

        // `fetch` records a success.
        let _ = join(self.fetch(&root, &servers, TIMEOUT), self.fetch(&failed, &servers, TIMEOUT)).await;
    }

    pub(super) fn failing_servers(&self) -> Vec<SocketAddr> {
        self.outages.lock().failing_servers(Instant::now()).into_iter().collect()
    }

    /// Returns the servers, with recently slow ones last.
    fn in_order(&self, servers: &[SocketAddr]) -> Vec<SocketAddr> {
        let mut servers = servers.to_vec();
        let slow = self.slow.lock();
        servers.sort_by_key(|server| slow.get(server).is_some_and(|since| since.elapsed() < SLOW_PENALTY));
        servers
    }

    fn mark_slow(&self, servers: &[SocketAddr]) {
        self.slow.lock().extend(servers.iter().map(|server| (*server, Instant::now())));
    }
}

fn is_usable(answer: &Message) -> bool {
    matches!(answer.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
}

#[cfg(test)]
mod tests;
