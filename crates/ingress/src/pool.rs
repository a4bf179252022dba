//! The connection pools for one endpoint. On each thread, idle HTTP/1 connections are reused, and requests share
//! HTTP/2 connections.
//!
//! This uses hyper's connection API, because its pooled client does not return an unsent request, which could be
//! retried on another endpoint.

mod alt_names;
pub(crate) mod liveness;
mod multiplexed;
pub(crate) mod tls;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use http::{Request, Response};
use http_client::Stream;
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::TokioIo;
use ingress_core::source::BackendProtocol;
use liveness::WatchedStream;
use multiplexed::Multiplexed;
pub(crate) use multiplexed::StreamSlot;
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use rustls_pki_types::ServerName;
use tls::ClientTls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpSocket;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::body::{Body, Error};
use crate::buffers;
use crate::short_reads::ShortReads;
use crate::workers::{PerWorker, THREADS};

/// Maximum idle connections per endpoint, which the threads divide among them. With fewer, the streams of a few HTTP/2
/// clients keep opening new ones.
const IDLE_MAX: usize = 256;

/// Each thread may keep this many, however many threads there are.
const IDLE_PER_THREAD_MIN: usize = 16;

/// Idle timeout. Many servers close idle connections after 5 s, and a request must not race with that.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// Connect timeout while other endpoints remain. A dead machine sends no reset.
pub(crate) const FAILOVER_CONNECT_TIMEOUT: Duration = Duration::from_millis(1200);

/// Connect timeout for the last endpoint.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a failed endpoint is avoided. By then this node knows whether its machine is dead.
const FAILURE_PENALTY: Duration = Duration::from_secs(5);

/// A backend endpoint and its connections.
pub(crate) struct Endpoint {
    pub(crate) address: SocketAddr,
    /// Identifies the endpoint in cookies, on every node.
    pub(crate) id: u64,
    source: Option<IpAddr>,
    server_name: ServerName<'static>,
    /// Cancelled when the endpoint's node is unreachable, which moves waiting requests to other endpoints.
    pub(crate) lost: CancellationToken,
    pools: PerWorker<Pool>,
    since: Instant,
    /// The time until which it is avoided, in milliseconds after `since`.
    avoid_until: AtomicU64,
}

/// The connections of one thread.
struct Pool {
    /// A child of the endpoint's token. Waiting takes the token's lock, which threads should not share.
    lost: CancellationToken,
    /// The most recently used connection is last.
    idle: Mutex<Vec<Idle>>,
    /// Whether the task that closes idle connections is running.
    closing: AtomicBool,
    http2: Multiplexed,
}

struct Idle {
    sender: http1::SendRequest<Body>,
    security: Security,
    since: Instant,
}

/// How a connection was set up. It is reused only for requests that would set it up in the same way.
#[derive(Clone, PartialEq)]
pub(crate) enum Security {
    Plain,
    Unverified,
    Configured(ClientTls),
}

/// A connection that is ready for a request.
pub(crate) enum Connection {
    Http1 { sender: http1::SendRequest<Body>, security: Security, is_reused: bool },
    Http2 { sender: http2::SendRequest<Body>, slot: StreamSlot, is_reused: bool },
}

impl Connection {
    /// Whether it was already open, so that the backend may have just closed it.
    pub(crate) fn is_reused(&self) -> bool {
        matches!(self, Self::Http1 { is_reused: true, .. } | Self::Http2 { is_reused: true, .. })
    }
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Endpoint").field(&self.address).finish()
    }
}

/// A request that got no response.
pub(crate) struct Failure {
    /// The error.
    pub(crate) error: Error,
    /// The request, if it was not sent.
    pub(crate) unsent: Option<Box<Request<Body>>>,
}

impl From<TrySendError<Request<Body>>> for Failure {
    fn from(mut error: TrySendError<Request<Body>>) -> Self {
        Self { unsent: error.take_message().map(Box::new), error: error.into_error().into() }
    }
}

