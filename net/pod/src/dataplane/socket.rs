//! The data plane's Unix socket. It has mode 0600 and accepts only the same user or root (unix(7), `SO_PEERCRED`).

use std::fs::Permissions;
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use net_cluster::channel::{Channel, ChannelError, Receiver, Sender};
use tokio::io::BufReader;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use super::wire::{DataplaneCommand, FRAME_LIMIT, Report, WIRE};

/// Name of the socket in the state directory.
pub const SOCKET: &str = "dataplane.sock";

/// A local process normally responds within a millisecond. This allows for a machine that is swapping.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// An error on the connection to the data plane.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// No process listens on the socket.
    #[error("no data plane is running: nothing listens on {}", .0.display())]
    Absent(PathBuf),
    /// A socket or file system operation failed.
    #[error("{}", path.display())]
    Socket {
        /// The socket path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The connection failed.
    #[error("the data plane connection failed")]
    Broken(#[from] ChannelError),
    /// The peer closed the connection.
    #[error("the data plane connection was closed")]
    Closed,
    /// The peer sent an unknown or unexpected message.
    #[error("received an unknown message on the data plane connection")]
    UnexpectedMessage,
    /// The two sides have no protocol version in common.
    #[error("the data plane uses protocol version {theirs}, but this binary uses {WIRE}")]
    Version {
        /// The peer's supported versions.
        theirs: net_cluster::wire::WireRange,
    },
    /// The peer did not respond in time.
    #[error("the data plane did not respond within {RESPONSE_TIMEOUT:?}")]
    Timeout,
}

/// The data plane's listening socket.
#[derive(Debug)]
pub struct DataplaneListener {
    listener: UnixListener,
    path: PathBuf,
}

impl DataplaneListener {
    /// Binds the socket, replacing a stale one. The caller must hold the node's lock.
    ///
    /// # Errors
    /// [`LinkError::Socket`].
    pub fn open(state_dir: &Path) -> Result<Self, LinkError> {
        let path = state_dir.join(SOCKET);
        let listener = bind(&path, |path| UnixListener::bind(path))?;
        Ok(Self { listener, path })
    }

    /// Accepts the next connection from the same user or root, and rejects others.
    ///
    /// # Errors
    /// [`LinkError::Socket`].
    pub async fn accept(&self) -> Result<Server, LinkError> {
        let own_uid = nix::unistd::geteuid().as_raw();
        loop {
            let accepted = self.listener.accept().await;
            let (stream, _) = accepted.map_err(|source| LinkError::Socket { path: self.path.clone(), source })?;
            match stream.peer_cred() {
                Ok(peer) if peer.uid() == own_uid || peer.uid() == 0 => return Ok(Server(channel(stream))),
                Ok(peer) => tracing::warn!(uid = peer.uid(), "rejected a connection from an unauthorized user"),
                Err(error) => tracing::debug!(%error, "cannot read peer credentials"),
            }
        }
    }

    /// Removes the socket.
    pub fn close(self) {
        // The file may already be gone.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Binds a socket with mode 0600 at `path`, replacing a stale one.
pub(super) fn bind<T>(path: &Path, listen: impl FnOnce(PathBuf) -> io::Result<T>) -> Result<T, LinkError> {
    let open = || {
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }

        // Bind under a temporary name so that no client connects before the mode is set.
        let temp_path = path.with_extension("sock.new");
        let _ = std::fs::remove_file(&temp_path);

        let listener = listen(temp_path.clone())?;
        std::fs::set_permissions(&temp_path, Permissions::from_mode(0o600))?;
        std::fs::rename(&temp_path, path)?;
        Ok(listener)
    };

    open().map_err(|source| LinkError::Socket { path: path.to_owned(), source })
}

fn channel(stream: UnixStream) -> Channel {
    let (reader, writer) = stream.into_split();
    Channel::new(BufReader::new(reader), writer)
}

/// The data plane's end of a connection, before the handshake.
#[derive(Debug)]
pub struct Server(Channel);

impl Server {
    /// Performs the handshake.
    ///
    /// # Errors
    /// See [`LinkError`].
    pub async fn handshake(mut self, build: &str) -> Result<(CommandReceiver, ReportSender), LinkError> {
        let hello = timeout(RESPONSE_TIMEOUT, self.0.receive_within(FRAME_LIMIT)).await;
        let hello = hello.map_err(|_| LinkError::Timeout)??.ok_or(LinkError::Closed)?;
        let Ok(DataplaneCommand::Hello { wire, .. }) = DataplaneCommand::decode(&hello) else {
            return Err(LinkError::UnexpectedMessage);
        };

        // The response precedes the version check, so that an incompatible client can report both versions.
        let welcome = Report::Welcome { wire: WIRE, build: build.to_owned(), pid: std::process::id() };
        self.0.send(&welcome.encode()).await?;
        WIRE.agree(wire).ok_or(LinkError::Version { theirs: wire })?;

        let (receiver, sender) = self.0.split();
        Ok((CommandReceiver(receiver), ReportSender(sender)))
    }
}

/// The data plane's receiver of commands.
pub struct CommandReceiver(Receiver);

impl CommandReceiver {
    /// Receives the next command, or `None` when the connection closes.
    ///
    /// # Errors
    /// See [`LinkError`].
    pub async fn next(&mut self) -> Result<Option<DataplaneCommand>, LinkError> {
        let Some(frame) = self.0.receive().await? else { return Ok(None) };
        DataplaneCommand::decode(&frame).map(Some).map_err(|_| LinkError::UnexpectedMessage)
    }
}

/// The data plane's sender of reports.
pub struct ReportSender(Sender);

impl ReportSender {
    /// Sends a report.
    ///
    /// # Errors
    /// See [`LinkError`].
    pub async fn send(&mut self, report: Report) -> Result<(), LinkError> {
        Ok(self.0.send(&report.encode()).await?)
    }
}

/// A client's connection to the data plane, after the handshake.
pub struct Link {
    /// The data plane's build ID.
    pub build: String,
    /// The data plane's process ID.
    pub pid: u32,
    receiver: Receiver,
    sender: Sender,
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Link").field("pid", &self.pid).finish_non_exhaustive()
    }
}

/// Connects to the data plane of a state directory.
///
/// # Errors
/// See [`LinkError`].
pub async fn connect(state_dir: &Path, build: &str) -> Result<Link, LinkError> {
    let path = state_dir.join(SOCKET);
    let stream = match UnixStream::connect(&path).await {
        Ok(stream) => stream,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
            return Err(LinkError::Absent(path));
        }
        Err(source) => return Err(LinkError::Socket { path, source }),
    };

    let mut channel = channel(stream);
    channel.send(&DataplaneCommand::Hello { wire: WIRE, build: build.to_owned() }.encode()).await?;

    let welcome =
        timeout(RESPONSE_TIMEOUT, channel.receive_within(FRAME_LIMIT)).await.map_err(|_| LinkError::Timeout)??;
    let welcome = welcome.ok_or(LinkError::Closed)?;
    let Ok(Report::Welcome { wire, build, pid }) = Report::decode(&welcome) else {
        return Err(LinkError::UnexpectedMessage);
    };

    WIRE.agree(wire).ok_or(LinkError::Version { theirs: wire })?;
    let (receiver, sender) = channel.split();
    Ok(Link { build, pid, receiver, sender })
}

