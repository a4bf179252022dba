//! Passes sockets between a node's two processes (unix(7), `SCM_RIGHTS`): the API listener, which the data plane holds
//! while the control process is down, and connections that are relayed to voters.
//!
//! Handover uses its own Unix socket, which older data plane versions do not create. Each packet is one
//! [`HandoverMessage`] with its file descriptors. **Stable wire format**: only append new messages.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use net_cluster::codec;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tokio_seqpacket::ancillary::{AncillaryMessageWriter, OwnedAncillaryMessage};
use tokio_seqpacket::{UnixSeqpacket, UnixSeqpacketListener};

use super::LinkError;

/// Name of the socket in the state directory.
pub const SOCKET: &str = "api.sock";

/// Maximum message size in bytes. The largest message lists the voters' addresses.
const MESSAGE_LIMIT: usize = 16 << 10;

/// Size of the ancillary data buffer, for a cmsg(3) header and at most two descriptors.
const ANCILLARY_BUFFER_SIZE: usize = 64;

/// A local process normally responds within a millisecond. This allows for a machine that is swapping.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A message between the two processes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HandoverMessage {
    /// Sent by the data plane after connecting and in response to [`HandoverMessage::Close`]. Carries the listening
    /// socket that it holds, if any.
    #[serde(rename = "Kept")]
    HeldSocket,
    /// Hold the attached listening socket, replacing any other.
    Keep,
    /// Close the held listening socket.
    Close,
    /// The addresses at which other nodes serve the API directly.
    Voters(Vec<SocketAddr>),
    /// Whether the control process is accepting connections. If it is not, or has exited, the data plane accepts them.
    Accepts(bool),
    /// Take over a relayed connection. Carries the client's socket and the voter's socket.
    Relay,
}

#[derive(Serialize, Deserialize)]
enum Frame {
    V1(HandoverMessage),
}

/// Encodes a message as a packet.
pub(crate) fn bytes(message: HandoverMessage) -> Vec<u8> {
    codec::encode(&Frame::V1(message))
}

/// Decodes a packet into a message.
pub(crate) fn note(bytes: &[u8]) -> io::Result<HandoverMessage> {
    codec::decode::<Frame, MESSAGE_LIMIT>(bytes).map(|Frame::V1(message)| message).map_err(io::Error::other)
}

/// A connection between the two processes.
#[derive(Debug)]
pub struct Handover(UnixSeqpacket);

impl Handover {
    /// Connects to the data plane of a state directory and also returns the listening socket that it holds. Returns
    /// `None` if the data plane is not running or does not support handover.
    ///
    /// # Errors
    /// Fails on an I/O error or a timeout.
    pub async fn connect(state_dir: &Path) -> io::Result<Option<(Self, Option<OwnedFd>)>> {
        let link = match UnixSeqpacket::connect(state_dir.join(SOCKET)).await {
            Ok(socket) => Self(socket),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };

        let held = link.receive_listener().await?;
        Ok(Some((link, held)))
    }

    /// Tells the data plane to close the socket that it holds.
    ///
    /// # Errors
    /// See [`Handover::connect`].
    pub async fn close(&self) -> io::Result<()> {
        self.send(HandoverMessage::Close, &[]).await?;
        self.receive_listener().await.map(drop)
    }

    /// Waits for [`HandoverMessage::HeldSocket`], skipping other messages. Returns `None` if the data plane holds no
    /// socket.
    async fn receive_listener(&self) -> io::Result<Option<OwnedFd>> {
        let response = async {
            loop {
                match self.next().await? {
                    Some((HandoverMessage::HeldSocket, sockets)) => return Ok(sockets.into_iter().next()),
                    Some(_) => {}
                    None => return Err(ErrorKind::UnexpectedEof.into()),
                }
            }
        };

        timeout(RESPONSE_TIMEOUT, response).await.map_err(|_| io::Error::from(ErrorKind::TimedOut))?
    }

    /// Sends a message with attached sockets.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn send(&self, message: HandoverMessage, sockets: &[&(dyn AsFd + Sync)]) -> io::Result<()> {
        let bytes = bytes(message);

        let mut ancillary = [0; ANCILLARY_BUFFER_SIZE];
        let mut descriptors = AncillaryMessageWriter::new(&mut ancillary);
        if !sockets.is_empty() {
            let sockets: Vec<_> = sockets.iter().map(|socket| socket.as_fd()).collect();
            descriptors.add_fds(sockets).map_err(|_| io::Error::from(ErrorKind::InvalidInput))?;
        }

        self.0.send_with_ancillary(&bytes, &mut descriptors).await.map(drop)
    }

    /// Receives the next message, or `None` once the other process has exited.
    ///
    /// # Errors
    /// Fails on an I/O error or an unknown message.
    pub async fn next(&self) -> io::Result<Option<(HandoverMessage, Vec<OwnedFd>)>> {
        match self.read().await {
            // The peer exited with unread messages. The kernel reports that once, before it delivers the data that the
            // peer had sent.
            Err(error) if error.kind() == ErrorKind::ConnectionReset => self.read().await,
            read => read,
        }
    }

    /// Reads one message with its sockets, or `None` at the end of the connection.
    async fn read(&self) -> io::Result<Option<(HandoverMessage, Vec<OwnedFd>)>> {
        let mut bytes = vec![0; MESSAGE_LIMIT];
        let mut ancillary = [0; ANCILLARY_BUFFER_SIZE];
        let (read, descriptors) = self.0.recv_with_ancillary(&mut bytes, &mut ancillary).await?;

        let sockets = descriptors.into_messages().filter_map(|message| match message {
            OwnedAncillaryMessage::FileDescriptors(sockets) => Some(sockets.collect::<Vec<_>>()),
            OwnedAncillaryMessage::Other(_) => None,
        });
        let sockets = sockets.flatten().collect();

        // No message is empty, so this is the end of the connection.
        if read.bytes_read() == 0 {
            return Ok(None);
        }
        Ok(Some((note(&bytes[..read.bytes_read()])?, sockets)))
    }
}

