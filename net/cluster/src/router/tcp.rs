//! Carries datagrams over TLS on TCP, for networks that block UDP. Each connection has a virtual address.
//!
//! **Stable wire format:** a frame is a batch of datagrams of one size, except that the last may be shorter. It starts
//! with the batch's length and that size, each a big-endian `u16`.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use quinn::udp::RecvMeta;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::paths::Via;
use super::{Router, address};
use crate::crypto::tls::{self, Credentials, Expect};
use crate::os::socket::tcp::limit_segment_size;
use crate::{KeyFingerprint, Protocol};

/// Frames that wait to be written to one connection. More would only delay the probes behind them.
const SEND_QUEUE: usize = 512;

/// The same limit in bytes.
const SEND_QUEUE_BYTES: usize = 192 << 10;

/// Frames up to this size are exempt from it, so that bulk traffic cannot crowd out probes and heartbeats.
const SMALL: usize = 256;

/// The kernel's send buffer, for the same reason. It allows about 25 Mbit/s at a round trip of 150 ms.
const SEND_BUFFER: usize = 256 << 10;

/// Frames from all connections that wait for the endpoint. A full queue slows the senders down.
const RECEIVE_QUEUE: usize = 64;

/// Time allowed for the TCP and TLS handshakes.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);

/// A connection is closed after this long without a frame. A path in use carries one at least every 27 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(35);

/// A batch of datagrams from the connection with this virtual address.
#[derive(Debug)]
pub struct Batch {
    from: SocketAddr,
    stride: usize,
    pub(super) datagrams: Vec<u8>,
}

#[derive(Debug)]
struct Stream {
    /// The real address of the other end.
    peer: SocketAddr,
    queue: mpsc::Sender<Vec<u8>>,
    queued_bytes: Arc<AtomicUsize>,
}

/// The open connections.
#[derive(Debug)]
pub(super) struct Streams {
    /// By virtual address.
    open: Mutex<HashMap<SocketAddr, Stream>>,
    opened: AtomicU32,
    arrived: mpsc::Sender<Batch>,
    inbox: Mutex<mpsc::Receiver<Batch>>,
}

/// Unregisters a connection when dropped.
struct Registration {
    streams: Arc<Streams>,
    address: SocketAddr,
}

impl Registration {
    /// Passes frames to the endpoint until the connection fails or goes idle.
    async fn read_frames(&self, reader: &mut (impl AsyncRead + Unpin)) {
        while let Ok(Ok((datagrams, stride))) = timeout(IDLE_TIMEOUT, read_frame(reader)).await {
            let _ = self.streams.arrived.send(Batch { from: self.address, stride, datagrams }).await;
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.streams.open.lock().remove(&self.address);
    }
}

impl Streams {
    pub(super) fn new() -> Arc<Self> {
        let (arrived, inbox) = mpsc::channel(RECEIVE_QUEUE);
        Arc::new(Self { open: Mutex::default(), opened: AtomicU32::new(0), arrived, inbox: Mutex::new(inbox) })
    }

    pub(super) fn peer_address(&self, stream: SocketAddr) -> Option<SocketAddr> {
        self.open.lock().get(&stream).map(|stream| stream.peer)
    }

    /// Queues a batch, or drops it if the connection is congested or closed.
    pub(super) fn send(&self, stream: SocketAddr, datagrams: &[u8], stride: usize) {
        let open = self.open.lock();
        let Some(Stream { queue, queued_bytes, .. }) = open.get(&stream) else { return };
        let Ok(length) = u16::try_from(datagrams.len()) else { return };
        let Ok(stride) = u16::try_from(stride) else { return };

        let fits = datagrams.len() <= SMALL || queued_bytes.load(Ordering::Relaxed) < SEND_QUEUE_BYTES;
        if fits && let Ok(permit) = queue.try_reserve() {
            let frame = [&length.to_be_bytes(), &stride.to_be_bytes(), datagrams].concat();
            queued_bytes.fetch_add(frame.len(), Ordering::Relaxed);
            permit.send(frame);
        }
    }

    pub(super) fn poll_receive(&self, context: &mut Context<'_>) -> Poll<Batch> {
        // `self` holds a sender, so the queue never closes.
        ready!(self.inbox.lock().poll_recv(context)).map_or(Poll::Pending, Poll::Ready)
    }

