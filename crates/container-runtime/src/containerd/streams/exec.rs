//! Executes commands in running containers. Their stdio uses FIFOs that containerd's shim also opens.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, io};

use async_trait::async_trait;
use containerd_client::services::v1::{
    CloseIoRequest, DeleteProcessRequest, ExecProcessRequest, KillRequest, ResizePtyRequest, StartRequest, WaitRequest,
};
use futures::future::{OptionFuture, join, join_all};
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use prost_types::Any;
use tokio::io::DuplexStream;
use tokio::net::unix::pipe;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::output;
use super::stdin::Stdin;
use crate::containerd::Containerd;
use crate::containerd::sandbox::blocking;
use crate::containerd::tasks::is_gone;
use crate::{ContainerId, Exec, ExecControl, ExecSpec, RuntimeError, TerminalSize, oci};

/// The directory in the state directory that has a directory of FIFOs for each command.
pub(crate) const ROOT: &str = "exec";

/// The type URL of a process spec.
const PROCESS_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/Process";

/// The size of the stdin buffer, in bytes.
const STDIN_BYTES: usize = 64 * 1024;

/// How long a background process can keep the output of an exited probe or hook open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Distinguishes commands that start at the same instant.
static SEQUENCE: AtomicU64 = AtomicU64::new(0);

/// An exec process in a container.
#[derive(Clone)]
struct Process {
    containerd: Containerd,
    container: String,
    id: String,
    dir: PathBuf,
}

impl Containerd {
    /// Starts a command in a running container, and returns its streams and its future exit code.
    pub(crate) async fn run_exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<Exec, RuntimeError> {
        let record = self.running_record(id).await?;
        let process_spec = oci::exec(&crate::containerd::stored_spec(&record), spec)?;

        let unique = format!("{}-{}", clock::now().as_nanosecond(), SEQUENCE.fetch_add(1, Ordering::Relaxed));
        let process = Process::new(self, &format!("{unique}.{id}"));
        let spec = spec.clone();

        // A caller that leaves during the start must not leave a process that nothing waits for.
        let starting = tokio::spawn(async move {
            match process.start(&spec, process_spec.to_string().into_bytes()).await {
                Ok(streams) => Ok(process.watch(&spec, streams)),
                Err(error) => {
                    process.clean().await;
                    Err(error)
                }
            }
        });
        starting.await.map_err(RuntimeError::host("start a command"))?
    }

    /// Takes over the commands that were running when this process started.
    pub(crate) fn adopt_execs(&self) {
        for dir_name in self.shared.orphaned_execs.lock().drain(..) {
            tokio::spawn(Process::new(self, &dir_name).adopt());
        }
    }
}

/// This side of a command's streams.
struct Streams {
    stdin: Option<Stdin>,
    stdout: pipe::Receiver,
    stderr: Option<pipe::Receiver>,
}

impl Process {
    /// Describes the exec process whose streams are in `dir_name`, which is `UNIQUE.CONTAINER`. Release 0.3.0 omitted
    /// the container, so for its commands only the directory can be removed.
    fn new(containerd: &Containerd, dir_name: &str) -> Self {
        let (unique, container) = dir_name.split_once('.').unwrap_or((dir_name, ""));

        Self {
            containerd: containerd.clone(),
            container: container.to_owned(),
            id: format!("exec-{unique}"),
            dir: containerd.shared.config.state.join(ROOT).join(dir_name),
        }
    }

