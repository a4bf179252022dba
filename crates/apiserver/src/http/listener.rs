//! Accepts a bounded number of connections, from a TCP listener and from byte streams forwarded by other nodes. Shuts
//! them down gracefully.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use connection_budget::{Budget, Permit, Share, Source};
use tls_compat::ServerConfigs;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use super::connection::{Handler, ShutdownSignal, Timeouts, serve};
use super::handshake::{Accepted, Remote};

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
    tls: ArcSwap<ServerConfigs>,
    timeouts: Timeouts,
    budget: Budget,
    tasks: TaskTracker,
    stop: CancellationToken,
    /// Tracks connections whose clients have not been notified of the shutdown yet.
    pending_notices: TaskTracker,
}

impl<H: Handler> Acceptor<H> {
    /// Serves connections with `handler`, within `share`.
    pub fn new(handler: Arc<H>, tls: ServerConfigs, timeouts: Timeouts, share: Share) -> Self {
        Self {
            handler,
            tls: ArcSwap::from_pointee(tls),
            timeouts,
            budget: Budget::new(share),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            pending_notices: TaskTracker::new(),
        }
    }

    /// Replaces the TLS configuration for new connections.
    pub fn set_tls(&self, tls: ServerConfigs) {
        self.tls.store(Arc::new(tls));
    }

    /// Accepts connections until [`Self::stop`].
    pub async fn accept(&self, listener: TcpListener) {
        while let Some((tcp, address, permit)) = self.stop.run_until_cancelled(self.budget.accept(&listener)).await {
            if let Err(error) = tcp.set_nodelay(true) {
                warn!(%error, "cannot set TCP_NODELAY");
            }
            tokio::spawn(self.serve(tcp, Remote::Client(address), permit));
        }
    }

    /// Accepts streams from other parts of the node until the channel closes or [`Self::stop`] is called.
    pub async fn accept_streams(&self, mut streams: mpsc::Receiver<BoxStream>) {
        while let Some(Some(stream)) = self.stop.run_until_cancelled(streams.recv()).await {
            tokio::spawn(self.serve(stream, Remote::Unknown, self.budget.admit(Source::default())));
        }
    }

    /// Serves one stream until it closes.
    pub async fn serve_stream(&self, stream: impl Stream, remote: Remote) {
        let source = remote.address().map(|address| Source::of(address.ip())).unwrap_or_default();
        self.serve(stream, remote, self.budget.admit(source)).await;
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

    fn serve<S: Stream>(&self, stream: S, remote: Remote, permit: Permit) -> impl Future<Output = ()> + use<H, S> {
        let handler = Arc::clone(&self.handler);
        let accepted = Accepted { remote, permit: permit.clone(), tls: self.tls.load_full() };
        let timeouts = self.timeouts;
        let shutdown = ShutdownSignal { stop: self.stop.clone(), pending_notice: self.pending_notices.token() };

        self.tasks.track_future(async move {
            permit.until_shed(pin!(serve(handler, stream, accepted, timeouts, shutdown))).await;
        })
    }
}

impl<H> std::fmt::Debug for Acceptor<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Acceptor").field("connections", &self.tasks.len()).finish_non_exhaustive()
    }
}
