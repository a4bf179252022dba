//! Accepts and serves client connections.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use hyper::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::graceful::GracefulShutdown;
use ingress_routes::{Table, host};
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tracing::debug;

use crate::certificates::Tls;
use crate::client_certificates::Presented;
use crate::handler::{Client, handle_request};
use crate::{State, forwarded, passthrough};

/// Timeout for a TLS handshake and for an HTTP/2 ping.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(15);

/// A connection is closed after this long without a complete request head.
const IDLE: Duration = Duration::from_secs(60);

/// `TCP_USER_TIMEOUT`: the connection fails if the client is gone or stops reading for this long.
const USER_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum request head size in bytes. Larger requests get 431.
const HEAD_BYTES: usize = 64 << 10;

/// Maximum number of request headers.
const HEADERS_MAX: usize = 128;

/// Maximum concurrent HTTP/2 streams per connection.
const STREAMS_MAX: u32 = 128;

/// Delay after `accept` fails, for example when out of file descriptors.
const PAUSE: Duration = Duration::from_millis(50);

/// A client connection, with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for T {}

/// A listening port's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Plain,
    Tls,
    /// Determined by the Gateway listener for the connection's original destination.
    Translated,
}

/// The server for one port.
pub(crate) struct Server {
    pub(crate) state: Arc<State>,
    pub(crate) port: u16,
    pub(crate) mode: Mode,
    pub(crate) tls: Tls,
    /// Taken when the port shuts down.
    pub(crate) graceful: Arc<Mutex<Option<GracefulShutdown>>>,
}

/// Tracks a connection's active requests and idle time.
#[derive(Debug)]
pub(crate) struct Activity {
    requests: AtomicUsize,
    since: Instant,
    /// When the last request finished, in milliseconds after `since`.
    last: AtomicU64,
}

impl Activity {
    fn new() -> Self {
        Self { requests: AtomicUsize::new(0), since: Instant::now(), last: AtomicU64::new(0) }
    }

    /// Returns how long the connection has had no request.
    fn idle(&self) -> Duration {
        match self.requests.load(Ordering::Relaxed) {
            0 => self.since.elapsed().saturating_sub(Duration::from_millis(self.last.load(Ordering::Relaxed))),
            _ => Duration::ZERO,
        }
    }
}

/// Counts as an active request until dropped.
struct Busy(Arc<Activity>);

