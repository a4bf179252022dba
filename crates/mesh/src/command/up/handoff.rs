//! The connection between a command with `--service` and the node that systemd starts for it.
//!
//! The command listens on a Unix socket. The node connects, reads how to start, and reports the outcome. Each message is
//! one line of JSON. The join token is never written to a file, and no request outlives its command.

use std::fs::{self, DirBuilder, File};
use std::io::{BufRead, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

use actors::StartMode;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines, Take};
use tokio::net::{UnixListener, UnixStream};

use crate::cli::NodeArgs;
use crate::systemd::DATA_DIR;

/// Only root can enter this directory. A command locks it while it runs.
const DIRECTORY: &str = "/run/mesh-start";
const SOCKET: &str = "/run/mesh-start/command.sock";

/// The most that either side reads, in bytes.
const BYTES_MAX: u64 = 64 << 10;

/// How long the node waits for a command that is suspended.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
enum StartRequest {
    Up,
    Join { addresses: Vec<SocketAddr>, token: String, replace: bool },
}

/// A report from the node. A failure can follow a start.
#[derive(Serialize, Deserialize)]
pub(super) enum Outcome {
    /// The node is a member, and its admin socket is open.
    Started,
    /// The node exits with this error.
    Failed(String),
}

/// The exclusive right to change the service.
pub(super) struct CommandLock {
    _directory: File,
}

impl CommandLock {
    pub(super) fn acquire() -> Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(DIRECTORY).context(DIRECTORY)?;

        let directory = File::open(DIRECTORY).context(DIRECTORY)?;
        directory.try_lock().ok().context("another command with --service is running; wait for it, or end it")?;
        Ok(Self { _directory: directory })
    }
}

impl Drop for CommandLock {
    fn drop(&mut self) {
        // Leftovers do no harm, because nothing listens on them.
        let _ = fs::remove_dir_all(DIRECTORY);
    }
}

/// The command's socket.
pub(super) struct Listener(UnixListener);

impl Listener {
    pub(super) fn bind(_lock: &CommandLock) -> Result<Self> {
        host_fs::if_exists(fs::remove_file(SOCKET)).context(SOCKET)?;
        Ok(Self(UnixListener::bind(SOCKET).context(SOCKET)?))
    }

    /// Waits for the node, and tells it how to start.
    pub(super) async fn hand_off(self, mode: &StartMode) -> Result<Outcomes> {
        let request = match mode {
            StartMode::Up => StartRequest::Up,
            StartMode::Join { addresses, token, replace } => {
                StartRequest::Join { addresses: addresses.clone(), token: token.to_string(), replace: *replace }
            }
        };

        let (mut stream, _) = self.0.accept().await?;
        stream.write_all(format!("{}\n", serde_json::to_string(&request)?).as_bytes()).await?;
        Ok(Outcomes(BufReader::new(stream.take(BYTES_MAX)).lines()))
    }
}

/// The command's end of the connection.
pub(super) struct Outcomes(Lines<BufReader<Take<UnixStream>>>);

impl Outcomes {
    /// Returns `None` if the node exits without a report.
    pub(super) async fn next(&mut self) -> Option<Outcome> {
        let line = self.0.next_line().await.ok()??;
        serde_json::from_str(&line).ok()
    }
}

/// The node's end of the connection, if a command is waiting.
#[derive(Default)]
pub(super) struct Reporter(Option<std::os::unix::net::UnixStream>);

impl Reporter {
    pub(super) fn send(&self, outcome: &Outcome) {
        if let Some(mut stream) = self.0.as_ref()
            && let Ok(line) = serde_json::to_string(outcome)
        {
            // The command has usually exited by the time of a later failure.
            let _ = writeln!(stream, "{line}");
        }
    }
}

/// Returns how the waiting command wants the node to start. Without such a command, that is as `mesh up`.
pub(super) fn receive(args: &NodeArgs) -> Result<(StartMode, Reporter)> {
    let data_dir = args.data_dir.clone().or_else(|| Some(crate::config::load(args).ok()?.data_dir));
    let may_be_service = data_dir.as_deref() == Some(Path::new(DATA_DIR));

    let Some(Ok(stream)) = may_be_service.then(|| std::os::unix::net::UnixStream::connect(SOCKET)) else {
        return Ok((StartMode::Up, Reporter::default()));
    };

    let mode = read_request(&stream).context("the command that started this service has gone away")?;
    Ok((mode, Reporter(Some(stream))))
}

fn read_request(stream: &std::os::unix::net::UnixStream) -> Result<StartMode> {
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let mut line = String::new();
    std::io::BufReader::new(stream.take(BYTES_MAX)).read_line(&mut line)?;

    Ok(match serde_json::from_str(&line)? {
        StartRequest::Up => StartMode::Up,
        StartRequest::Join { addresses, token, replace } => {
            StartMode::Join { addresses, token: token.parse()?, replace }
        }
    })
}
