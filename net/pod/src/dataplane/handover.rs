//! Sockets that a node's two processes pass to each other (unix(7), SCM_RIGHTS): the API's listening socket, which the data plane keeps
//! while the control process is away, and connections that are relayed to voters. Main types: [`Handover`], [`Note`].
//!
//! It has a socket of its own, which does not exist where the data plane is of a release that keeps nothing. Each packet is one note
//! with its descriptors. **Fixed early**: notes are only ever added, at the end.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tokio_seqpacket::ancillary::{AncillaryMessageWriter, OwnedAncillaryMessage};
use tokio_seqpacket::{UnixSeqpacket, UnixSeqpacketListener};

use super::LinkError;
use net_cluster::codec;

/// Name of the socket in the state directory.
pub const SOCKET: &str = "api.sock";

/// Largest note, in bytes: the addresses of a cluster's voters.
const NOTE_LIMIT: usize = 16 << 10;

/// Room for the descriptors of a note, of which there are two at most, with their header (cmsg(3)).
const DESCRIPTORS_ROOM: usize = 64;

/// A local process answers within a ms; this is for a machine that swaps.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// What one process tells the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Note {
    /// From the data plane: first, and as an answer to [`Note::Close`]. With the listening socket that it keeps, if there is one.
    Kept,
    /// Keep this listening socket, and no other.
    Keep,
    /// Keep none: what is kept is closed.
    Close,
    /// Where other nodes serve the API themselves.
    Voters(Vec<SocketAddr>),
    /// Whether the control process accepts connections now. Else, and when it is gone, the data plane does.
    Accepts(bool),
    /// Go on with a relayed connection: the client's socket, and the voter's.
    Relay,
}

#[derive(Serialize, Deserialize)]
enum Frame {
    V1(Note),
}

pub(crate) fn bytes(note: Note) -> Vec<u8> {
    codec::encode(&Frame::V1(note))
}

pub(crate) fn note(bytes: &[u8]) -> io::Result<Note> {
    codec::decode::<Frame, NOTE_LIMIT>(bytes).map(|Frame::V1(note)| note).map_err(io::Error::other)
}

/// A connection between the two processes.
#[derive(Debug)]
pub struct Handover(UnixSeqpacket);

impl Handover {
    /// Connects to the data plane of a state directory; returns the listening socket that it keeps, too. `None` where it keeps nothing, or does
    /// not run.
    ///
    /// # Errors
    /// What the kernel says, or that it gives no answer.
    pub async fn connect(state_dir: &Path) -> io::Result<Option<(Self, Option<OwnedFd>)>> {
        let link = match UnixSeqpacket::connect(state_dir.join(SOCKET)).await {
            Ok(socket) => Self(socket),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let kept = link.kept().await?;
        Ok(Some((link, kept)))
    }

    /// Has the data plane close what it keeps.
    ///
    /// # Errors
    /// As [`Handover::connect`].
    pub async fn close(&self) -> io::Result<()> {
        self.send(Note::Close, &[]).await?;
        self.kept().await.map(drop)
    }

    async fn kept(&self) -> io::Result<Option<OwnedFd>> {
        let answer = async {
            loop {
                match self.next().await? {
                    Some((Note::Kept, sockets)) => return Ok(sockets.into_iter().next()),
                    Some(_) => {}
                    None => return Err(ErrorKind::UnexpectedEof.into()),
                }
            }
        };
        timeout(ANSWER_LIMIT, answer).await.map_err(|_| io::Error::from(ErrorKind::TimedOut))?
    }

    /// Sends a note with its sockets.
    ///
    /// # Errors
    /// What the kernel says.
    pub async fn send(&self, note: Note, sockets: &[&(dyn AsFd + Sync)]) -> io::Result<()> {
        let bytes = bytes(note);
        let mut room = [0; DESCRIPTORS_ROOM];
        let mut descriptors = AncillaryMessageWriter::new(&mut room);
        if !sockets.is_empty() {
            let sockets: Vec<_> = sockets.iter().map(|socket| socket.as_fd()).collect();
            descriptors.add_fds(sockets).map_err(|_| io::Error::from(ErrorKind::InvalidInput))?;
        }
        self.0.send_with_ancillary(&bytes, &mut descriptors).await.map(drop)
    }

    /// The next note; `None` once the other process is gone.
    ///
    /// # Errors
    /// What the kernel says, or that the note is none that this release knows.
    pub async fn next(&self) -> io::Result<Option<(Note, Vec<OwnedFd>)>> {
        match self.read().await {
            // It went with notes of ours unread. The kernel says so once, before what it had sent itself.
            Err(error) if error.kind() == ErrorKind::ConnectionReset => self.read().await,
            read => read,
        }
    }

    async fn read(&self) -> io::Result<Option<(Note, Vec<OwnedFd>)>> {
        let (mut bytes, mut room) = (vec![0; NOTE_LIMIT], [0; DESCRIPTORS_ROOM]);
        let (read, descriptors) = self.0.recv_with_ancillary(&mut bytes, &mut room).await?;
        let sockets = descriptors.into_messages().filter_map(|message| match message {
            OwnedAncillaryMessage::FileDescriptors(sockets) => Some(sockets.collect::<Vec<_>>()),
            OwnedAncillaryMessage::Other(_) => None,
        });
        let sockets = sockets.flatten().collect();
        if read.bytes_read() == 0 {
            return Ok(None);
        }
        Ok(Some((note(&bytes[..read.bytes_read()])?, sockets)))
    }
}

/// The data plane's side.
#[derive(Debug)]
pub struct HandoverListener(UnixSeqpacketListener);

impl HandoverListener {
    /// Opens the socket, mode 0600; one that nobody answers at is replaced. Whoever calls this holds the node's lock.
    ///
    /// # Errors
    /// [`LinkError::Socket`].
    pub fn open(state_dir: &Path) -> Result<Self, LinkError> {
        let bound = super::socket::bind(&state_dir.join(SOCKET), UnixSeqpacketListener::bind);
        bound.map(Self)
    }

