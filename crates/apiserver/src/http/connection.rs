//! Serves one client connection: the TLS handshake, then HTTP/1.1 or HTTP/2 until either side closes it. If a handler
//! panics, the client gets the `on_panic` response and the connection stays open.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, StatusCode, Version, header};
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::debug;

use super::body::ReplyBody;
use super::coalesce::{CoalescingStream, drive};

/// Maximum concurrent streams per HTTP/2 connection. client-go multiplexes all watches over one connection.
const MAX_STREAMS: u32 = 1000;

/// Interval of HTTP/2 pings on an idle connection, to detect dead clients.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// HTTP/2 receive window of a stream. It is small because request bodies are small.
const STREAM_WINDOW: u32 = 256 << 10;

/// HTTP/2 receive window of a connection.
const CONNECTION_WINDOW: u32 = 4 << 20;

/// Bytes of one response to buffer for a slow HTTP/2 client.
const SEND_BUFFER: usize = 128 << 10;

/// At shutdown, how long an HTTP/1.1 connection may stay idle before it is closed.
const SHUTDOWN_IDLE_DELAY: Duration = Duration::from_secs(1);

/// At shutdown, how long an accepted client has to send its first request.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(2);

/// Number of polls until [`drive`] has sent what a connection wrote. The first poll only collects writes.
const POLLS_TO_FLUSH: usize = 2;

/// Maximum size of the request headers, as in Go's `net/http`.
const MAX_HEAD_BYTES: u32 = 1 << 20;

/// What is known about the client before its first request.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// The remote address, for a TCP connection.
    pub address: Option<SocketAddr>,
    /// The client certificate chain verified in the handshake, leaf first.
    pub certificates: Vec<CertificateDer<'static>>,
}

/// Handles requests.
pub trait Handler: Send + Sync + 'static {
    /// Per-connection state, created after the handshake.
    type Session: Send + Sync + 'static;

    /// Creates the state for a new connection.
    fn connected(&self, peer: Peer) -> Self::Session;

    /// Handles one request.
    fn handle(
        self: Arc<Self>,
        session: Arc<Self::Session>,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<ReplyBody>>;

    /// Returns the response to send if `handle` panicked.
    fn on_panic(&self) -> Response<ReplyBody>;
}

/// Connection timeouts.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// Timeout for the TLS handshake.
    pub handshake: Duration,
    /// Timeout for request headers. For the first request, it starts after the handshake.
    pub header: Duration,
}

/// Coordinates graceful shutdown with a connection.
#[derive(Debug)]
pub struct ShutdownSignal {
    /// Closes the connection after its in-flight requests.
    pub stop: CancellationToken,
    /// Held until the client has been notified of the shutdown.
    pub pending_notice: TaskTrackerToken,
}

