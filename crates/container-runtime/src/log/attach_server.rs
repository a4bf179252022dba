//! The logger's attach socket, which streams live container output for `kubectl attach`.
//!
//! A client connects and receives a greeting once it is registered. Each chunk of output is then sent as a frame: one
//! byte (1 for stdout, 2 for stderr), a four-byte big-endian length, and the data. The logger outlives Mesh, so a
//! client can reconnect after a restart.

use std::io::Write;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use super::line::Stream;

/// Maximum concurrent clients. Further ones are disconnected.
const CLIENTS_MAX: usize = 32;

/// How long output blocks on a client that is not reading before the client is dropped.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The length of a frame header.
pub(crate) const HEAD_BYTES: usize = 5;

/// The first byte of a frame.
const STDOUT_FRAME: u8 = 1;
pub(crate) const STDERR_FRAME: u8 = 2;

/// An empty frame for no stream. A client that has received it gets all later output.
const GREETING: [u8; HEAD_BYTES] = [0; HEAD_BYTES];

/// The clients attached to one container's output. Dropping it removes the socket.
#[derive(Debug)]
pub(super) struct AttachServer {
    path: PathBuf,
    socket: UnixListener,
    clients: Vec<UnixStream>,
}

impl AttachServer {
    /// Listens at `path`, replacing the socket of an earlier logger.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }
        let _ = fs::remove_file(path);

        let socket = UnixListener::bind(path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
        socket.set_nonblocking(true)?;

        Ok(Self { path: path.to_owned(), socket, clients: Vec::new() })
    }

    /// Registers a client, if one is waiting.
    pub(super) fn accept(&mut self) {
        let Ok((mut client, _)) = self.socket.accept() else { return };
        if self.clients.len() >= CLIENTS_MAX {
            return;
        }

        if client.set_write_timeout(Some(TIMEOUT)).is_ok() && client.write_all(&GREETING).is_ok() {
            self.clients.push(client);
        }
    }

    /// Sends output to all clients, and drops those that do not accept it.
    pub(super) fn broadcast(&mut self, stream: Stream, chunk: &[u8]) {
        if self.clients.is_empty() || chunk.is_empty() {
            return;
        }

        let number = match stream {
            Stream::Stdout => STDOUT_FRAME,
            Stream::Stderr => STDERR_FRAME,
        };
        let mut frame = Vec::with_capacity(HEAD_BYTES + chunk.len());
        frame.push(number);
        frame.extend_from_slice(&u32::try_from(chunk.len()).unwrap_or(u32::MAX).to_be_bytes());
        frame.extend_from_slice(chunk);

        self.clients.retain_mut(|client| client.write_all(&frame).is_ok());
    }
}

impl AsFd for AttachServer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for AttachServer {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn clients_receive_all_output_after_greeting() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("deep/door");
        let mut server = AttachServer::open(&path).expect("opens");
        server.broadcast(Stream::Stdout, b"missed");

        let mut client = UnixStream::connect(&path).expect("connects");
        server.accept();
        let mut greeting = [1; HEAD_BYTES];
        client.read_exact(&mut greeting).expect("the greeting arrives");
        assert_eq!(greeting, GREETING);

        server.broadcast(Stream::Stderr, b"heard");
        drop(server);

        let mut received = [0; HEAD_BYTES + 5];
        client.read_exact(&mut received).expect("hears");
        assert_eq!(&received, b"\x02\0\0\0\x05heard");
        assert!(!path.exists());
    }
}