/// The data plane's listener for handover connections.
#[derive(Debug)]
pub struct HandoverListener(UnixSeqpacketListener);

impl HandoverListener {
    /// Binds the socket with mode 0600, replacing a stale one. The caller must hold the node's lock.
    ///
    /// # Errors
    /// [`LinkError::Socket`].
    pub fn open(state_dir: &Path) -> Result<Self, LinkError> {
        let bound = super::socket::bind(&state_dir.join(SOCKET), UnixSeqpacketListener::bind);
        bound.map(Self)
    }

    /// Accepts the next connection from the same user or root, and rejects others.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub async fn accept(&mut self) -> io::Result<Handover> {
        let own_uid = nix::unistd::geteuid().as_raw();
        loop {
            let socket = self.0.accept().await?;
            match socket.peer_cred() {
                Ok(peer) if peer.uid() == own_uid || peer.uid() == 0 => return Ok(Handover(socket)),
                Ok(peer) => tracing::warn!(uid = peer.uid(), "rejected a connection from an unauthorized user"),
                Err(error) => tracing::debug!(%error, "cannot read peer credentials"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::testing::with_timeout;

    #[tokio::test]
    async fn listener_is_handed_back_with_its_address() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Handover::connect(dir.path()).await.unwrap().is_none(), "no data plane is running");

        let mut listener = HandoverListener::open(dir.path()).unwrap();
        let keep = async {
            let first = listener.accept().await.unwrap();
            first.send(HandoverMessage::HeldSocket, &[]).await.unwrap();
            let (message, sockets) = first.next().await.unwrap().unwrap();
            assert_eq!((message, sockets.len()), (HandoverMessage::Keep, 1));
            assert!(first.next().await.unwrap().is_none(), "the control process has exited");

            let second = listener.accept().await.unwrap();
            second.send(HandoverMessage::HeldSocket, &[&sockets[0]]).await.unwrap();
        };

        let control_process = async {
            let (link, held_socket) = Handover::connect(dir.path()).await.unwrap().unwrap();
            assert!(held_socket.is_none());

            let socket = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = socket.local_addr().unwrap();
            link.send(HandoverMessage::Keep, &[&socket]).await.unwrap();
            drop((link, socket));

            let (_, held_socket) = Handover::connect(dir.path()).await.unwrap().unwrap();
            assert_eq!(TcpListener::from(held_socket.unwrap()).local_addr().unwrap(), address);
        };

        with_timeout(async { tokio::join!(keep, control_process) }).await;
    }

    #[tokio::test]
    async fn messages_are_delivered_after_peer_exits_without_reading() {
        let dir = tempfile::tempdir().unwrap();
        let mut listener = HandoverListener::open(dir.path()).unwrap();

        let leave = async {
            let link = listener.accept().await.unwrap();
            let socket = TcpListener::bind("127.0.0.1:0").unwrap();
            link.send(HandoverMessage::HeldSocket, &[]).await.unwrap();
            for _ in 0..3 {
                link.send(HandoverMessage::Relay, &[&socket, &socket]).await.unwrap();
            }
            link
        };

        with_timeout(async {
            let (leaving, link) = tokio::join!(leave, Handover::connect(dir.path()));
            let (link, _) = link.unwrap().unwrap();
            link.send(HandoverMessage::Accepts(true), &[]).await.unwrap();
            drop(leaving);

            for _ in 0..3 {
                let (message, sockets) = link.next().await.unwrap().unwrap();
                assert_eq!((message, sockets.len()), (HandoverMessage::Relay, 2));
            }
            assert!(link.next().await.unwrap().is_none(), "the peer has exited");
        })
        .await;
    }

    #[test]
    fn decodes_v1_messages() {
        let voters = HandoverMessage::Voters(vec!["192.0.2.1:6443".parse().unwrap()]);
        for (message, sample) in [
            (HandoverMessage::HeldSocket, &[0, 0][..]),
            (HandoverMessage::Keep, &[0, 1]),
            (HandoverMessage::Close, &[0, 2]),
            (voters, &[0, 3, 1, 0, 192, 0, 2, 1, 251, 43, 25]),
            (HandoverMessage::Accepts(true), &[0, 4, 1]),
            (HandoverMessage::Relay, &[0, 5]),
        ] {
            assert_eq!(codec::encode(&Frame::V1(message.clone())), sample, "{message:?}");
            assert!(matches!(codec::decode::<Frame, MESSAGE_LIMIT>(sample), Ok(Frame::V1(read)) if read == message));
        }
    }
}