/// Serves a connection until it closes. An accepted client always gets a response to its first request, even during
/// shutdown.
pub async fn serve<H: Handler>(
    handler: Arc<H>,
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    address: Option<SocketAddr>,
    tls: Arc<ServerConfig>,
    timeouts: Timeouts,
    ShutdownSignal { stop, pending_notice }: ShutdownSignal,
) {
    let handshake = tokio::time::timeout(timeouts.handshake, TlsAcceptor::from(tls).accept(io));
    let late = async {
        stop.cancelled().await;
        tokio::time::sleep(FIRST_REQUEST_GRACE).await;
    };
    let stream = tokio::select! {
        done = handshake => match done {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return debug!(%error, ?address, "TLS handshake failed"),
            Err(_) => return debug!(?address, "TLS handshake timed out"),
        },
        () = late => return,
    };
    let multiplexed = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    let certificates =
        stream.get_ref().1.peer_certificates().map(|c| c.iter().cloned().map(CertificateDer::into_owned).collect());
    let session = Arc::new(handler.connected(Peer { address, certificates: certificates.unwrap_or_default() }));
    let got_request = CancellationToken::new();
    let (first, ending) = (got_request.clone(), stop.clone());
    let service = service_fn(move |request| {
        first.cancel();
        let response = handle_catching_panics(Arc::clone(&handler), Arc::clone(&session), request);
        let ending = ending.clone();
        async move {
            let response = response.await;
            if ending.is_cancelled() && !multiplexed { response.map(with_connection_close) } else { response }
        }
    });
    let builder = builder(timeouts.header);
    let gather = CoalescingStream::new(stream);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(gather.clone()), service);
    tokio::pin!(connection);
    let outcome = tokio::select! {
        outcome = drive(connection.as_mut(), &gather) => outcome,
        () = first_request_timeout(timeouts.header, &got_request) => return debug!(?address, "timed out waiting for the first request"),
        () = stop.cancelled() => {
            let pending_notice = Some(pending_notice).filter(|_| multiplexed && got_request.is_cancelled());
            // HTTP/2 can send GOAWAY at any time and still serve requests that were already sent (RFC 9113 §6.8).
            // HTTP/1.1 can only announce the close in a response. Wait before closing an idle connection, so that the
            // close does not race with the client's next request.
            let due = async {
                let _ = tokio::time::timeout(FIRST_REQUEST_GRACE, got_request.cancelled()).await;
                if !multiplexed {
                    tokio::time::sleep(SHUTDOWN_IDLE_DELAY).await;
                }
            };
            tokio::select! {
                outcome = drive(connection.as_mut(), &gather) => outcome,
                () = due => {
                    connection.as_mut().graceful_shutdown();
                    drive_and_notify(drive(connection.as_mut(), &gather), pending_notice).await
                }
            }
        }
    };
    if let Err(error) = outcome {
        debug!(%error, ?address, "connection failed");
    }
}

/// Runs a connection to completion. Drops `pending_notice` once the currently buffered output has been sent.
async fn drive_and_notify<F: Future>(driven: F, pending_notice: Option<TaskTrackerToken>) -> F::Output {
    let mut driven = std::pin::pin!(driven);
    for _ in 0..POLLS_TO_FLUSH {
        if let Poll::Ready(outcome) = futures::poll!(driven.as_mut()) {
            return outcome;
        }
    }
    drop(pending_notice);
    driven.await
}

/// Adds `Connection: close` to an HTTP/1.1 response.
fn with_connection_close(mut response: Response<ReplyBody>) -> Response<ReplyBody> {
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Resolves if the first request does not arrive in time. The HTTP library has no timeout before that request.
async fn first_request_timeout(timeout: Duration, got_request: &CancellationToken) {
    if tokio::time::timeout(timeout, got_request.cancelled()).await.is_ok() {
        std::future::pending().await
    }
}

fn builder(header_timeout: Duration) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(header_timeout).max_buf_size(MAX_HEAD_BYTES as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_header_list_size(MAX_HEAD_BYTES)
        .max_concurrent_streams(MAX_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(SEND_BUFFER)
        .keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE);
    builder
}

async fn handle_catching_panics<H: Handler>(
    handler: Arc<H>,
    session: Arc<H::Session>,
    request: Request<Incoming>,
) -> Result<Response<ReplyBody>, Infallible> {
    let is_bare = request.method() == Method::HEAD && request.version() == Version::HTTP_2;
    let response = AssertUnwindSafe(Arc::clone(&handler).handle(session, request));
    let response = response.catch_unwind().await.unwrap_or_else(|_| handler.on_panic());
    Ok(if is_bare { without_body(response) } else { response })
}

/// Strips the body for HEAD. The library does this for HTTP/1 but not for HTTP/2, where clients abort if they get a
/// body.
fn without_body(response: Response<ReplyBody>) -> Response<ReplyBody> {
    let (mut head, body) = response.into_parts();
    if let Some(length) = body.size_hint().exact() {
        head.headers.entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
    }
    Response::from_parts(head, Vec::new().into())
}
