//! One client connection: TLS handshake, then HTTP/1.1 or HTTP/2 until either side ends it.
//! A panic while answering a request becomes the handler's `on_panic` answer; the connection lives on.

use std::{convert::Infallible, net::SocketAddr, panic::AssertUnwindSafe, sync::Arc, task::Poll, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use http::{HeaderValue, Method, StatusCode, Version, header};
use hyper::{
    Request, Response,
    body::{Body, Incoming},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use rustls::{ServerConfig, pki_types::CertificateDer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_util::{sync::CancellationToken, task::task_tracker::TaskTrackerToken};
use tracing::debug;

use super::{
    body::ReplyBody,
    gather::{Gather, drive},
};

/// Requests one HTTP/2 connection may have open; client-go multiplexes every watch over one connection.
const MAX_STREAMS: u32 = 1000;

/// HTTP/2 pings of a quiet connection, so that a client gone without a word is noticed.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// HTTP/2 receive window of a stream: small, since request bodies are.
const STREAM_WINDOW: u32 = 256 << 10;

/// HTTP/2 receive window of a connection.
const CONNECTION_WINDOW: u32 = 4 << 20;

/// Bytes of one answer kept ready for a slow HTTP/2 client.
const SEND_BUFFER: usize = 128 << 10;

/// How long an HTTP/1.1 connection may rest before a server that ends closes it.
const REST: Duration = Duration::from_secs(1);

/// How long a client that was accepted may take until its first request, once the server ends.
const FIRST_REQUEST: Duration = Duration::from_secs(2);

/// Turns until [`drive`] has sent what a connection wrote: in the first one it gathers.
const TURNS_TO_SEND: usize = 2;

/// Bytes of request head, as Go's `net/http` allows.
const MAX_HEAD_BYTES: usize = 1 << 20;

/// What is known of the other end before its first request.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// Where it connected from, if by TCP.
    pub address: Option<SocketAddr>,
    /// The client certificate the handshake has verified, leaf first.
    pub certificates: Vec<CertificateDer<'static>>,
}

/// Answers requests.
pub trait Handler: Send + Sync + 'static {
    /// What it remembers of a connection, made once after the handshake.
    type Session: Send + Sync + 'static;

    /// Meets a new connection.
    fn connected(&self, peer: Peer) -> Self::Session;

    /// Answers one request.
    fn answer(
        self: Arc<Self>,
        session: Arc<Self::Session>,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<ReplyBody>>;

    /// The answer where `answer` panicked.
    fn on_panic(&self) -> Response<ReplyBody>;
}

/// How long a connection may take over its steps.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// TLS handshake.
    pub handshake: Duration,
    /// A request's head; the first one's counts from the handshake.
    pub header: Duration,
}

/// How a connection learns that its server ends.
#[derive(Debug)]
pub struct End {
    /// Ends it after the requests in flight.
    pub stop: CancellationToken,
    /// Held until the client was told.
    pub untold: TaskTrackerToken,
}

/// Serves one connection until it ends. Whoever was accepted has his first request answered, whatever comes.
pub async fn serve<H: Handler>(
    handler: Arc<H>,
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    address: Option<SocketAddr>,
    tls: Arc<ServerConfig>,
    timeouts: Timeouts,
    End { stop, untold }: End,
) {
    let handshake = tokio::time::timeout(timeouts.handshake, TlsAcceptor::from(tls).accept(io));
    let late = async {
        stop.cancelled().await;
        tokio::time::sleep(FIRST_REQUEST).await;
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
    let asked = CancellationToken::new();
    let (first, ending) = (asked.clone(), stop.clone());
    let service = service_fn(move |request| {
        first.cancel();
        let answer = guarded(Arc::clone(&handler), Arc::clone(&session), request);
        let ending = ending.clone();
        async move {
            let answer = answer.await;
            if ending.is_cancelled() && !multiplexed { answer.map(last) } else { answer }
        }
    });
    let builder = builder(timeouts.header);
    let gather = Gather::new(stream);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(gather.clone()), service);
    tokio::pin!(connection);
    let ended = tokio::select! {
        ended = drive(connection.as_mut(), &gather) => ended,
        () = dawdled(timeouts.header, &asked) => return debug!(?address, "no request came"),
        () = stop.cancelled() => {
            let untold = Some(untold).filter(|_| multiplexed && asked.is_cancelled());
            // HTTP/2 tells its clients at any time, and still answers what they sent before they knew (RFC 9113 §6.8). HTTP/1.1 tells them
            // with an answer: a connection that rests is closed after a while only, or the client's next request might meet its end.
            let due = async {
                let _ = tokio::time::timeout(FIRST_REQUEST, asked.cancelled()).await;
                if !multiplexed {
                    tokio::time::sleep(REST).await;
                }
            };
            tokio::select! {
                ended = drive(connection.as_mut(), &gather) => ended,
                () = due => {
                    connection.as_mut().graceful_shutdown();
                    tell(drive(connection.as_mut(), &gather), untold).await
                }
            }
        }
    };
    if let Err(error) = ended {
        debug!(%error, ?address, "connection broke");
    }
}

/// Runs a connection to its end; lets go of `untold` once it has sent what it has to say now.
async fn tell<F: Future>(driven: F, untold: Option<TaskTrackerToken>) -> F::Output {
    let mut driven = std::pin::pin!(driven);
    for _ in 0..TURNS_TO_SEND {
        if let Poll::Ready(ended) = futures::poll!(driven.as_mut()) {
            return ended;
        }
    }
    drop(untold);
    driven.await
}

/// Tells an HTTP/1.1 client that no other answer follows over this connection.
fn last(mut answer: Response<ReplyBody>) -> Response<ReplyBody> {
    if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
        answer.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    answer
}

/// Resolves where no first request has come in time: before it, the HTTP library has no time-out of its own.
async fn dawdled(patience: Duration, asked: &CancellationToken) {
    if tokio::time::timeout(patience, asked.cancelled()).await.is_ok() {
        std::future::pending().await
    }
}

fn builder(header_timeout: Duration) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(header_timeout).max_buf_size(MAX_HEAD_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(SEND_BUFFER)
        .keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE);
    builder
}

async fn guarded<H: Handler>(
    handler: Arc<H>,
    session: Arc<H::Session>,
    request: Request<Incoming>,
) -> Result<Response<ReplyBody>, Infallible> {
    let is_bare = request.method() == Method::HEAD && request.version() == Version::HTTP_2;
    let answer = AssertUnwindSafe(Arc::clone(&handler).answer(session, request));
    let answer = answer.catch_unwind().await.unwrap_or_else(|_| handler.on_panic());
    Ok(if is_bare { without_body(answer) } else { answer })
}

/// For HEAD. Over HTTP/1 the library leaves the body out itself; over HTTP/2 it sends it, and clients break off.
fn without_body(answer: Response<ReplyBody>) -> Response<ReplyBody> {
    let (mut head, body) = answer.into_parts();
    if let Some(length) = body.size_hint().exact() {
        head.headers.entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
    }
    Response::from_parts(head, Vec::new().into())
}
