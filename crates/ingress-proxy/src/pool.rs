//! The connection pool for one endpoint. Idle HTTP/1 connections are reused, and one HTTP/2 connection carries all
//! requests.
//!
//! This uses hyper's connection API, because its pooled client does not return an unsent request, which could be
//! retried on another endpoint.

pub(crate) mod tls;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use ingress_routes::source::BackendProtocol;
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use rustls_pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::body::{Body, Error};

/// Maximum idle connections per endpoint.
const IDLE_MAX: usize = 64;

/// Idle timeout. Many servers close idle connections after 5 s, and a request must not race with that.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// Connect timeout while other endpoints remain. A dead machine sends no reset.
pub(crate) const FAILOVER_CONNECT_TIMEOUT: Duration = Duration::from_millis(1200);

/// Connect timeout for the last endpoint.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a failed endpoint is avoided. By then this node knows whether its machine is dead.
const FAILURE_PENALTY: Duration = Duration::from_secs(5);

/// `TCP_USER_TIMEOUT`: the connection fails if sent data stays unacknowledged this long.
const USER_TIMEOUT: Duration = Duration::from_secs(15);

/// Keep-alive interval for idle connections.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// A backend endpoint and its connections.
pub(crate) struct Endpoint {
    pub(crate) address: SocketAddr,
    /// Identifies the endpoint in cookies, on every node.
    pub(crate) id: u64,
    source: Option<IpAddr>,
    server_name: ServerName<'static>,
    /// Cancelled when the endpoint's node is dead, which aborts waiting requests.
    pub(crate) lost: CancellationToken,
    idle: Mutex<Vec<Idle>>,
    /// Whether the task that closes idle connections is running.
    closing: AtomicBool,
    /// The HTTP/2 connections without and with TLS.
    http2: [tokio::sync::Mutex<Option<http2::SendRequest<Body>>>; 2],
    since: Instant,
    /// The time until which it is avoided, in milliseconds after `since`.
    avoid_until: AtomicU64,
}

struct Idle {
    sender: http1::SendRequest<Body>,
    secure: bool,
    since: Instant,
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
    pub(crate) unsent: Option<Request<Body>>,
}

