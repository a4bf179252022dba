//! TCP passthrough: a non-voter forwards its API clients' connections to a voter.
//!
//! TLS terminates at the voter, so the forwarding node sees no tokens and cannot impersonate a user. The voter
//! acknowledges a new stream with one byte before any data flows. Failover to another voter happens only before that.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use futures::future::BoxFuture;
use tokio::io::{
    AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Join, ReadBuf, copy_bidirectional_with_sizes, join,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::rpc::failover::Failover;
use crate::rpc::{End, HandlerError, Handlers, Receiver, Sender, Tunnel};
use crate::{Dial, NodeId, declare_calls};

declare_calls! {
    /// Carries a client's connection to the callee's API server, which authenticates the user inside it.
    PIPE = Pipe 0x000 for Members: Tunnel => Tunnel;
}

/// The byte with which a voter acknowledges a new stream.
const READY: u8 = 1;

/// A voter that does not respond within this time is skipped.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum connections that one node forwards, for its pods and nearby clients. Others wait in the listen backlog.
const PIPES: usize = 1024;

/// Maximum forwarded connections that one voter serves.
const SERVED: usize = 8192;

/// Buffer size per direction of a pipe.
const BUFFER: usize = 16 << 10;

/// Delay after `accept` fails, for example when out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts API connections and forwards them to a voter.
pub struct PipeListener {
    dial: Arc<dyn Dial>,
    voters: Box<dyn Fn() -> Vec<NodeId> + Send + Sync>,
    failover: Failover<NodeId>,
}

impl fmt::Debug for PipeListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PipeListener")
    }
}

impl PipeListener {
    /// Forwards to the voters that `voters` returns, in order of preference.
    pub fn new(dial: Arc<dyn Dial>, voters: impl Fn() -> Vec<NodeId> + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { dial, voters: Box::new(voters), failover: Failover::default() })
    }

    /// Accepts and forwards connections. Dropping the future closes them all.
    pub async fn run(self: Arc<Self>, listener: TcpListener) {
        let slots = Arc::new(Semaphore::new(PIPES));
        let mut pipes = JoinSet::new();

        loop {
            let Ok(slot) = slots.clone().acquire_owned().await else { return };
            // A `JoinSet` keeps each finished task until it is joined.
            while pipes.try_join_next().is_some() {}

            match listener.accept().await {
                Ok((stream, _)) => {
                    let pipe = self.clone().pipe(stream);
                    pipes.spawn(async move {
                        pipe.await;
                        drop(slot);
                    });
                }
                Err(error) => {
                    warn!(%error, "cannot accept a connection, retrying in {ACCEPT_PAUSE:?}");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Forwards one connection until it closes.
    pub async fn pipe(self: Arc<Self>, mut client: TcpStream) {
        let _ = client.set_nodelay(true);
        let Some(mut voter) = self.connect().await else {
            return warn!("no voter accepts this node's API connections");
        };

        if let Err(error) = copy_bidirectional_with_sizes(&mut client, &mut voter, BUFFER, BUFFER).await {
            debug!(%error, "forwarded API connection failed");
        }
    }

    /// Connects to the first voter that is ready.
    async fn connect(&self) -> Option<PipeStream> {
        for voter in self.failover.order((self.voters)()) {
            match timeout(READY_TIMEOUT, self.connect_to(voter)).await {
                Ok(Ok(stream)) => return Some(stream),
                Ok(Err(error)) => debug!(%voter, %error, "skipping voter"),
                Err(_) => debug!(%voter, "skipping voter: no response within {READY_TIMEOUT:?}"),
            }
            self.failover.on_failure(voter);
        }
        None
    }

    async fn connect_to(&self, voter: NodeId) -> io::Result<PipeStream> {
        let end = PIPE.open(&*self.dial, voter).await.map_err(io::Error::other)?;
        let mut stream = PipeStream::new(end);
        match stream.read_u8().await? {
            READY => Ok(stream),
            other => Err(io::Error::other(format!("received {other}, expected {READY}"))),
        }
    }
}

/// The byte stream of one forwarded connection, for the voter's TLS acceptor.
pub struct PipeStream(Join<Box<dyn AsyncRead + Send + Sync + Unpin>, Box<dyn AsyncWrite + Send + Sync + Unpin>>);

impl fmt::Debug for PipeStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PipeStream")
    }
}

impl PipeStream {
    fn new((sender, receiver): End<Tunnel, Tunnel>) -> Self {
        Self(join(receiver.into_reader(), sender.into_writer()))
    }
}

impl AsyncRead for PipeStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_read(context, buffer)
    }
}

impl AsyncWrite for PipeStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().0).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_shutdown(context)
    }
}

/// Accepts the connections that other nodes forward to this voter. The API server's TLS acceptor implements it.
pub trait AcceptStream: Send + Sync + 'static {
    /// Returns whether new connections are accepted. If not, the other side tries the next voter.
    fn is_open(&self) -> bool {
        true
    }

    /// Serves one connection until it closes. `from` is the forwarding node and says nothing about the user.
    fn accept(&self, from: NodeId, stream: PipeStream) -> BoxFuture<'static, ()>;
}

/// The voter's side of forwarded connections.
pub struct PipeServer {
    acceptor: Arc<dyn AcceptStream>,
    slots: Semaphore,
}

impl fmt::Debug for PipeServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PipeServer")
    }
}

impl PipeServer {
    /// Starts passing every tunnelled connection to `acceptor`.
    pub fn register(acceptor: Arc<dyn AcceptStream>, handlers: &Handlers) {
        handlers.stream(PIPE, Arc::new(Self { acceptor, slots: Semaphore::new(SERVED) }), Self::serve);
    }

    async fn serve(
        self: Arc<Self>,
        from: NodeId,
        sender: Sender<Tunnel>,
        receiver: Receiver<Tunnel>,
    ) -> Result<(), HandlerError> {
        // At the limit, close the stream without acknowledging it. The other side tries the next voter.
        let _slot = self.slots.try_acquire()?;
        if !self.acceptor.is_open() {
            return Ok(());
        }

        let mut stream = PipeStream::new((sender, receiver));
        stream.write_u8(READY).await?;
        stream.flush().await?;

        self.acceptor.accept(from, stream).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
