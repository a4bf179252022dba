//! An exec or attach session between a node and a client, independent of the client's transport.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use api::status::{Cause, Details, Outcome, Status};
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::IDLE_TIMEOUT;
use crate::node_client::kubelet::{Command, Exit, Process, Size, StreamError};
use crate::status::ApiError;

/// Stream numbers, as used by WebSocket clients and nodes.
pub(super) const STDIN: u8 = 0;
pub(super) const STDOUT: u8 = 1;
pub(super) const STDERR: u8 = 2;
pub(super) const ERROR: u8 = 3;
pub(super) const RESIZE: u8 = 4;

/// Message queue length in each direction.
pub(super) const QUEUE: usize = 4;

/// How long a client has to close the connection after the exit status. The sockets can still hold megabytes for a slow
/// reader, whose next ping to a closed socket would reset the connection and discard them.
pub(super) const LINGER: Duration = Duration::from_secs(300);

/// Maximum output bytes per message.
const READ_BYTES: usize = 32 << 10;

/// A message from the client. The channel closes when the client disconnects.
#[derive(Debug)]
pub(super) enum Incoming {
    /// Data for stdin.
    Stdin(Bytes),
    /// The end of stdin.
    StdinEnd,
    /// The terminal was resized.
    Resize(Size),
}

impl Incoming {
    /// Parses a resize message.
    pub(super) fn resize(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok().map(Self::Resize)
    }
}

/// A message to the client.
#[derive(Debug)]
pub(super) enum Outgoing {
    /// The command is running.
    Started,
    /// Data for a numbered stream.
    Data(u8, Bytes),
    /// The command's exit status. This is the last message.
    Ended(Box<Status>),
}

/// How the exit is reported to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExitFormat {
    /// Always as a Status.
    Status,
    /// As plain text, and only on failure. The oldest protocols support only this.
    PlainText,
}

impl ExitFormat {
    /// Encodes the exit status, or returns `None` if nothing is to be sent.
    pub(super) fn write(self, status: &Status) -> Option<Bytes> {
        match self {
            Self::Status => Some(serde_json::to_vec(status).unwrap_or_default().into()),
            Self::PlainText => (status.status == Outcome::Failure).then(|| status.message.clone().into()),
        }
    }
}

/// Tracks the time of the last activity.
#[derive(Clone)]
pub(super) struct Idle(Arc<Mutex<Instant>>);

impl Idle {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    pub(super) fn touch(&self) {
        *self.0.lock() = Instant::now();
    }

    /// Resolves after [`IDLE_TIMEOUT`] without activity.
    pub(super) async fn expired(&self) {
        loop {
            let remaining = (*self.0.lock() + IDLE_TIMEOUT).saturating_duration_since(Instant::now());
            if remaining == Duration::ZERO {
                return;
            }
            tokio::time::sleep(remaining).await;
        }
    }
}

/// Runs a session until the command exits or the client disconnects.
pub(super) async fn run(
    command: Command,
    start: impl Future<Output = Result<Process, StreamError>>,
    mut input: mpsc::Receiver<Incoming>,
    output: mpsc::Sender<Outgoing>,
) {
    let process = match start.await {
        Ok(process) => process,
        Err(error) => return end(&output, failed(&error)).await,
    };

    // If the client has disconnected, `feed` notices.
    let _ = output.send(Outgoing::Started).await;

    let Process { stdin, stdout, stderr, resize, exit } = process;
    let idle = Idle::new();
    let ended = async {
        // The exit status is sent only after all output, because it ends the client's session.
        let (_, _, exit) =
            tokio::join!(copy(STDOUT, stdout, &output, &idle), copy(STDERR, stderr, &output, &idle), exit);
        end(&output, exit_status(&command, exit)).await;
    };

    tokio::select! {
        () = ended => {}
        () = feed(stdin, resize, &mut input, &idle) => {}
        () = idle.expired() => {
            // Without a status, the client would report success.
            let why = format!("the stream was idle for {} hours", IDLE_TIMEOUT.as_secs() / 3600);
            let _ = timeout(LINGER, end(&output, failed(&StreamError::Failed(why)))).await;
        }
    }
}

/// Forwards the client's input until the client disconnects.
async fn feed(
    mut stdin: Option<Box<dyn tokio::io::AsyncWrite + Send + Unpin>>,
    resize: mpsc::Sender<Size>,
    input: &mut mpsc::Receiver<Incoming>,
    idle: &Idle,
) {
    while let Some(message) = input.recv().await {
        idle.touch();
        match message {
            Incoming::Stdin(bytes) => {
                let Some(to) = &mut stdin else { continue };
                let written = async {
                    to.write_all(&bytes).await?;
                    to.flush().await
                };
                if written.await.is_err() {
                    // The command has closed stdin, but its output and exit status are still needed.
                    stdin = None;
                }
            }
            Incoming::StdinEnd => {
                if let Some(mut to) = stdin.take() {
                    let _ = to.shutdown().await;
                }
            }
            // It is safe to drop a resize, because a later one replaces it.
            Incoming::Resize(size) => drop(resize.try_send(size)),
        }
    }
}