    /// Registers a connection. Returns its virtual address, and the future that serves it until it closes.
    pub(super) fn add<S: AsyncRead + AsyncWrite + Send>(
        self: &Arc<Self>,
        stream: S,
        peer: SocketAddr,
    ) -> (SocketAddr, impl Future<Output = ()> + use<S>) {
        let address = address::of_stream(self.opened.fetch_add(1, Ordering::Relaxed));
        let (queue, mut frames) = mpsc::channel(SEND_QUEUE);
        let queued_bytes = Arc::<AtomicUsize>::default();
        self.open.lock().insert(address, Stream { peer, queue, queued_bytes: queued_bytes.clone() });
        let registration = Registration { streams: self.clone(), address };

        let serve = async move {
            let (mut reader, mut writer) = tokio::io::split(stream);
            tokio::select! {
                () = registration.read_frames(&mut reader) => {}
                _ = write_frames(&mut writer, &mut frames, &queued_bytes) => {}
            }
        };
        (address, serve)
    }
}

async fn write_frames(
    writer: &mut (impl AsyncWrite + Unpin),
    frames: &mut mpsc::Receiver<Vec<u8>>,
    queued_bytes: &AtomicUsize,
) -> io::Result<()> {
    while let Some(frame) = frames.recv().await {
        writer.write_all(&frame).await?;
        writer.flush().await?;
        queued_bytes.fetch_sub(frame.len(), Ordering::Relaxed);
    }
    Ok(())
}

/// Returns a batch and the size of its datagrams.
pub(super) async fn read_frame(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<(Vec<u8>, usize)> {
    /// The most datagrams that the kernel sends or receives at once.
    const SEGMENTS_MAX: usize = 128;

    let length = usize::from(reader.read_u16().await?);
    let stride = usize::from(reader.read_u16().await?);
    if length == 0 || length > stride * SEGMENTS_MAX {
        return Err(ErrorKind::InvalidData.into());
    }

    let mut datagrams = vec![0; length];
    reader.read_exact(&mut datagrams).await?;
    Ok((datagrams, stride))
}

pub(super) fn configure(stream: &TcpStream) -> io::Result<()> {
    setsockopt(stream, sockopt::SndBuf, &SEND_BUFFER)?;
    stream.set_nodelay(true)
}

/// Opens a TLS connection to a member's TCP port.
pub(super) async fn connect(
    to: SocketAddr,
    credentials: Arc<Credentials>,
    expect: Expect,
) -> io::Result<TlsStream<TcpStream>> {
    let config = tls::client_over_tcp(credentials, Protocol::Link, expect).map_err(io::Error::other)?;
    let name = ServerName::try_from(tls::SERVER_NAME).map_err(io::Error::other)?;

    let connecting = async {
        let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        limit_segment_size(&socket)?;

        let stream = socket.connect(to).await?;
        configure(&stream)?;
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    };
    timeout(CONNECT_TIMEOUT, connecting).await?
}

impl Router {
    /// Connects to a member's TCP port, and returns the connection's virtual address.
    pub(super) async fn connect_stream(&self, to: SocketAddr, key: KeyFingerprint) -> io::Result<SocketAddr> {
        let stream = connect(to, self.credentials.clone(), Expect::Key(key)).await?;
        let (address, serve) = self.streams.add(stream, to);
        self.spawn(serve);
        Ok(address)
    }

    /// Polls for datagrams from TCP connections. The endpoint's receive loop must pass them to
    /// [`Router::receive_batch`].
    pub fn poll_batch(&self, context: &mut Context<'_>) -> Poll<Batch> {
        self.streams.poll_receive(context)
    }

    /// Like [`Router::receive`], for datagrams from a TCP connection.
    pub fn receive_batch(self: &Arc<Self>, mut batch: Batch, deliver: &mut dyn FnMut(&mut [u8], RecvMeta)) {
        let addr = self.for_socket(batch.from);
        let len = batch.datagrams.len();
        let meta = RecvMeta { addr, len, stride: batch.stride, ..RecvMeta::default() };
        self.receive_on(Via::Tcp(batch.from).into(), &mut batch.datagrams, &meta, deliver);
    }
}

/// One TCP connection as a datagram transport, for a node that joins and has no router yet.
#[derive(Debug)]
pub(crate) struct JoinStream {
    streams: Arc<Streams>,
    /// The member's virtual address.
    pub(crate) address: SocketAddr,
    /// The local address of the connection.
    pub(crate) local: SocketAddr,
    /// The datagrams of a batch that have not been read yet.
    unread: Mutex<std::collections::VecDeque<Vec<u8>>>,
    _task: tokio::task::JoinSet<()>,
}

impl JoinStream {
    pub(crate) async fn connect(to: SocketAddr, credentials: Arc<Credentials>, expect: Expect) -> io::Result<Self> {
        let stream = connect(to, credentials, expect).await?;
        let (socket, _) = stream.get_ref();
        let local = socket.local_addr()?;

        let streams = Streams::new();
        let (address, serve) = streams.add(stream, to);
        let mut task = tokio::task::JoinSet::new();
        task.spawn(serve);

        Ok(Self { streams, address, local, unread: Mutex::default(), _task: task })
    }
}

impl crate::os::socket::Datagrams for JoinStream {
    fn send(&self, datagram: &[u8], _: SocketAddr) -> io::Result<()> {
        self.streams.send(self.address, datagram, datagram.len());
        Ok(())
    }

    fn poll_receive(&self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
        let mut unread = self.unread.lock();
        loop {
            if let Some(datagram) = unread.pop_front() {
                let length = datagram.len().min(buffer.len());
                buffer[..length].copy_from_slice(&datagram[..length]);
                return Poll::Ready(Ok((length, self.address)));
            }

            let batch = ready!(self.streams.poll_receive(context));
            unread.extend(batch.datagrams.chunks(batch.stride).map(<[u8]>::to_vec));
        }
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok((std::net::Ipv4Addr::UNSPECIFIED, 1).into())
    }
}
