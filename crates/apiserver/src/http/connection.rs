//! Serves one client connection: the TLS handshake, then HTTP/1.1 or HTTP/2 until either side closes it. If a handler
//! panics, the client gets the `on_panic` response and the connection stays open.

use std::convert::Infallible;
use std::error::Error;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use connection_budget::http::{Meter, Profile};
use connection_budget::{Cost, Permit};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, StatusCode, Version, header};
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::debug;

use super::body::ReplyBody;
use super::coalesce::{CoalescingStream, drive};
use super::handshake::Accepted;
use super::oversized::{self, LongUrlFilter, MAX_HEAD_BYTES};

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

/// A connection that has not authenticated this long after its first request takes no further requests. Upstream closes
/// it at once, but a browser loads the dashboard's files without credentials.
const ANONYMOUS_LIFETIME: Duration = Duration::from_secs(10);

/// How long such a connection may take to finish its requests, and how often that is checked.
const ANONYMOUS_DRAIN: Duration = Duration::from_secs(60);
const ANONYMOUS_DRAIN_POLL: Duration = Duration::from_secs(3);

const PROFILE: Profile = Profile {
    head_bytes: MAX_HEAD_BYTES as usize,
    window_bytes: CONNECTION_WINDOW as usize,
    request: Cost::memory(24 << 10),
    upgrade: Cost::memory(0),
    // The buffers of rustls and of `CoalescingStream`.
    blocked_output: Cost::memory(128 << 10),
    read_ahead_chunks: 0,
};

/// What is known about the client before its first request.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The remote address, for a TCP connection.
    pub address: Option<SocketAddr>,
    /// The client certificate chain verified in the handshake, leaf first.
    pub certificates: Vec<CertificateDer<'static>>,
    /// The handler marks it when a request authenticates. Otherwise the connection is closed soon.
    pub permit: Permit,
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
pub(super) async fn serve<H: Handler>(
    handler: Arc<H>,
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    accepted: Accepted,
    timeouts: Timeouts,
    shutdown: ShutdownSignal,
) {
    let address = accepted.remote.address();
    let shutdown_deadline = async {
        shutdown.stop.cancelled().await;
        sleep(FIRST_REQUEST_GRACE).await;
    };
    let stream = tokio::select! {
        done = timeout(timeouts.handshake, accepted.handshake(io)) => match done {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return debug!(%error, ?address, "TLS handshake failed"),
            Err(_) => return debug!(?address, "TLS handshake timed out"),
        },
        () = shutdown_deadline => return,
    };

    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    accepted.permit.charge_until_closed(Cost::tls_session(&certificates));
    let peer = Peer { address, certificates, permit: accepted.permit };
    Box::pin(serve_http(handler, stream, peer, timeouts.header, shutdown)).await;
}