impl From<TrySendError<Request<Body>>> for Failure {
    fn from(mut error: TrySendError<Request<Body>>) -> Self {
        Self { unsent: error.take_message(), error: error.into_error().into() }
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
            idle: Mutex::default(),
            closing: AtomicBool::new(false),
            http2: Default::default(),
            since: Instant::now(),
            avoid_until: AtomicU64::new(0),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns whether the endpoint failed recently.
    pub(crate) fn failed_recently(&self) -> bool {
        self.avoid_until.load(Ordering::Relaxed) > self.now()
    }

    /// Records a failure.
    pub(crate) fn mark_failed(&self) {
        let until = self.now() + u64::try_from(FAILURE_PENALTY.as_millis()).unwrap_or_default();
        self.avoid_until.store(until, Ordering::Relaxed);
    }

    /// Sends a request and returns when the response headers arrive. `limit` is the time allowed for connecting.
    pub(crate) async fn send(
        self: &Arc<Self>,
        request: Request<Body>,
        protocol: BackendProtocol,
        limit: Duration,
    ) -> Result<Response<Incoming>, Failure> {
        match protocol {
            BackendProtocol::H2c | BackendProtocol::H2 => {
                self.send_http2(request, protocol == BackendProtocol::H2, limit).await
            }
            BackendProtocol::Http1 | BackendProtocol::Https => {
                self.send_http1(request, protocol == BackendProtocol::Https, limit).await
            }
        }
    }

    async fn send_http1(
        self: &Arc<Self>,
        mut request: Request<Body>,
        secure: bool,
        limit: Duration,
    ) -> Result<Response<Incoming>, Failure> {
        while let Some(mut sender) = self.take_idle(secure) {
            match sender.try_send_request(request).await {
                Ok(response) => return Ok(self.release_after(sender, secure, response)),
                // The backend closed the idle connection, which does not mean that it is unhealthy.
                Err(error) => match Failure::from(error) {
                    Failure { unsent: Some(back), .. } => request = back,
                    failure => return Err(failure),
                },
            }
        }
        let mut sender = match timeout(limit, self.open_http1(secure)).await {
            Ok(Ok(sender)) => sender,
            Ok(Err(error)) => return Err(Failure { error, unsent: Some(request) }),
            Err(late) => return Err(Failure { error: late.into(), unsent: Some(request) }),
        };
        let response = sender.try_send_request(request).await?;
        Ok(self.release_after(sender, secure, response))
    }

    async fn send_http2(
        &self,
        request: Request<Body>,
        secure: bool,
        limit: Duration,
    ) -> Result<Response<Incoming>, Failure> {
        let mut shared = self.http2[usize::from(secure)].lock().await;
        let open = shared.as_ref().filter(|sender| !sender.is_closed()).cloned();
        let mut sender = match open {
            Some(sender) => sender,
            None => match timeout(limit, self.open_http2(secure)).await {
                Ok(Ok(sender)) => shared.insert(sender).clone(),
                Ok(Err(error)) => return Err(Failure { error, unsent: Some(request) }),
                Err(late) => return Err(Failure { error: late.into(), unsent: Some(request) }),
            },
        };
        drop(shared);
        Ok(sender.try_send_request(request).await?)
    }

    fn take_idle(&self, secure: bool) -> Option<http1::SendRequest<Body>> {
        let mut idle = self.idle.lock();
        idle.retain(Idle::is_good);
        let at = idle.iter().rposition(|one| one.secure == secure)?;
        Some(idle.remove(at).sender)
    }

    /// Returns the connection to the pool once the response has been read.
    fn release_after(
        self: &Arc<Self>,
        mut sender: http1::SendRequest<Body>,
        secure: bool,
        response: Response<Incoming>,
    ) -> Response<Incoming> {
        if response.status() != http::StatusCode::SWITCHING_PROTOCOLS {
            let endpoint = self.clone();
            tokio::spawn(async move {
                if sender.ready().await.is_ok() {
                    endpoint.keep(Idle { sender, secure, since: Instant::now() });
                }
            });
        }
        response
    }

    fn keep(self: Arc<Self>, one: Idle) {
        let mut idle = self.idle.lock();
        if idle.len() >= IDLE_MAX || self.lost.is_cancelled() {
            return;
        }
        idle.push(one);
        if !self.closing.swap(true, Ordering::Relaxed) {
            drop(idle);
            tokio::spawn(self.close_idle());
        }
    }

    /// Closes expired idle connections until none are left.
    async fn close_idle(self: Arc<Self>) {
        loop {
            sleep(IDLE_TIMEOUT).await;
            let mut idle = self.idle.lock();
            idle.retain(Idle::is_good);
            if idle.is_empty() {
                // Do this under the lock, so that the next insertion starts a new task.
                self.closing.store(false, Ordering::Relaxed);
                return;
            }
        }
    }

    pub(crate) async fn connect(&self) -> Result<TcpStream, Error> {
        let socket = if self.address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if let Some(source) = self.source {
            // Without this option, every endpoint would share one range of source ports.
            setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
            // The address is missing while the overlay starts. The kernel then chooses one.
            let _ = socket.bind((source, 0).into());
        }
        let stream = socket.connect(self.address).await?;
        stream.set_nodelay(true)?;
        let socket = SockRef::from(&stream);
        socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
        socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEP_ALIVE).with_interval(KEEP_ALIVE))?;
        Ok(stream)
    }

    async fn open_http1(&self, secure: bool) -> Result<http1::SendRequest<Body>, Error> {
        let stream = self.connect().await?;
        if secure {
            handshake(tls::connect_to(self.server_name.clone(), stream).await?).await
        } else {
            handshake(stream).await
        }
    }

    async fn open_http2(&self, secure: bool) -> Result<http2::SendRequest<Body>, Error> {
        let stream = self.connect().await?;
        match secure {
            true => handshake_http2(tls::connect_http2(self.server_name.clone(), stream).await?).await,
            false => handshake_http2(stream).await,
        }
    }
}

async fn handshake_http2(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<http2::SendRequest<Body>, Error> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .adaptive_window(true);
    let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    // Senders observe any connection error.
    tokio::spawn(async move { drop(connection.await) });
    Ok(sender)
}

impl Idle {
    fn is_good(&self) -> bool {
        self.since.elapsed() < IDLE_TIMEOUT && !self.sender.is_closed()
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<http1::SendRequest<Body>, Error> {
    let (sender, connection) = http1::Builder::new().handshake(TokioIo::new(stream)).await?;
    // Senders observe any connection error.
    tokio::spawn(async move { drop(connection.with_upgrades().await) });
    Ok(sender)
}
