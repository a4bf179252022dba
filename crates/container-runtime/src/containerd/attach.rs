//! Container stdio, and attaching to it.
//!
//! Output goes through the container's logger, which accepts attach clients; see [`crate::log`]. Input comes through a
//! FIFO that the shim holds open, so it survives a restart of Mesh. For a container with stdin but no terminal, the
//! shim accepts only FIFOs. Mesh then starts the logger itself, and the logger still outlives Mesh.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use async_trait::async_trait;
use containerd_client::services::v1::{CloseIoRequest, ResizePtyRequest};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::sync::oneshot;
use tokio::time::{Duration, timeout};

use super::sandbox::blocking;
use super::sandbox_container::has_container;
use super::tasks::{TaskStdio, is_alive, is_gone};
use super::{Containerd, Record};
use crate::log::{HEAD_BYTES, LoggerConfig};
use crate::{ContainerId, Exec, ExecControl, RuntimeError, TerminalSize, UserNamespaceSpec, labels};

/// The length of the ID prefix in socket paths, which must be short. It holds 64 bits of a hash.
const SHORT_ID: usize = 16;

/// The buffer size of a stream, in bytes.
const STREAM_BYTES: usize = 64 * 1024;

/// Maximum size of a logger frame, which is the logger's read size.
const PART_BYTES_MAX: usize = 64 * 1024;

/// How long to wait for remaining output after the container exits.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for output after the client closes its input while the container's stdin stays open.
const DETACH_DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// The stderr source of a container with a terminal.
const DEV_NULL: &str = "/dev/null";

/// How long to wait for the logger's greeting. Loggers of an earlier release send none.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);

impl Containerd {
    /// Sets up a container's stdio.
    pub(super) async fn create_stdio(&self, record: &Record) -> Result<TaskStdio, RuntimeError> {
        let Some(log) = record.labels.get(labels::LOG_PATH) else { return Ok(TaskStdio::default()) };
        let terminal = record.labels.contains_key(labels::TTY);
        let stdin = record.labels.contains_key(labels::STDIN);
        let dir = self.streams(&record.id);
        let users: Option<UserNamespaceSpec> =
            record.labels.get(labels::USERS).and_then(|users| serde_json::from_str(users).ok());
        let owner = users.map(|users| users.first);
        // Only runc's shim supports logger binaries. Other shims open the given paths.
        let pipes = has_container(record) || (stdin && !terminal);
        let mut config = LoggerConfig { audience: Some(dir.join("out")), owner, ..LoggerConfig::new(log.into()) };
        let limits = record.labels.get(labels::LOG_LIMITS).and_then(|limits| limits.split_once('/'));
        if let Some((Ok(bytes), Ok(files))) = limits.map(|(bytes, files)| (bytes.parse(), files.parse())) {
            (config.bytes_max, config.files_max) = (bytes, files);
        }
        let logger = self.shared.config.helper.clone();
        blocking("create a container's streams", move || {
            fs::create_dir_all(&dir)?;
            let text = |path: &Path| path.display().to_string();
            if stdin {
                fifo(&dir.join("in"))?;
            }
            let input = if stdin { text(&dir.join("in")) } else { String::new() };
            if pipes {
                let mut pipes = ["1", "2"].map(|name| dir.join(name));
                pipes.iter().try_for_each(|pipe| fifo(pipe))?;
                let [stdout, mut stderr] = pipes.clone().map(|pipe| text(&pipe));
                if terminal {
                    (pipes[1], stderr) = (DEV_NULL.into(), String::new());
                }
                start_logger(&logger, &LoggerConfig { input: Some(pipes), ..config })?;
                return Ok(TaskStdio { stdin: input, stdout, stderr });
            }
            let output = config.uri(&logger);
            let stderr = if terminal { String::new() } else { output.clone() };
            Ok(TaskStdio { stdin: input, stdout: output, stderr })
        })
        .await
    }

    fn streams(&self, id: &str) -> PathBuf {
        self.shared.config.state.join("io").join(id.get(..SHORT_ID).unwrap_or(id))
    }