    /// Creates the process's FIFOs, starts the process in its container, and returns this side's ends of the FIFOs.
    async fn start(&self, spec: &ExecSpec, process_spec: Vec<u8>) -> Result<Streams, RuntimeError> {
        let dir = self.dir.clone();
        let has_stdin = spec.stdin;
        let has_stderr = !spec.tty;
        blocking("create a command's streams", move || make_fifos(&dir, has_stdin, has_stderr)).await?;
        let streams = self.open(has_stdin, has_stderr).map_err(RuntimeError::host("open a command's streams"))?;

        let fifo =
            |name: &str, enabled: bool| if enabled { self.dir.join(name).display().to_string() } else { String::new() };
        let exec = ExecProcessRequest {
            container_id: self.container.clone(),
            stdin: fifo("stdin", has_stdin),
            stdout: fifo("stdout", true),
            stderr: fifo("stderr", has_stderr),
            terminal: spec.tty,
            spec: Some(Any { type_url: PROCESS_TYPE.to_owned(), value: process_spec }),
            exec_id: self.id.clone(),
        };

        let containerd = &self.containerd;
        let created = containerd.tasks().exec(containerd.request(exec)).await;
        created.map_err(containerd.call_error("create an exec process"))?;

        let start = StartRequest { container_id: self.container.clone(), exec_id: self.id.clone() };
        let started = containerd.tasks().start(containerd.request(start)).await;
        started.map_err(|status| RuntimeError::Exec { message: status.message().to_owned() })?;

        Ok(streams)
    }

    /// Opens the FIFOs. They must be opened before the shim opens them and read only afterwards, because a FIFO without
    /// a writer reads as EOF.
    fn open(&self, has_stdin: bool, has_stderr: bool) -> io::Result<Streams> {
        let receiver = |name: &str| pipe::OpenOptions::new().open_receiver(self.dir.join(name));
        Ok(Streams {
            stdin: if has_stdin { Some(Stdin::open(self.dir.join("stdin"))?) } else { None },
            stdout: receiver("stdout")?,
            stderr: if has_stderr { Some(receiver("stderr")?) } else { None },
        })
    }

    /// Hands the streams to the caller, and spawns the task that waits for the process and cleans up after it.
    fn watch(self, spec: &ExecSpec, streams: Streams) -> Exec {
        let mut stdin = None;
        let mut pump = None;
        if let Some(fifo) = streams.stdin {
            let (writer, reader) = tokio::io::duplex(STDIN_BYTES);
            stdin = Some(writer);
            pump = Some(tokio::spawn(self.clone().pump(reader, fifo, spec.tty)).abort_handle());
        }

        let (stdout, stdout_drained) = output::lend(streams.stdout);
        let (stderr, stderr_drained) = streams.stderr.map(output::lend).unzip();
        let mut draining = tokio::spawn(join(stdout_drained, OptionFuture::from(stderr_drained)));

        let outlives_caller = spec.outlives_caller;
        let (exited, exit) = oneshot::channel();
        let (kill_on_drop, abandoned) = oneshot::channel();
        let control = Control(self.clone());

        tokio::spawn(async move {
            let result = if outlives_caller { self.wait().await } else { self.wait_or_kill(abandoned).await };
            if let Some(pump) = pump {
                pump.abort();
            }

            // The caller may be gone.
            let _ = exited.send(result);

            // The shim discards buffered output when the process is deleted, and a user's client may be slow.
            let limit = if outlives_caller { Duration::MAX } else { DRAIN_TIMEOUT };
            let _ = timeout(limit, &mut draining).await;
            self.clean().await;
            draining.abort();
        });

        Exec {
            stdin: stdin.map(|stdin: DuplexStream| Box::new(stdin) as _),
            stdout: Box::new(stdout),
            stderr: stderr.map(|stderr| Box::new(stderr) as _),
            control: Box::new(control),
            exit: Box::pin(async move {
                let result = exit.await;
                // The future owns this sender, so dropping the future early makes `wait_or_kill` kill the process.
                drop(kill_on_drop);
                result.unwrap_or_else(|_| Err(RuntimeError::Exec { message: "the exec task was cancelled".to_owned() }))
            }),
        }
    }