    /// The next connection of a user who may; others are turned away.
    ///
    /// # Errors
    /// What the kernel says.
    pub async fn accept(&mut self) -> io::Result<Handover> {
        let own = nix::unistd::geteuid().as_raw();
        loop {
            let socket = self.0.accept().await?;
            match socket.peer_cred() {
                Ok(peer) if peer.uid() == own || peer.uid() == 0 => return Ok(Handover(socket)),
                Ok(peer) => tracing::warn!(uid = peer.uid(), "a user who may not was turned away"),
                Err(error) => tracing::debug!(%error, "a connection was gone at once"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::testing::soon;

    #[tokio::test]
    async fn a_listening_socket_comes_back_and_still_has_its_address() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Handover::connect(dir.path()).await.unwrap().is_none(), "nobody keeps anything");
        let mut listener = HandoverListener::open(dir.path()).unwrap();
        let keep = async {
            let first = listener.accept().await.unwrap();
            first.send(Note::Kept, &[]).await.unwrap();
            let (note, sockets) = first.next().await.unwrap().unwrap();
            assert_eq!((note, sockets.len()), (Note::Keep, 1));
            assert!(first.next().await.unwrap().is_none(), "the control process is gone");
            let second = listener.accept().await.unwrap();
            second.send(Note::Kept, &[&sockets[0]]).await.unwrap();
        };
        let ask = async {
            let (link, kept) = Handover::connect(dir.path()).await.unwrap().unwrap();
            assert!(kept.is_none());
            let socket = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = socket.local_addr().unwrap();
            link.send(Note::Keep, &[&socket]).await.unwrap();
            drop((link, socket));
            let (_, kept) = Handover::connect(dir.path()).await.unwrap().unwrap();
            assert_eq!(TcpListener::from(kept.unwrap()).local_addr().unwrap(), address);
        };
        soon(async { tokio::join!(keep, ask) }).await;
    }

    #[tokio::test]
    async fn what_a_process_handed_on_is_read_although_it_went_without_reading() {
        let dir = tempfile::tempdir().unwrap();
        let mut listener = HandoverListener::open(dir.path()).unwrap();
        let leave = async {
            let link = listener.accept().await.unwrap();
            let socket = TcpListener::bind("127.0.0.1:0").unwrap();
            link.send(Note::Kept, &[]).await.unwrap();
            for _ in 0..3 {
                link.send(Note::Relay, &[&socket, &socket]).await.unwrap();
            }
            link
        };
        soon(async {
            let (leaving, link) = tokio::join!(leave, Handover::connect(dir.path()));
            let (link, _) = link.unwrap().unwrap();
            link.send(Note::Accepts(true), &[]).await.unwrap();
            drop(leaving);
            for _ in 0..3 {
                let (note, sockets) = link.next().await.unwrap().unwrap();
                assert_eq!((note, sockets.len()), (Note::Relay, 2));
            }
            assert!(link.next().await.unwrap().is_none(), "it is gone");
        })
        .await;
    }

    #[test]
    fn the_first_version_of_each_note_is_read_for_ever() {
        let voters = Note::Voters(vec!["192.0.2.1:6443".parse().unwrap()]);
        for (note, sample) in [
            (Note::Kept, &[0, 0][..]),
            (Note::Keep, &[0, 1]),
            (Note::Close, &[0, 2]),
            (voters, &[0, 3, 1, 0, 192, 0, 2, 1, 251, 43, 25]),
            (Note::Accepts(true), &[0, 4, 1]),
            (Note::Relay, &[0, 5]),
        ] {
            assert_eq!(codec::encode(&Frame::V1(note.clone())), sample, "{note:?}");
            assert!(matches!(codec::decode::<Frame, NOTE_LIMIT>(sample), Ok(Frame::V1(read)) if read == note));
        }
    }
}