impl Endpoint {
    /// `host` is the name to send in TLS handshakes.
    pub(crate) fn new(address: SocketAddr, source: Option<IpAddr>, host: Option<&str>) -> Self {
        let named = host.and_then(|host| ServerName::try_from(host.to_owned()).ok());
        Self {
            address,
            id: crate::upstreams::stable_hash(&address.to_string()),
            source,
            server_name: named.unwrap_or(ServerName::IpAddress(address.ip().into())),
            lost: CancellationToken::new(),
            pools: PerWorker::default(),
            since: Instant::now(),
            avoid_until: AtomicU64::new(0),
        }
    }

    fn pool(&self) -> &Pool {
        self.pools.get_or_init(|| Pool {
            lost: self.lost.child_token(),
            idle: Mutex::default(),
            closing: AtomicBool::new(false),
            http2: Multiplexed::default(),
        })
    }

    fn age_millis(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns whether the endpoint failed recently.
    pub(crate) fn failed_recently(&self) -> bool {
        let until = self.avoid_until.load(Ordering::Relaxed);
        until > 0 && until > self.age_millis()
    }

    /// Records a failure.
    pub(crate) fn mark_failed(&self) {
        let until = self.age_millis() + u64::try_from(FAILURE_PENALTY.as_millis()).unwrap_or_default();
        self.avoid_until.store(until, Ordering::Relaxed);
    }

    /// Completes when the endpoint's node is unreachable.
    pub(crate) async fn until_lost(&self) -> Error {
        self.pool().lost.cancelled().await;
        "the endpoint's node is unreachable".into()
    }

    /// Returns a pooled connection, or opens one within `limit`.
    pub(crate) async fn checkout(
        &self,
        protocol: BackendProtocol,
        tls: Option<ClientTls>,
        limit: Duration,
    ) -> Result<Connection, Error> {
        let security = match (protocol, tls) {
            (BackendProtocol::Http1 | BackendProtocol::H2c, _) => Security::Plain,
            (BackendProtocol::Https | BackendProtocol::H2, None) => Security::Unverified,
            (BackendProtocol::Https | BackendProtocol::H2, Some(tls)) => Security::Configured(tls),
        };

        if protocol.is_http2() {
            let connect = async { Box::pin(self.connect_http2(&security)).await };
            return timeout(limit, self.pool().http2.checkout(&security, connect)).await?;
        }

        if let Some(sender) = self.take_idle(&security) {
            return Ok(Connection::Http1 { sender, security, is_reused: true });
        }

        // The state of a TLS handshake would otherwise enlarge the future of every request.
        let sender = timeout(limit, Box::pin(self.open_http1(&security))).await??;
        Ok(Connection::Http1 { sender, security, is_reused: false })
    }

    /// Sends a request and returns when the response headers arrive.
    pub(crate) async fn send(
        self: &Arc<Self>,
        connection: Connection,
        request: Box<Request<Body>>,
    ) -> Result<Response<Incoming>, Failure> {
        match connection {
            Connection::Http2 { mut sender, slot, .. } => {
                let mut response = sender.try_send_request(*request).await?;
                response.extensions_mut().insert(slot);
                Ok(response)
            }
            Connection::Http1 { mut sender, security, .. } => {
                let response = sender.try_send_request(*request).await?;
                if response.status() != http::StatusCode::SWITCHING_PROTOCOLS {
                    self.release(sender, security);
                }
                Ok(response)
            }
        }
    }

    /// Takes the most recently used connection that is still usable, and discards the unusable ones that it passes.
    fn take_idle(&self, security: &Security) -> Option<http1::SendRequest<Body>> {
        let mut idle = self.pool().idle.lock();
        loop {
            let newest = idle.iter().rposition(|connection| connection.security == *security)?;
            let connection = idle.remove(newest);
            if connection.is_reusable() {
                return Some(connection.sender);
            }
        }
    }

    /// Returns the connection to the pool once the response has been read.
    fn release(self: &Arc<Self>, mut sender: http1::SendRequest<Body>, security: Security) {
        // A small body arrives with its headers.
        if sender.is_ready() {
            return self.keep(sender, security);
        }

        let endpoint = self.clone();
        tokio::spawn(async move {
            if sender.ready().await.is_ok() {
                endpoint.keep(sender, security);
            }
        });
    }

    /// Returns a connection to this thread's pool, unless the pool is full or the endpoint's node is unreachable.
    fn keep(self: &Arc<Self>, sender: http1::SendRequest<Body>, security: Security) {
        let mut idle = self.pool().idle.lock();
        if idle.len() >= (IDLE_MAX / *THREADS).max(IDLE_PER_THREAD_MIN) || self.pool().lost.is_cancelled() {
            return;
        }

        idle.push(Idle { sender, security, since: Instant::now() });
        // `closing` is set while the task that closes idle connections runs.
        if !self.pool().closing.swap(true, Ordering::Relaxed) {
            drop(idle);
            tokio::spawn(self.clone().close_idle());
        }
    }

    /// Closes expired idle connections until none are left.
    async fn close_idle(self: Arc<Self>) {
        loop {
            sleep(IDLE_TIMEOUT).await;

            let mut idle = self.pool().idle.lock();
            idle.retain(Idle::is_reusable);
            if idle.is_empty() {
                // Do this under the lock, so that the next insertion starts a new task.
                self.pool().closing.store(false, Ordering::Relaxed);
                return;
            }
        }
    }

    async fn connect(&self) -> Result<WatchedStream, Error> {
        let socket = if self.address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if let Some(source) = self.source {
            // Without this option, every endpoint would share one range of source ports.
            setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
            // The address is missing while the overlay starts. The kernel then chooses one.
            let _ = socket.bind((source, 0).into());
        }

        let stream = socket.connect(self.address).await?;
        stream.set_nodelay(true)?;
        Ok(WatchedStream::new(stream)?)
    }

    async fn open_http1(&self, security: &Security) -> Result<http1::SendRequest<Body>, Error> {
        let stream = self.connect().await?;
        match security {
            Security::Plain => handshake(stream).await,
            Security::Unverified => handshake(tls::connect_to(self.server_name.clone(), stream).await?).await,
            Security::Configured(tls) => handshake(tls.connect(&self.server_name, &[], stream).await?).await,
        }
    }

    async fn connect_http2(&self, security: &Security) -> Result<Box<dyn Stream>, Error> {
        let stream = self.connect().await?;
        match security {
            Security::Plain => Ok(Box::new(stream)),
            Security::Unverified => Ok(Box::new(tls::connect_http2(self.server_name.clone(), stream).await?)),
            Security::Configured(tls) => tls.connect(&self.server_name, &[b"h2"], stream).await,
        }
    }

    /// Opens a connection for a protocol that the proxy does not interpret.
    pub(crate) async fn open_stream(&self, tls: Option<&ClientTls>) -> Result<Box<dyn Stream>, Error> {
        let stream = self.connect().await?;
        match tls {
            Some(tls) => Box::pin(tls.connect(&self.server_name, &[], stream)).await,
            None => Ok(Box::new(stream)),
        }
    }
}

impl Idle {
    fn is_reusable(&self) -> bool {
        self.since.elapsed() < IDLE_TIMEOUT && !self.sender.is_closed()
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<http1::SendRequest<Body>, Error> {
    let (sender, connection) = http1::Builder::new()
        .max_buf_size(buffers::BACKEND_BUFFER)
        .handshake(TokioIo::new(ShortReads::new(stream)))
        .await?;

    // Senders observe any connection error.
    tokio::spawn(async move { drop(connection.with_upgrades().await) });
    Ok(sender)
}