    /// Waits for the exit code. Kills the process if the caller stops waiting for it.
    async fn wait_or_kill(&self, abandoned: oneshot::Receiver<()>) -> Result<i32, RuntimeError> {
        tokio::select! {
            result = self.wait() => result,
            _ = abandoned => {
                self.kill().await;
                self.wait().await
            }
        }
    }

    async fn wait(&self) -> Result<i32, RuntimeError> {
        let request = WaitRequest { container_id: self.container.clone(), exec_id: self.id.clone() };
        let request = self.containerd.request_without_timeout(request);
        let response =
            self.containerd.tasks().wait(request).await.map_err(self.containerd.call_error("wait for a command"))?;
        Ok(i32::try_from(response.into_inner().exit_status).unwrap_or(i32::MAX))
    }

    async fn kill(&self) {
        let signal = nix::sys::signal::Signal::SIGKILL as u32;
        let kill = KillRequest { container_id: self.container.clone(), exec_id: self.id.clone(), signal, all: false };

        // The process may already have exited.
        let _ = self.containerd.tasks().kill(self.containerd.request(kill)).await;
    }

    /// Copies the caller's input to the command's stdin, and then closes that unless it is a terminal.
    async fn pump(self, mut from: DuplexStream, stdin: Stdin, is_terminal: bool) {
        // This fails once the command has exited.
        if let Ok(mut to) = stdin.connect().await {
            let _ = tokio::io::copy(&mut from, &mut to).await;
        }

        // The shim would hang up a terminal, which kills its processes with SIGHUP.
        if !is_terminal {
            self.close_stdin().await;
        }
    }

    async fn close_stdin(&self) {
        let close = CloseIoRequest { container_id: self.container.clone(), exec_id: self.id.clone(), stdin: true };
        let _ = self.containerd.tasks().close_io(self.containerd.request(close)).await;
    }

    /// Takes over a command that an earlier Mesh process started: discards its output, waits for its exit, and deletes
    /// it.
    async fn adopt(self) {
        let open = |name| pipe::OpenOptions::new().open_receiver(self.dir.join(name)).ok();
        let stdout = open("stdout");
        let stderr = open("stderr");

        // A terminal has no stderr, and must not be hung up.
        if stderr.is_some() {
            self.close_stdin().await;
        }

        // A FIFO that is opened after its writer has left never signals its end, so only the exit counts.
        let discarding = tokio::spawn(join_all(stdout.into_iter().chain(stderr).map(output::discard)));
        let _ = self.wait().await;
        self.clean().await;
        discarding.abort();
    }

    /// Deletes the process and its FIFOs. Anything left over disappears with the container or at the next boot.
    async fn clean(&self) {
        let delete = DeleteProcessRequest { container_id: self.container.clone(), exec_id: self.id.clone() };
        let _ = self.containerd.tasks().delete_process(self.containerd.request(delete)).await;

        let dir = self.dir.clone();
        let _ = blocking("remove a command's streams", move || fs::remove_dir_all(dir)).await;
    }
}

fn make_fifos(dir: &Path, has_stdin: bool, has_stderr: bool) -> io::Result<()> {
    fs::create_dir_all(dir)?;

    let create = |name: &str| mkfifo(&dir.join(name), Mode::S_IRUSR | Mode::S_IWUSR);
    if has_stdin {
        create("stdin")?;
    }
    create("stdout")?;
    if has_stderr {
        create("stderr")?;
    }

    Ok(())
}

struct Control(Process);

#[async_trait]
impl ExecControl for Control {
    async fn resize(&self, size: TerminalSize) -> Result<(), RuntimeError> {
        let Process { containerd, container, id, .. } = &self.0;
        let request = ResizePtyRequest {
            container_id: container.clone(),
            exec_id: id.clone(),
            width: size.width.into(),
            height: size.height.into(),
        };
        match containerd.tasks().resize_pty(containerd.request(request)).await {
            Err(status) if !is_gone(&status) => Err(containerd.call_error("resize a terminal")(status)),
            _ => Ok(()),
        }
    }
}