impl Busy {
    fn new(activity: &Arc<Activity>) -> Self {
        activity.requests.fetch_add(1, Ordering::Relaxed);
        Self(activity.clone())
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let now = u64::try_from(self.0.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.0.last.store(now, Ordering::Relaxed);
        self.0.requests.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Server {
    /// Accepts connections until aborted.
    pub(crate) async fn accept(self: Arc<Self>, listener: TcpListener) {
        while let Ok(permit) = self.state.connection_permits.clone().acquire_owned().await {
            match listener.accept().await {
                Ok((stream, client)) => drop(tokio::spawn(self.clone().connection(stream, client, permit))),
                Err(error) => {
                    debug!(%error, port = self.port, "cannot accept a connection");
                    sleep(PAUSE).await;
                }
            }
        }
    }

    async fn connection(self: Arc<Self>, mut stream: TcpStream, client: SocketAddr, permit: OwnedSemaphorePermit) {
        // The connection works without these options.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(&stream).set_tcp_user_timeout(Some(USER_TIMEOUT));
        let Some(mut client) = self.client(&stream, client, permit) else { return };
        let table = self.state.table.load_full();
        let has_header = table.settings.proxy_protocol && table.settings.trusts(client.address);
        drop(table);
        if has_header {
            match timeout(CLIENT_TIMEOUT, forwarded::read_proxy_header(&mut stream)).await {
                Ok(Ok(address)) => client.address = address.unwrap_or(client.address),
                failed => return debug!(?failed, proxy = %client.address, "expected a PROXY protocol header"),
            }
        }
        match (client.secure, self.check_port(&client, Table::has_passthrough)) {
            (false, _) => self.serve(stream, client).await,
            (true, true) => self.pass_or_terminate(stream, client).await,
            (true, false) => self.terminate(stream, client).await,
        }
    }

    /// Returns `None` if the original destination belongs to no Gateway.
    fn client(&self, stream: &TcpStream, from: SocketAddr, permit: OwnedSemaphorePermit) -> Option<Client> {
        let (gateway, port, secure) = match self.mode {
            Mode::Translated => {
                let to = original_destination(stream)?;
                let gateway = Some(to.ip().to_canonical());
                (gateway, to.port(), self.state.table.load().at(gateway, to.port())?.is_secure(to.port()))
            }
            mode => (None, self.port, mode == Mode::Tls),
        };
        Some(Client {
            address: from.ip().to_canonical(),
            gateway,
            port,
            secure,
            server_name: None,
            certificates: None,
            _permit: Arc::new(permit),
        })
    }

    /// Applies `test` to the table and port that a client connected to.
    fn check_port(&self, client: &Client, test: fn(&Table, u16) -> bool) -> bool {
        self.state.table.load().at(client.gateway, client.port).is_some_and(|table| test(table, client.port))
    }

    /// On a port with passthrough routes, the SNI name decides whether TLS is terminated here.
    async fn pass_or_terminate(&self, stream: TcpStream, client: Client) {
        let Ok(Ok((stream, host))) = timeout(CLIENT_TIMEOUT, passthrough::read_client_hello(stream)).await else {
            return;
        };
        let rule = self.state.table.load().at(client.gateway, client.port).and_then(|at| at.stream(client.port, &host));
        match rule {
            Some(rule) => passthrough::pass(&self.state, &rule, stream).await,
            None => self.terminate(stream, client).await,
        }
    }

    /// Terminates TLS. On a passthrough-only port, closes the connection instead.
    async fn terminate(&self, stream: impl Stream, client: Client) {
        if !self.check_port(&client, Table::terminates) {
            return;
        }
        let handshake = async {
            let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
            let name = start.client_hello().server_name().map(host::of_authority);
            let wants =
                |table: &Table| table.wants_client_certificate(client.port, name.as_deref().unwrap_or_default());
            let wants = self.state.table.load().at(client.gateway, client.port).is_some_and(wants);
            Ok::<_, std::io::Error>((start.into_stream(self.tls.config(&client, wants)).await?, name, wants))
        };
        match timeout(CLIENT_TIMEOUT, handshake).await {
            Ok(Ok((stream, name, wants))) => {
                let certificates = wants.then(|| Presented::new(stream.get_ref().1.peer_certificates()));
                self.serve(stream, Client { server_name: name.map(Arc::from), certificates, ..client }).await;
            }
            Ok(Err(error)) => debug!(%error, "TLS handshake failed"),
            Err(_) => debug!("TLS handshake timed out"),
        }
    }

    async fn serve(&self, stream: impl Stream, client: Client) {
        let activity = Arc::new(Activity::new());
        let (state, busy) = (self.state.clone(), activity.clone());
        let service = service_fn(move |request: Request<Incoming>| {
            let (state, client, busy) = (state.clone(), client.clone(), Busy::new(&busy));
            async move {
                let response = handle_request(&state, &client, request).await;
                Ok::<_, Infallible>(response.map(|body| crate::body::until_sent(body, busy)))
            }
        });
        let builder = builder();
        let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
        let Some(connection) = self.graceful.lock().as_ref().map(|all| all.watch(connection.into_owned())) else {
            return;
        };
        let mut connection = std::pin::pin!(connection);
        loop {
            let left = IDLE.saturating_sub(activity.idle());
            if left.is_zero() {
                return;
            }
            if let Ok(ended) = timeout(left, connection.as_mut()).await {
                return ended.unwrap_or_else(|error| debug!(%error, "client connection failed"));
            }
        }
    }
}

/// Returns the destination before DNAT (`SO_ORIGINAL_DST`).
fn original_destination(stream: &TcpStream) -> Option<SocketAddr> {
    let (socket, local) = (SockRef::from(stream), stream.local_addr().ok()?);
    let original =
        if local.ip().to_canonical().is_ipv4() { socket.original_dst_v4() } else { socket.original_dst_v6() };
    // A connection without a conntrack entry was not translated.
    original.map_or(Some(local), |original| original.as_socket())
}

fn builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE)
        .max_buf_size(HEAD_BYTES)
        .max_headers(HEADERS_MAX);
    let mut http2 = builder.http2();
    http2.timer(TokioTimer::new()).max_header_list_size(u32::try_from(HEAD_BYTES).unwrap_or(u32::MAX));
    http2.max_concurrent_streams(STREAMS_MAX).adaptive_window(true);
    http2.keep_alive_interval(CLIENT_TIMEOUT).keep_alive_timeout(CLIENT_TIMEOUT);
    builder
}
