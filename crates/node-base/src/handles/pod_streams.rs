//! Serves logs, exec and port forwarding for this node's pods from its container runtime.

use std::fs::File;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use apiserver::streams::{Command, Duplex, Exit, Log, LogOptions, PodTarget, Process, Size, StreamError};
use container_runtime::log::{LogError, LogReader, LogWatcher, ReadOptions, Stream, log_path};
use container_runtime::{
    Container, ContainerRuntime, ContainerState, Exec, ExecControl, ExecSpec, RuntimeError, TerminalSize,
};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream;
use nix::sched::{CloneFlags, setns};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tracing::debug;

/// Queued terminal resizes. Only the latest matters.
const SIZES_MAX: usize = 4;

/// Timeout for connecting to a pod's port.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Prefix of container IDs in the API.
const SCHEME: &str = "containerd://";

/// Accepts port-forward requests for the node itself rather than for a pod.
pub trait NodeEndpoint: Send + Sync {
    /// Connects to a port of this machine. Port 0 is the kubelet's own API.
    fn connect(self: Arc<Self>, port: u16) -> BoxFuture<'static, std::io::Result<Box<dyn Duplex>>>;
}

/// Serves the streams of this node's pods. Without a runtime, every request fails.
#[derive(Debug)]
pub struct LocalStreams {
    runtime: Option<Arc<dyn ContainerRuntime>>,
    /// Root directory of container logs.
    logs: PathBuf,
    /// Created on first use.
    watcher: Mutex<Option<LogWatcher>>,
    /// The kubelet API server, for requests to the node itself.
    node: OnceLock<Weak<dyn NodeEndpoint>>,
}

impl LocalStreams {
    /// `logs` is the root of [`container_runtime::log::log_path`].
    pub fn new(runtime: Option<Arc<dyn ContainerRuntime>>, logs: PathBuf) -> Self {
        Self { runtime, logs, watcher: Mutex::default(), node: OnceLock::new() }
    }

    /// Registers the kubelet API server. Only the first call has an effect.
    pub fn set_kubelet_server(&self, node: &Arc<dyn NodeEndpoint>) {
        let _ = self.node.set(Arc::downgrade(node));
    }

    fn runtime(&self) -> Result<&dyn ContainerRuntime, StreamError> {
        self.runtime.as_deref().ok_or_else(no_pods)
    }

    /// Returns all attempts of a container, oldest first.
    async fn attempts(&self, target: &PodTarget) -> Result<Vec<Container>, StreamError> {
        let mut attempts = self.runtime()?.containers_of_pod(&target.uid).await.map_err(failed)?;
        attempts.retain(|container| container.name == target.container);
        attempts.sort_by_key(|container| container.attempt);
        Ok(attempts)
    }

    async fn running(&self, target: &PodTarget) -> Result<Container, StreamError> {
        match self.attempts(target).await?.pop() {
            Some(newest) if matches!(newest.state, ContainerState::Running { .. }) => Ok(newest),
            _ => Err(StreamError::NoContainer(target.container.clone())),
        }
    }

    /// Returns the attempt with the given container ID, or without an ID, the newest one that has started.
    async fn find_attempt(&self, target: &PodTarget, id: Option<&str>) -> Result<Container, StreamError> {
        let mut attempts = self.attempts(target).await?.into_iter();
        let Some(id) = id else {
            return attempts.rfind(|attempt| attempt.state != ContainerState::Created).ok_or(StreamError::NotStarted);
        };

        let id = id.strip_prefix(SCHEME).unwrap_or(id);
        attempts
            .find(|attempt| attempt.id.as_str() == id)
            .ok_or_else(|| StreamError::Failed(format!("unable to retrieve container logs for {SCHEME}{id}")))
    }

    /// See [`apiserver::streams::Kubelets::logs`].
    pub async fn logs(&self, target: &PodTarget, options: &LogOptions) -> Result<Log, StreamError> {
        let requested = self.find_attempt(target, options.container_id.as_deref()).await?;
        let path = log_path(&self.logs, &requested.pod, &requested.name, requested.attempt);

        let reader = LogReader::open(&path, read_options(options), &self.watcher()?).await;
        let reader = match reader {
            Ok(reader) => reader,
            // A container that failed to start has no log.
            Err(LogError::Missing(_)) => return Ok(stream::empty().boxed()),
            Err(error) => return Err(StreamError::Failed(error.to_string())),
        };

        let parts = stream::try_unfold(reader, |mut reader| async move {
            let part = reader.next().await.inspect_err(|error| debug!(%error, "failed to read a log to its end"));
            Ok(part.map_err(std::io::Error::other)?.map(|part| (part, reader)))
        });
        Ok(parts.boxed())
    }

    /// Returns the shared watcher of log directories.
    pub fn watcher(&self) -> Result<LogWatcher, StreamError> {
        let mut watcher = self.watcher.lock();
        if let Some(watcher) = &*watcher {
            return Ok(watcher.clone());
        }

        let created = LogWatcher::new().map_err(|error| StreamError::Failed(error.to_string()))?;
        Ok(watcher.insert(created).clone())
    }

    /// See [`apiserver::streams::Kubelets::exec`].
    pub async fn exec(&self, target: &PodTarget, command: &Command) -> Result<Process, StreamError> {
        let container = self.running(target).await?;
        let Command { command, stdin, tty, .. } = command.clone();
        let spec = ExecSpec { command, stdin, tty, outlives_caller: true };
        Ok(process(self.runtime()?.exec(&container.id, &spec).await.map_err(failed)?))
    }

