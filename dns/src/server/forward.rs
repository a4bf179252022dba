//! Forwards queries to upstream servers.
//!
//! Concurrent identical queries share one upstream request. This saves work and breaks forwarding loops: a query that
//! comes back to this server waits for itself and times out.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hickory_proto::op::{Edns, Message, MessageType, Query, ResponseCode};
use parking_lot::{Mutex, RwLock};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::cache::{Cache, Key};
use super::message::labels;
use super::upstream::Upstream;
use crate::metrics::Metrics;

/// Timeout per server. libc resolvers wait 5 s, which leaves time for two servers.
const TIMEOUT: Duration = Duration::from_secs(2);

/// If a server has not responded after this long, the next one is also queried.
const HEDGE_DELAY: Duration = Duration::from_millis(250);

/// A server that was slower than another is queried last for this long.
const SLOW_PENALTY: Duration = Duration::from_secs(30);

/// Overall timeout. Clients have given up by then.
const DEADLINE: Duration = Duration::from_secs(6);

/// How many times each server is tried before the query fails.
const ROUNDS: usize = 2;

/// Maximum UDP response size in bytes.
const UDP_MAX: u16 = 1232;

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
            metrics,
        }
    }

    pub(super) fn set_upstream(&self, upstream: Upstream) {
        let same = *self.upstream.read() == upstream;
        if !same {
            *self.upstream.write() = upstream;
            self.slow.lock().clear();
            self.cache.lock().clear();
        }
    }

    /// Resolves a query from the cache or from `servers`, which default to the upstream servers.
    ///
    /// # Errors
    /// Fails if no server responds.
    pub(super) async fn resolve(
        &self,
        query: Query,
        servers: Vec<SocketAddr>,
        dnssec: bool,
        unchecked: bool,
    ) -> Outcome {
        let key = Key {
            name: labels(&query.name).join("."),
            kind: query.query_type.into(),
            flags: (dnssec, unchecked),
            servers,
        };
        if let Some(answer) = self.cache.lock().get(&key, Instant::now()) {
            self.metrics.cached.inc();
            return Ok(answer);
        }
        match self.start_flight(&key) {
            Ok(flight) => {
                let fetched = timeout(DEADLINE, self.fetch(query, &key.servers, dnssec, unchecked)).await;
                let outcome = fetched.unwrap_or(Err(Unanswered));
                match &outcome {
                    Ok(answer) => self.cache.lock().put(key, answer, Instant::now()),
                    Err(Unanswered) => _ = self.metrics.failed.inc(),
                }
                flight.result.send_replace(Some(outcome.clone()));
                outcome
            }
            Err(mut others) => match others.wait_for(Option::is_some).await {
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

    async fn fetch(&self, query: Query, servers: &[SocketAddr], dnssec: bool, unchecked: bool) -> Outcome {
        self.metrics.forwarded.inc();
        let servers = self.in_order(servers);
        let mut left = std::iter::repeat_n(&servers, ROUNDS).flatten().copied().peekable();
        let (mut pending, mut waiting, mut last) = (FuturesUnordered::new(), Vec::new(), None);
        loop {
            if let Some(server) = left.next() {
                let query = &query;
                waiting.push(server);
                pending.push(async move { (server, exchange(server, query, dnssec, unchecked).await) });
            }
            tokio::select! {
                Some((server, answer)) = pending.next() => {
                    waiting.retain(|one| *one != server);
                    match answer {
                        Ok(answer) if is_usable(&answer) => {
                            self.mark_slow(&waiting);
                            return Ok(Arc::new(answer));
                        }
                        // Another server may have a usable response.
                        Ok(answer) => last = Some(answer),
                        Err(error) => {
                            self.mark_slow(&[server]);
                            debug!(%error, %server, name = %query.name, "upstream query failed");
                        }
                    }
                }
                () = sleep(HEDGE_DELAY), if left.peek().is_some() => {}
                else => return last.map(Arc::new).ok_or(Unanswered),
            }
        }
    }

    /// Returns the servers, with recently slow ones last.
    fn in_order(&self, own: &[SocketAddr]) -> Vec<SocketAddr> {
        let mut servers = if own.is_empty() { self.upstream.read().servers.clone() } else { own.to_vec() };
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

async fn exchange(server: SocketAddr, query: &Query, dnssec: bool, unchecked: bool) -> io::Result<Message> {
    let mut message = Message::query();
    message.metadata.id = rand::random();
    message.metadata.recursion_desired = true;
    message.metadata.checking_disabled = unchecked;
    message.add_query(query.clone());
    let mut edns = Edns::new();
    edns.set_max_payload(UDP_MAX);
    edns.set_dnssec_ok(dnssec);
    message.set_edns(edns);
    let packet = message.to_vec().map_err(io::Error::other)?;
    let answer = timeout(TIMEOUT, over_udp(server, &packet, &message)).await??;
    if answer.metadata.truncation {
        return timeout(TIMEOUT, over_tcp(server, &packet, &message)).await?;
    }
    Ok(answer)
}

/// Uses a new socket for each query, so that a spoofer must also guess the source port.
async fn over_udp(server: SocketAddr, packet: &[u8], request: &Message) -> io::Result<Message> {
    let any: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(packet).await?;
    let mut buffer = [0; UDP_MAX as usize];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if let Some(answer) = read(&buffer[..length], request) {
            return Ok(answer);
        }
    }
}

async fn over_tcp(server: SocketAddr, packet: &[u8], request: &Message) -> io::Result<Message> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(packet.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), packet].concat()).await?;
    let length = stream.read_u16().await?;
    let mut buffer = vec![0; length.into()];
    stream.read_exact(&mut buffer).await?;
    read(&buffer, request).ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))
}

/// Parses a packet if it is the response to `request`.
fn read(packet: &[u8], request: &Message) -> Option<Message> {
    let answer = Message::from_vec(packet).ok()?;
    let fits = answer.metadata.message_type == MessageType::Response
        && answer.metadata.id == request.metadata.id
        && answer.queries == request.queries;
    fits.then_some(answer)
}