impl Link {
    /// Sends a command.
    ///
    /// # Errors
    /// See [`LinkError`].
    pub async fn send(&mut self, command: DataplaneCommand) -> Result<(), LinkError> {
        Ok(self.sender.send(&command.encode()).await?)
    }

    /// Receives the next report, or `None` when the connection closes.
    ///
    /// # Errors
    /// See [`LinkError`].
    pub async fn next(&mut self) -> Result<Option<Report>, LinkError> {
        next(&mut self.receiver).await
    }

    /// Sends a command and waits for the response.
    ///
    /// # Errors
    /// See [`LinkError`].
    pub async fn request(&mut self, command: DataplaneCommand) -> Result<Report, LinkError> {
        self.send(command).await?;
        timeout(RESPONSE_TIMEOUT, self.next()).await.map_err(|_| LinkError::Timeout)??.ok_or(LinkError::Closed)
    }

    /// Splits the connection into its reading and writing halves.
    pub fn split(self) -> (ReportReceiver, CommandSender) {
        (ReportReceiver(self.receiver), CommandSender(self.sender))
    }
}

async fn next(receiver: &mut Receiver) -> Result<Option<Report>, LinkError> {
    let Some(frame) = receiver.receive().await? else { return Ok(None) };
    Report::decode(&frame).map(Some).map_err(|_| LinkError::UnexpectedMessage)
}

/// The reading half of a [`Link`].
pub struct ReportReceiver(Receiver);

impl ReportReceiver {
    /// See [`Link::next`].
    ///
    /// # Errors
    /// See [`LinkError`].
    pub async fn next(&mut self) -> Result<Option<Report>, LinkError> {
        next(&mut self.0).await
    }
}

/// The writing half of a [`Link`].
pub struct CommandSender(Sender);

impl CommandSender {
    /// Sends commands in order.
    ///
    /// # Errors
    /// See [`LinkError`].
    pub async fn send(&mut self, commands: impl IntoIterator<Item = DataplaneCommand>) -> Result<(), LinkError> {
        Ok(self.0.send_all(commands.into_iter().map(|command| command.encode())).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::super::wire::Status;
    use super::*;
    use crate::testing::with_timeout;

    #[tokio::test]
    async fn handshake_identifies_data_plane_then_commands_flow() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(connect(dir.path(), "b1").await, Err(LinkError::Absent(_))));

        let listener = DataplaneListener::open(dir.path()).unwrap();
        let mode = std::fs::metadata(dir.path().join(SOCKET)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);

        let serve = async {
            let (mut commands, mut reports) = listener.accept().await.unwrap().handshake("b2").await.unwrap();
            assert_eq!(commands.next().await.unwrap(), Some(DataplaneCommand::Observe));
            reports.send(Report::Status(Status::default())).await.unwrap();
        };

        let client_side = async {
            let mut link = connect(dir.path(), "b1").await.unwrap();
            assert_eq!((link.build.as_str(), link.pid), ("b2", std::process::id()));
            assert_eq!(link.request(DataplaneCommand::Observe).await.unwrap(), Report::Status(Status::default()));
        };

        with_timeout(async { tokio::join!(serve, client_side) }).await;

        // The stale socket of a killed process is replaced.
        drop(listener);
        assert!(matches!(connect(dir.path(), "b1").await, Err(LinkError::Absent(_))));
        DataplaneListener::open(dir.path()).unwrap().close();
        assert!(!dir.path().join(SOCKET).exists());
    }
}