/// Serves HTTP over an established TLS session until the client closes it, the server shuts down, or the client takes
/// too long to authenticate.
async fn serve_http<H: Handler>(
    handler: Arc<H>,
    stream: Box<TlsStream<impl AsyncRead + AsyncWrite + Unpin + Send + 'static>>,
    peer: Peer,
    header_timeout: Duration,
    ShutdownSignal { stop, pending_notice }: ShutdownSignal,
) {
    let address = peer.address;
    let permit = peer.permit.clone();
    let session = Arc::new(handler.connected(peer));
    let multiplexed = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    let (meter, stream) = Meter::new(stream, permit.clone(), &PROFILE);

    let got_request = CancellationToken::new();
    let closing = stop.child_token();
    let service = service_fn(|request| {
        got_request.cancel();
        let busy = meter.begin(&request);
        let response = handle_catching_panics(Arc::clone(&handler), Arc::clone(&session), request);
        let closing = closing.clone();
        let meter = meter.clone();
        async move {
            let mut response = response.await;
            if !multiplexed && closing.is_cancelled() {
                response = with_connection_close(response);
            }
            Ok::<_, Infallible>(meter.respond(busy, response))
        }
    });

    let builder = builder(header_timeout);
    let gather = CoalescingStream::new(stream);
    if !multiplexed {
        gather.defer_shutdown();
    }

    let io = TokioIo::new(tokio::io::join(LongUrlFilter::new(gather.clone(), multiplexed), gather.clone()));
    let mut connection = pin!(builder.serve_connection_with_upgrades(io, service));
    let serving = async {
        tokio::select! {
            outcome = drive(connection.as_mut(), &gather) => return outcome,
            () = closing.cancelled() => {}
        }

        // Shutdown waits only for the GOAWAY to an HTTP/2 client that has sent a request. Otherwise the token is
        // dropped here.
        let pending_notice = (multiplexed && got_request.is_cancelled()).then_some(pending_notice);
        tokio::select! {
            outcome = drive(connection.as_mut(), &gather) => return outcome,
            () = wait_until_closable(&got_request, multiplexed) => {}
        }

        connection.as_mut().graceful_shutdown();
        drive_and_notify(drive(connection.as_mut(), &gather), pending_notice).await
    };
    let serving = pin!(async { close(&gather, serving.await).await });

    tokio::select! {
        outcome = meter.drive(serving) => outcome.unwrap_or_else(|error| debug!(%error, ?address, "connection failed")),
        () = expire_unauthenticated(&permit, header_timeout, &got_request, &closing) => {
            debug!(?address, "closing an unauthenticated connection");
        }
    }
}

/// Sends the last output of a connection that has ended with `outcome`.
async fn close<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &CoalescingStream<S>,
    outcome: Result<(), Box<dyn Error + Send + Sync>>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let is_oversized = outcome.as_ref().is_err_and(|error| oversized::is_cause_of(error.as_ref()));
    if is_oversized {
        stream.edit_unsent(oversized::explain);
    }

    stream.finish().await?;
    if is_oversized {
        Box::pin(oversized::discard_rest(stream.clone())).await;
    }
    outcome
}

/// Waits until the connection can be closed without losing a request. HTTP/2 can send GOAWAY at any time and still
/// serve requests that were already sent (RFC 9113 §6.8). HTTP/1.1 can only announce the close in a response, so it
/// waits longer, to avoid a race with the client's next request.
async fn wait_until_closable(got_request: &CancellationToken, multiplexed: bool) {
    let _ = timeout(FIRST_REQUEST_GRACE, got_request.cancelled()).await;
    if !multiplexed {
        sleep(SHUTDOWN_IDLE_DELAY).await;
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

/// Resolves when the caller should drop a connection that has not authenticated in time. Before that, it cancels
/// `closing` and lets running requests finish. Never resolves for an authenticated connection.
async fn expire_unauthenticated(
    permit: &Permit,
    header_timeout: Duration,
    got_request: &CancellationToken,
    closing: &CancellationToken,
) {
    // The HTTP library has no timeout before the first request.
    if timeout(header_timeout, got_request.cancelled()).await.is_err() {
        return;
    }

    sleep(ANONYMOUS_LIFETIME).await;
    if !permit.is_authenticated() {
        closing.cancel();

        // A client can ignore GOAWAY, or never read its response.
        let drained = async {
            sleep(ANONYMOUS_DRAIN_POLL).await;
            while permit.idle_time().is_none_or(|idle| idle < ANONYMOUS_DRAIN_POLL) {
                sleep(ANONYMOUS_DRAIN_POLL).await;
            }
        };
        let _ = timeout(ANONYMOUS_DRAIN, drained).await;
    }

    if permit.is_authenticated() {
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
) -> Response<ReplyBody> {
    let must_strip_body = request.method() == Method::HEAD && request.version() == Version::HTTP_2;
    if let Some(rejection) = oversized::reject_long_url(&request) {
        return if must_strip_body { without_body(rejection) } else { rejection };
    }

    let response = AssertUnwindSafe(Arc::clone(&handler).handle(session, request));
    let response = response.catch_unwind().await.unwrap_or_else(|_| handler.on_panic());
    if must_strip_body { without_body(response) } else { response }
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
