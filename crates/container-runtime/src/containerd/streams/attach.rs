//! Attaches to a container. Output comes from the logger's socket, and input goes to the container's FIFO.

use async_trait::async_trait;
use containerd_client::services::v1::{CloseIoRequest, ResizePtyRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::sync::oneshot;
use tokio::time::{Duration, timeout};

use super::stdio::{ATTACH_SOCKET, STDIN};
use crate::containerd::Containerd;
use crate::containerd::tasks::is_gone;
use crate::log::{HEAD_BYTES, STDERR_FRAME};
use crate::{ContainerId, Exec, ExecControl, RuntimeError, TerminalSize, labels};

/// The buffer size of a stream, in bytes.
const STREAM_BYTES: usize = 64 * 1024;

/// Maximum size of a logger frame, which is the logger's read size.
const PART_BYTES_MAX: usize = 64 * 1024;

/// How long to wait for remaining output after the container exits.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for output after the client closes its input while the container's stdin stays open.
const DETACH_DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// How long to wait for the logger's greeting. Loggers of an earlier release send none.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);

impl Containerd {
    /// Attaches to a running container. The output comes from the process that writes its log. The returned `exit`
    /// yields 0 when the container exits or the client detaches, whatever the container's exit code.
    pub(crate) async fn attach_container(&self, id: &ContainerId, stdin: bool) -> Result<Exec, RuntimeError> {
        let record = self.running_record(id).await?;
        let terminal = record.labels.contains_key(labels::TTY);

        let logger = UnixStream::connect(self.streams(id.as_str()).join(ATTACH_SOCKET)).await;
        let logger = logger.map_err(RuntimeError::host(format!("attach to container {id}")))?;

        let (stdout, output) = tokio::io::duplex(STREAM_BYTES);
        let (stderr, errors) = tokio::io::duplex(STREAM_BYTES);
        let (on_greeting, greeted) = oneshot::channel();
        let listening = AbortOnDrop(tokio::spawn(listen(logger, on_greeting, output, errors)));
        // Forward input only after the greeting, so that the client receives the output that its input causes.
        let _ = timeout(GREETING_TIMEOUT, greeted).await;

        let (on_detach, detached) = oneshot::channel();
        let mut input = None;
        if stdin && let Some(mode) = record.labels.get(labels::STDIN) {
            // A terminal has no end of input.
            let closes_stdin = mode == labels::STDIN_ONCE && !terminal;
            let end = if closes_stdin { InputEnd::CloseStdin } else { InputEnd::Detach(on_detach) };
            input = Some(Box::new(self.forward_input(id, end)?) as _);
        }

        let containerd = self.clone();
        let container = id.to_string();
        let exit = async move {
            let drain = tokio::select! {
                exited = containerd.wait(&container) => exited.map(|()| DRAIN_TIMEOUT)?,
                Ok(()) = detached => DETACH_DRAIN_TIMEOUT,
            };
            let _ = timeout(drain, listening.join()).await;
            Ok(0)
        };

        Ok(Exec {
            stdin: input,
            stdout: Box::new(stdout),
            stderr: (!terminal).then(|| Box::new(stderr) as _),
            control: Box::new(Control { containerd: self.clone(), container: id.to_string() }),
            exit: Box::pin(exit),
        })
    }

    /// Returns a stream whose bytes go to the container's stdin.
    fn forward_input(&self, id: &ContainerId, end: InputEnd) -> Result<DuplexStream, RuntimeError> {
        let fifo = pipe::OpenOptions::new().open_sender(self.streams(id.as_str()).join(STDIN));
        let fifo = fifo.map_err(RuntimeError::host(format!("write to container {id}")))?;

        let (writer, reader) = tokio::io::duplex(STREAM_BYTES);
        tokio::spawn(feed(self.clone(), id.to_string(), reader, fifo, end));
        Ok(writer)
    }
}

/// A task that is aborted when its handle is dropped.
struct AbortOnDrop(tokio::task::JoinHandle<()>);

impl AbortOnDrop {
    async fn join(mut self) {
        let _ = (&mut self.0).await;
    }
}

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Copies a logger's frames to `output` and `errors` until the connection ends. The first frame, usually a greeting,
/// confirms the attachment through `on_greeting`.
async fn listen(
    mut logger: UnixStream,
    on_greeting: oneshot::Sender<()>,
    mut output: DuplexStream,
    mut errors: DuplexStream,
) {
    let mut on_greeting = Some(on_greeting);
    let mut payload = Vec::new();

    loop {
        let mut head = [0; HEAD_BYTES];
        if logger.read_exact(&mut head).await.is_err() {
            return;
        }

        if let Some(on_greeting) = on_greeting.take() {
            let _ = on_greeting.send(()); // the caller may have stopped waiting
        }

        let [stream, length @ ..] = head;
        let length = u32::from_be_bytes(length) as usize;
        if length > PART_BYTES_MAX {
            return;
        }

        payload.resize(length, 0);
        if logger.read_exact(&mut payload).await.is_err() {
            return;
        }

        let target = if stream == STDERR_FRAME { &mut errors } else { &mut output };
        // Ignore a reader that has gone away.
        let _ = target.write_all(&payload).await;
    }
}

/// What happens when an attached client closes its input.
enum InputEnd {
    /// The container's stdin is closed.
    CloseStdin,
    /// The client detaches. The container keeps running, and other clients can write to it.
    Detach(oneshot::Sender<()>),
}

/// Copies a client's input to a container.
async fn feed(
    containerd: Containerd,
    container: String,
    mut client: DuplexStream,
    mut fifo: pipe::Sender,
    end: InputEnd,
) {
    // The copy fails once the container has exited.
    let _ = tokio::io::copy(&mut client, &mut fifo).await;
    drop(fifo);

    match end {
        InputEnd::CloseStdin => {
            let request =
                containerd.request(CloseIoRequest { container_id: container, exec_id: String::new(), stdin: true });
            let _ = containerd.tasks().close_io(request).await;
        }
        // The receiver may already be gone.
        InputEnd::Detach(on_detach) => drop(on_detach.send(())),
    }
}

struct Control {
    containerd: Containerd,
    container: String,
}

#[async_trait]
impl ExecControl for Control {
    async fn resize(&self, size: TerminalSize) -> Result<(), RuntimeError> {
        let request = ResizePtyRequest {
            container_id: self.container.clone(),
            exec_id: String::new(),
            width: size.width.into(),
            height: size.height.into(),
        };
        match self.containerd.tasks().resize_pty(self.containerd.request(request)).await {
            Err(status) if !is_gone(&status) => Err(self.containerd.call_error("resize a terminal")(status)),
            _ => Ok(()),
        }
    }
}