    /// Removes a container's streams. Anything left over disappears at the next boot.
    pub(super) async fn remove_streams(&self, id: &str) {
        let dir = self.streams(id);
        let _ = blocking("remove a container's streams", move || {
            // Opening the FIFOs gives a logger that is still waiting for output an EOF.
            for name in ["1", "2"] {
                let _ = OpenOptions::new().write(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(dir.join(name));
            }
            fs::remove_dir_all(dir)
        })
        .await;
    }

    pub(super) async fn attach_container(&self, id: &ContainerId, stdin: bool) -> Result<Exec, RuntimeError> {
        let record = self.existing(id).await?;
        if !self.task(id.as_str()).await?.is_some_and(|task| is_alive(&task)) {
            return Err(RuntimeError::Conflict { what: "container", id: id.to_string(), state: "is not running" });
        }
        let dir = self.streams(id.as_str());
        let listening = UnixStream::connect(dir.join("out")).await;
        let listening = listening.map_err(RuntimeError::host(format!("attach to container {id}")))?;
        let ((stdout, output), (stderr, errors)) = (tokio::io::duplex(STREAM_BYTES), tokio::io::duplex(STREAM_BYTES));
        let (on_greeting, greeted) = oneshot::channel();
        let listening = AbortOnDrop(tokio::spawn(listen(listening, on_greeting, output, errors)));
        let _ = timeout(GREETING_TIMEOUT, greeted).await;
        let terminal = record.labels.contains_key(labels::TTY);
        let (leaves, left) = oneshot::channel();
        let input = match record.labels.get(labels::STDIN).filter(|_| stdin) {
            Some(kind) => {
                let sender = pipe::OpenOptions::new().open_sender(dir.join("in"));
                let sender = sender.map_err(RuntimeError::host(format!("write to container {id}")))?;
                let (ours, theirs) = tokio::io::duplex(STREAM_BYTES);
                // A terminal has no end of input.
                let end = if kind == labels::STDIN_ONCE && !terminal {
                    InputEnd::CloseStdin
                } else {
                    InputEnd::Detach(leaves)
                };
                tokio::spawn(feed(self.clone(), id.to_string(), theirs, sender, end));
                Some(Box::new(ours) as _)
            }
            None => None,
        };
        let (containerd, of) = (self.clone(), id.to_string());
        let exit = async move {
            let drain = tokio::select! {
                // The next listing reaps the container, which ends the logger.
                ended = containerd.wait(&of) => ended.map(|()| DRAIN_TIMEOUT)?,
                Ok(()) = left => DETACH_DRAIN_TIMEOUT,
            };
            let _ = timeout(drain, listening.until()).await;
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
}

/// A task that is aborted when its handle is dropped.
struct AbortOnDrop(tokio::task::JoinHandle<()>);

impl AbortOnDrop {
    async fn until(mut self) {
        let _ = (&mut self.0).await;
    }
}

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Creates a FIFO, reusing one from an earlier start.
fn fifo(path: &Path) -> io::Result<()> {
    match mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR) {
        Ok(()) | Err(Errno::EEXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Starts a logger in its own process group, so that signals to Mesh do not reach it.
fn start_logger(program: &Path, config: &LoggerConfig) -> io::Result<()> {
    let config = serde_json::to_string(config).map_err(io::Error::other)?;
    let mut command = Command::new(program);
    command.arg("logger").arg(config).process_group(0);
    let mut logger = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    // This thread only reaps the logger, which keeps running if Mesh exits first.
    std::thread::Builder::new().name("logger".into()).spawn(move || logger.wait())?;
    Ok(())
}

/// Demultiplexes a logger's frames until it exits. The first frame, usually a greeting, confirms the attachment.
async fn listen(
    mut from: UnixStream,
    on_greeting: oneshot::Sender<()>,
    mut output: DuplexStream,
    mut errors: DuplexStream,
) {
    let mut on_greeting = Some(on_greeting);
    let mut part = Vec::new();
    loop {
        let mut head = [0; HEAD_BYTES];
        if from.read_exact(&mut head).await.is_err() {
            return;
        }
        if let Some(on_greeting) = on_greeting.take() {
            let _ = on_greeting.send(()); // the caller may have stopped waiting
        }
        let [number, length @ ..] = head;
        let length = u32::from_be_bytes(length) as usize;
        if length > PART_BYTES_MAX {
            return;
        }
        part.resize(length, 0);
        if from.read_exact(&mut part).await.is_err() {
            return;
        }
        let to = if number == 2 { &mut errors } else { &mut output };
        // Ignore a reader that has gone away.
        let _ = to.write_all(&part).await;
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
async fn feed(containerd: Containerd, container: String, mut from: DuplexStream, mut to: pipe::Sender, end: InputEnd) {
    // The copy fails once the container has exited.
    let _ = tokio::io::copy(&mut from, &mut to).await;
    drop(to);
    match end {
        InputEnd::CloseStdin => {
            let request =
                containerd.request(CloseIoRequest { container_id: container, exec_id: String::new(), stdin: true });
            let _ = containerd.tasks().close_io(request).await;
        }
        // The receiver may already be gone.
        InputEnd::Detach(leaves) => drop(leaves.send(())),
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
