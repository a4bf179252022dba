//! Accepts a bounded number of connections, from a TCP listener and from byte streams forwarded by other nodes. Shuts
//! them down gracefully.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use super::connection::{Handler, ShutdownSignal, Timeouts, serve};

/// Delay after a failed `accept` (for example, out of file descriptors), to avoid spinning.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// Time limit for notifying all clients of a shutdown. No reply is awaited.
const ANNOUNCE_LIMIT: Duration = Duration::from_secs(1);

/// A bidirectional byte stream over any transport.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for T {}

/// A stream of raw TLS bytes from a client, handed over by another part of the node.
pub type BoxStream = Box<dyn Stream>;

/// Owns all connections of one server.
pub struct Acceptor<H> {
    handler: Arc<H>,
    tls: ArcSwap<ServerConfig>,
    timeouts: Timeouts,
    permits: Arc<Semaphore>,
    tasks: TaskTracker,
    stop: CancellationToken,
    /// Tracks connections whose clients have not been notified of the shutdown yet.
    pending_notices: TaskTracker,
}

impl<H: Handler> Acceptor<H> {
    /// Serves at most `max_connections` at a time with `handler`.
    pub fn new(handler: Arc<H>, tls: ServerConfig, timeouts: Timeouts, max_connections: usize) -> Self {
        Self {
            handler,
            tls: ArcSwap::from_pointee(tls),
            timeouts,
            permits: Arc::new(Semaphore::new(max_connections)),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            pending_notices: TaskTracker::new(),
        }
    }

    /// Replaces the TLS configuration for new connections.
    pub fn set_tls(&self, tls: ServerConfig) {
        self.tls.store(Arc::new(tls));
    }

    /// Accepts connections until [`Self::stop`].
    pub async fn accept(&self, listener: TcpListener) {
        loop {
            let Some(permit) = self.acquire_permit().await else { return };
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = self.stop.cancelled() => return,
            };
            match accepted {
                Ok((tcp, address)) => self.spawn_tcp(tcp, address, permit),
                Err(error) => {
                    warn!(%error, "cannot accept connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    /// Accepts streams from other parts of the node until the channel closes or [`Self::stop`] is called.
    pub async fn accept_streams(&self, mut streams: mpsc::Receiver<BoxStream>) {
        loop {
            let Some(permit) = self.acquire_permit().await else { return };
            tokio::select! {
                stream = streams.recv() => match stream {
                    Some(stream) => self.spawn(stream, None, permit),
                    None => return,
                },
                () = self.stop.cancelled() => return,
            }
        }
    }

    /// Serves one stream until it closes. `client` is the remote address, if known.
    pub async fn serve_stream(&self, stream: impl Stream, client: Option<SocketAddr>) {
        let Some(_permit) = self.acquire_permit().await else { return };
        let tls = self.tls.load_full();
        let served = serve(Arc::clone(&self.handler), stream, client, tls, self.timeouts, self.shutdown_signal());
        self.tasks.track_future(served).await;
    }

    /// Notifies every client of the shutdown, so that none sends another request on its connection. Returns when all
    /// have been notified.
    pub async fn announce_shutdown(&self) {
        self.stop.cancel();
        self.pending_notices.close();
        if tokio::time::timeout(ANNOUNCE_LIMIT, self.pending_notices.wait()).await.is_err() {
            info!(connections = self.pending_notices.len(), "timed out notifying clients of shutdown");
        }
    }

    /// Closes all connections after their in-flight requests, waiting at most `grace`.
    pub async fn stop(&self, grace: Duration) {
        self.stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(grace, self.tasks.wait()).await.is_err() {
            info!(connections = self.tasks.len(), "connections still open after {grace:?}; closing them");
        }
    }

    async fn acquire_permit(&self) -> Option<OwnedSemaphorePermit> {
        tokio::select! {
            // Prefer the permit, so that a client accepted before shutdown is served.
            biased;
            permit = Arc::clone(&self.permits).acquire_owned() => permit.ok(),
            () = self.stop.cancelled() => None,
        }
    }

    fn shutdown_signal(&self) -> ShutdownSignal {
        ShutdownSignal { stop: self.stop.clone(), pending_notice: self.pending_notices.token() }
    }

    fn spawn_tcp(&self, tcp: TcpStream, address: SocketAddr, permit: OwnedSemaphorePermit) {
        if let Err(error) = tcp.set_nodelay(true) {
            warn!(%error, "cannot set TCP_NODELAY");
        }
        self.spawn(tcp, Some(address), permit);
    }

    fn spawn(&self, stream: impl Stream, address: Option<SocketAddr>, permit: OwnedSemaphorePermit) {
        let (handler, tls) = (Arc::clone(&self.handler), self.tls.load_full());
        let (timeouts, end) = (self.timeouts, self.shutdown_signal());
        self.tasks.spawn(async move {
            serve(handler, stream, address, tls, timeouts, end).await;
            drop(permit);
        });
    }
}

impl<H> std::fmt::Debug for Acceptor<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Acceptor").field("connections", &self.tasks.len()).finish_non_exhaustive()
    }
}