/// Sends a command's output to the client as stream `number`, until the output ends or the client disconnects.
async fn copy(
    number: u8,
    from: Option<Box<dyn AsyncRead + Send + Unpin>>,
    output: &mpsc::Sender<Outgoing>,
    idle: &Idle,
) {
    let Some(mut from) = from else { return };
    loop {
        let mut buffer = BytesMut::with_capacity(READ_BYTES);
        match from.read_buf(&mut buffer).await {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }

        idle.touch();
        if output.send(Outgoing::Data(number, buffer.freeze())).await.is_err() {
            return;
        }
    }
}

async fn end(output: &mpsc::Sender<Outgoing>, status: Status) {
    // The send fails only if the client has disconnected.
    let _ = output.send(Outgoing::Ended(status.into())).await;
}

/// Converts an exit to the Status from which the client reads the exit code.
fn exit_status(command: &Command, exit: Exit) -> Status {
    match exit {
        Exit::Code(0) => Status::success(None),
        Exit::Code(code) => {
            let command_line = command.command.join(" ");
            let message = format!(
                "command terminated with non-zero exit code: error executing command [{command_line}], exit code {code}"
            );
            let cause = Cause { reason: "ExitCode".into(), message: code.to_string(), field: String::new() };
            let details = Details { causes: vec![cause], ..Details::default() };
            Status { code: 0, ..Status::failure(500, "NonZeroExitCode", message, Some(details)) }
        }
        Exit::Failed(why) => failed(&StreamError::Failed(why)),
    }
}

fn failed(error: &StreamError) -> Status {
    let error = match error {
        StreamError::Failed(why) => ApiError::internal(format_args!("error executing command in container: {why}")),
        StreamError::NoContainer(_) => ApiError::internal(format_args!("unable to upgrade connection: {error}")),
        other => ApiError::internal(other),
    };
    *error.status
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn encodes_exit_status_for_clients() {
        let command = Command { command: vec!["sh".into(), "-c".into(), "exit 3".into()], ..Command::default() };
        let json = |exit| api_json::to_value(exit_status(&command, exit)).expect("JSON");
        assert_eq!(json(Exit::Code(0))["status"], "Success");
        let three = json(Exit::Code(3));
        assert_eq!(three["reason"], "NonZeroExitCode");
        assert_eq!(three["details"]["causes"], json!([{ "reason": "ExitCode", "message": "3" }]));
        let command_line =
            "command terminated with non-zero exit code: error executing command [sh -c exit 3], exit code 3";
        assert_eq!(three["message"], command_line);
        let failed = json(Exit::Failed("no such file".into()));
        assert_eq!(failed["message"], "Internal error occurred: error executing command in container: no such file");
        assert_eq!(failed["code"], 500);
        let first = |exit| ExitFormat::PlainText.write(&exit_status(&command, exit));
        assert_eq!(
            (first(Exit::Code(0)), first(Exit::Code(3))),
            (None, Some(Bytes::from_static(command_line.as_bytes())))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn idle_session_ends_with_a_failure() {
        let (resize, _sizes) = mpsc::channel(1);
        let process =
            Process { stdin: None, stdout: None, stderr: None, resize, exit: Box::pin(std::future::pending()) };
        let (_input, from) = mpsc::channel(QUEUE);
        let (to, mut output) = mpsc::channel(QUEUE);

        run(Command::default(), async { Ok(process) }, from, to).await;
        assert!(matches!(output.recv().await, Some(Outgoing::Started)));
        assert!(matches!(output.recv().await, Some(Outgoing::Ended(status)) if status.status == Outcome::Failure));
    }

    #[tokio::test(start_paused = true)]
    async fn session_runs_from_input_to_status() {
        let (stdin, echoed) = tokio::io::duplex(64);
        let (resize, _sizes) = mpsc::channel(1);
        let process = Process {
            stdin: Some(Box::new(stdin)),
            stdout: Some(Box::new(echoed)),
            stderr: None,
            resize,
            exit: Box::pin(async { Exit::Code(0) }),
        };
        let (input, from) = mpsc::channel(QUEUE);
        let (to, mut output) = mpsc::channel(QUEUE);
        let running = run(Command::default(), async { Ok(process) }, from, to);
        let client = async {
            input.send(Incoming::Stdin(Bytes::from_static(b"hello"))).await.expect("taken");
            input.send(Incoming::StdinEnd).await.expect("taken");
            let mut seen = Vec::new();
            while let Some(message) = output.recv().await {
                match message {
                    Outgoing::Started => seen.push(b'>'),
                    Outgoing::Data(number, bytes) => seen.extend([&[number][..], &bytes].concat()),
                    Outgoing::Ended(status) => return (seen, status.status),
                }
            }
            panic!("no exit status")
        };
        let ((), (seen, status)) = tokio::join!(running, client);
        assert_eq!(seen, b">\x01hello");
        assert_eq!(status, Outcome::Success);
    }
}
