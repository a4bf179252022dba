//! Framed byte channels. They carry the typed calls over QUIC or in the simulator, and messages on local sockets.
//!
//! A frame is a little-endian `u32` length followed by that many bytes.

use std::io;
use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::{NodeId, Pace};

/// Maximum frame size in bytes. Fits a full batch of log entries. Larger payloads are sent in chunks.
pub const FRAME_LIMIT: usize = 16 << 20;

/// Size of the length that precedes a frame.
const PREFIX_BYTES: usize = size_of::<u32>();

/// Batched frames are written once the buffer reaches this size.
const WRITE_BYTES: usize = 64 << 10;

/// The purpose of a connection. Each has its own ALPN, so a caller is authorized before any data is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// `mesh/join/1`: joining the cluster. The only protocol open to non-members.
    Join,
    /// `mesh/raft/2`: Raft, between nodes that store the log.
    Raft,
    /// `mesh/rpc/2`: queries and proposals to the quorum.
    Rpc,
    /// `mesh/pipe/2`: raw TCP bytes to an API server.
    Pipe,
    /// `mesh/pods/2`: pod packets as datagrams, between dedicated overlay endpoints.
    Pods,
    /// `mesh/link/1`: the handshakes and TCP connections of the [`crate::router`]. It has no calls.
    Link,
}

impl Protocol {
    /// Returns whether heartbeat datagrams are sent alongside this protocol's connections.
    pub(crate) fn has_heartbeats(self) -> bool {
        self == Self::Raft
    }
}

/// Identifies a call within a [`Protocol`]. Other crates cannot create one, so they can only make declared calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Method(pub(crate) u16);

impl Method {
    /// Returns the number that a transport sends at the start of a stream.
    pub fn number(self) -> u16 {
        self.0
    }
}

/// A bidirectional channel for one exchange.
pub struct Channel {
    reader: Box<dyn AsyncRead + Send + Sync + Unpin>,
    writer: Box<dyn AsyncWrite + Send + Sync + Unpin>,
    /// The address that an incoming QUIC stream comes from.
    pub(crate) remote_address: Option<SocketAddr>,
}

impl std::fmt::Debug for Channel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Channel")
    }
}

/// An error from sending or receiving a frame.
#[derive(Debug, thiserror::Error)]
pub enum ChannelError {
    /// An incoming or outgoing frame exceeds [`FRAME_LIMIT`].
    #[error("frame of {0} bytes exceeds the size limit")]
    TooLarge(usize),
    /// The connection failed or closed in the middle of a frame.
    #[error("connection lost")]
    Broken(#[from] io::Error),
}

impl Channel {
    /// Creates a channel from a pair of byte streams.
    pub fn new(
        reader: impl AsyncRead + Send + Sync + Unpin + 'static,
        writer: impl AsyncWrite + Send + Sync + Unpin + 'static,
    ) -> Self {
        Self { reader: Box::new(reader), writer: Box::new(writer), remote_address: None }
    }

    /// Returns both ends of a channel within this process. Each direction buffers `buffer_bytes`.
    pub fn pair(buffer_bytes: usize) -> (Self, Self) {
        let (left_reader, right_writer) = tokio::io::duplex(buffer_bytes);
        let (right_reader, left_writer) = tokio::io::duplex(buffer_bytes);
        (Self::new(left_reader, left_writer), Self::new(right_reader, right_writer))
    }

    /// Sends one frame.
    ///
    /// # Errors
    /// The channel is unusable after a [`ChannelError`].
    pub async fn send(&mut self, frame: &[u8]) -> Result<(), ChannelError> {
        send_frame(&mut self.writer, frame).await
    }

    /// Receives one frame, or `None` if the peer has finished sending.
    ///
    /// # Errors
    /// The channel is unusable after a [`ChannelError`].
    pub async fn receive(&mut self) -> Result<Option<Bytes>, ChannelError> {
        receive_frame(&mut self.reader, FRAME_LIMIT).await
    }

    /// Like [`Channel::receive`], with a limit below [`FRAME_LIMIT`] for untrusted peers.
    ///
    /// # Errors
    /// See [`ChannelError`].
    pub async fn receive_within(&mut self, limit: usize) -> Result<Option<Bytes>, ChannelError> {
        receive_frame(&mut self.reader, limit.min(FRAME_LIMIT)).await
    }

    /// Signals that no more frames follow.
    ///
    /// # Errors
    /// [`ChannelError::Broken`].
    pub async fn finish(&mut self) -> Result<(), ChannelError> {
        Ok(self.writer.shutdown().await?)
    }