    /// See [`apiserver::streams::Kubelets::attach`].
    pub async fn attach(&self, target: &PodTarget, command: &Command) -> Result<Process, StreamError> {
        let container = self.running(target).await?;
        Ok(process(self.runtime()?.attach(&container.id, command.stdin).await.map_err(failed)?))
    }

    /// See [`apiserver::streams::Kubelets::port_forward`].
    pub async fn port_forward(&self, target: &PodTarget, port: u16) -> Result<Box<dyn Duplex>, StreamError> {
        let io_error = |error: std::io::Error| StreamError::Failed(error.to_string());

        let is_for_node = target.uid.is_empty();
        if is_for_node {
            let node = self.node.get().and_then(Weak::upgrade).ok_or_else(no_pods)?;
            return node.connect(port).await.map_err(io_error);
        }

        let pid = self.running_pid(target).await?;
        let requested = match target.address.as_str() {
            "" => None,
            address => {
                Some(address.parse().map_err(|_| StreamError::Failed(format!("{address:?} is not an IP address")))?)
            }
        };

        let connecting = tokio::task::spawn_blocking(move || connect(pid, requested, port));
        let connected = connecting.await.map_err(std::io::Error::other);
        let stream = connected.flatten().map_err(io_error)?;
        stream.set_nonblocking(true).map_err(io_error)?;
        Ok(Box::new(tokio::net::TcpStream::from_std(stream).map_err(io_error)?))
    }

    /// Returns the ID of a process in the pod's network namespace.
    async fn running_pid(&self, target: &PodTarget) -> Result<u32, StreamError> {
        let containers = self.runtime()?.containers_of_pod(&target.uid).await.map_err(failed)?;
        let pids = containers.into_iter().filter_map(|container| match container.state {
            ContainerState::Running { pid, .. } => Some(pid),
            _ => None,
        });

        pids.max().ok_or_else(|| StreamError::Failed(format!("pod {:?} has no running container", target.pod)))
    }
}

fn no_pods() -> StreamError {
    StreamError::Unreachable("the node runs no pods (--no-pods)".to_owned())
}

/// Connects to a port in a process's network namespace, on the given address or on loopback. `setns` affects only the
/// calling thread, so this uses a temporary one.
fn connect(pid: u32, requested: Option<IpAddr>, port: u16) -> std::io::Result<TcpStream> {
    let network = File::open(format!("/proc/{pid}/ns/net"))?;
    let thread = std::thread::Builder::new().name("port-forward".into()).spawn(move || {
        setns(network, CloneFlags::CLONE_NEWNET)?;
        match requested {
            Some(ip) => dial("tcp", SocketAddr::new(ip, port)),
            None => dial_loopback(port),
        }
    })?;
    thread.join().map_err(|_| std::io::Error::other("the connecting thread panicked"))?
}

/// Tries IPv4 and then IPv6. If both fail, returns the error of IPv4.
fn dial_loopback(port: u16) -> std::io::Result<TcpStream> {
    match dial("tcp4", (Ipv4Addr::LOCALHOST, port).into()) {
        Ok(stream) => Ok(stream),
        Err(ipv4_error) => dial("tcp6", (Ipv6Addr::LOCALHOST, port).into()).map_err(|_| ipv4_error),
    }
}

/// Connects to an address, and words a failure as Go's `net.Dial` does.
fn dial(network: &str, address: SocketAddr) -> std::io::Result<TcpStream> {
    TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).map_err(|error| {
        let cause = match error.kind() {
            ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
            ErrorKind::TimedOut => "i/o timeout".to_owned(),
            _ => error.to_string(),
        };
        std::io::Error::new(error.kind(), format!("dial {network} {address}: {cause}"))
    })
}

fn read_options(options: &LogOptions) -> ReadOptions {
    ReadOptions {
        follow: options.follow,
        tail: options.tail,
        since: options.since,
        timestamps: options.timestamps,
        entries: false,
        limit_bytes: options.limit_bytes,
        stream: match options.stream.as_deref() {
            Some("Stdout") => Some(Stream::Stdout),
            Some("Stderr") => Some(Stream::Stderr),
            _ => None,
        },
    }
}

fn failed(error: RuntimeError) -> StreamError {
    StreamError::Failed(match error {
        // Use the same wording as other runtimes.
        RuntimeError::Exec { message } => format!("failed to exec in container: {message}"),
        other => other.to_string(),
    })
}

/// Converts the runtime's process to the API server's type, and starts a task that forwards terminal resizes.
fn process(exec: Exec) -> Process {
    let (resize, sizes) = mpsc::channel(SIZES_MAX);

    tokio::spawn(follow_sizes(exec.control, sizes));
    Process {
        stdin: exec.stdin,
        stdout: Some(exec.stdout),
        stderr: exec.stderr,
        resize,
        exit: Box::pin(async move {
            match exec.exit.await {
                Ok(code) => Exit::Code(code),
                Err(error) => Exit::Failed(error.to_string()),
            }
        }),
    }
}

async fn follow_sizes(control: Box<dyn ExecControl>, mut sizes: mpsc::Receiver<Size>) {
    while let Some(Size { width, height }) = sizes.recv().await {
        if let Err(error) = control.resize(TerminalSize { width, height }).await {
            debug!(%error, "failed to resize the terminal");
        }
    }
}