    /// Splits the channel into halves, for bidirectional streaming.
    pub fn split(self) -> (Receiver, Sender) {
        (Receiver(self.reader), Sender(self.writer))
    }
}

/// The receiving half of a [`Channel`].
pub struct Receiver(pub(super) Box<dyn AsyncRead + Send + Sync + Unpin>);

/// The sending half of a [`Channel`].
pub struct Sender(pub(super) Box<dyn AsyncWrite + Send + Sync + Unpin>);

impl Receiver {
    /// See [`Channel::receive`].
    ///
    /// # Errors
    /// See [`ChannelError`].
    pub async fn receive(&mut self) -> Result<Option<Bytes>, ChannelError> {
        receive_frame(&mut self.0, FRAME_LIMIT).await
    }

    /// See [`Channel::receive_within`].
    pub(crate) async fn receive_within(&mut self, limit: usize) -> Result<Option<Bytes>, ChannelError> {
        receive_frame(&mut self.0, limit.min(FRAME_LIMIT)).await
    }
}

impl Sender {
    /// See [`Channel::send`].
    ///
    /// # Errors
    /// See [`ChannelError`].
    pub async fn send(&mut self, frame: &[u8]) -> Result<(), ChannelError> {
        send_frame(&mut self.0, frame).await
    }

    /// Sends frames in order, batching them into few writes.
    ///
    /// # Errors
    /// See [`ChannelError`].
    pub async fn send_all(&mut self, frames: impl Iterator<Item = impl AsRef<[u8]>>) -> Result<(), ChannelError> {
        let mut buffer = BytesMut::new();
        for frame in frames {
            append_frame(&mut buffer, frame.as_ref())?;
            if buffer.len() >= WRITE_BYTES {
                self.0.write_all_buf(&mut buffer).await?;
            }
        }

        self.0.write_all(&buffer).await?;
        Ok(self.0.flush().await?)
    }

    /// See [`Channel::finish`].
    ///
    /// # Errors
    /// [`ChannelError::Broken`].
    pub async fn finish(&mut self) -> Result<(), ChannelError> {
        Ok(self.0.shutdown().await?)
    }
}

fn append_frame(buffer: &mut BytesMut, frame: &[u8]) -> Result<(), ChannelError> {
    if frame.len() > FRAME_LIMIT {
        return Err(ChannelError::TooLarge(frame.len()));
    }

    buffer.reserve(PREFIX_BYTES + frame.len());
    buffer.extend_from_slice(&(frame.len() as u32).to_le_bytes());
    buffer.extend_from_slice(frame);
    Ok(())
}

async fn send_frame(writer: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> Result<(), ChannelError> {
    let mut buffer = BytesMut::new();
    append_frame(&mut buffer, frame)?;
    writer.write_all(&buffer).await?;
    Ok(writer.flush().await?)
}

async fn receive_frame(reader: &mut (impl AsyncRead + Unpin), limit: usize) -> Result<Option<Bytes>, ChannelError> {
    // The stream may end cleanly only before the first byte.
    let mut length = [0; PREFIX_BYTES];
    if reader.read(&mut length[..1]).await? == 0 {
        return Ok(None);
    }
    reader.read_exact(&mut length[1..]).await?;

    let length = u32::from_le_bytes(length) as usize;
    if length > limit {
        return Err(ChannelError::TooLarge(length));
    }

    let mut frame = BytesMut::zeroed(length);
    reader.read_exact(&mut frame).await?;
    Ok(Some(frame.freeze()))
}

/// An error from opening a channel.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DialError {
    /// No address is known for the node.
    #[error("node {0} is not a member")]
    Unknown(NodeId),
    /// No connection was established in time.
    #[error("node {node} is unreachable: {reason}")]
    Unreachable {
        /// The node that was dialed.
        node: NodeId,
        /// The network error.
        reason: String,
    },
}

/// The transport of calls. Clients pass it to a [`Call`](super::Call).
pub trait Dial: Send + Sync + 'static {
    /// Opens a channel to a member and sends the method. The peer authorizes this node before it reads further.
    fn open(&self, to: NodeId, protocol: Protocol, method: Method) -> BoxFuture<'_, Result<Channel, DialError>>;

    /// Sends an unreliable, unacknowledged heartbeat to a member. Returns whether a connection of this protocol exists
    /// to send it alongside.
    fn send_heartbeat(&self, _to: NodeId, _protocol: Protocol, _payload: u64) -> bool {
        false
    }

    /// Closes the connection of this protocol to a member, with all of its channels. The next call dials again.
    fn disconnect(&self, _to: NodeId, _protocol: Protocol) {}

    /// Returns how much idle traffic the line to a member can afford.
    fn pace(&self, _to: NodeId) -> Pace {
        Pace::Local
    }
}
