//! Logs, exec, attach and port forwarding on the node that runs a pod.

use api::kinds::pod::MIRROR;
use api::kinds::read::text;
use api::meta;
use api_json::Value;
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

/// Identifies a pod or container, and the node that runs it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodTarget {
    /// `spec.nodeName`.
    pub node: String,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The pod's UID.
    pub uid: String,
    /// The container's name, or empty for the pod itself.
    pub container: String,
    /// The pod address to connect to. Empty means the pod's loopback address.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
}

/// Options of a log request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LogOptions {
    /// The container ID from the pod's status. Defaults to the most recently started container.
    pub container_id: Option<String>,
    /// Keep streaming until the container exits.
    pub follow: bool,
    /// Return only this many of the last lines.
    pub tail: Option<u64>,
    /// Return only lines written after this time.
    pub since: Option<Timestamp>,
    /// Prefix each line with its timestamp.
    pub timestamps: bool,
    /// Stop after this many bytes.
    pub limit_bytes: Option<u64>,
    /// Return only `Stdout` or `Stderr`.
    pub stream: Option<String>,
}

/// Options of an exec or attach.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Command {
    /// The executable and its arguments. Empty for attach.
    pub command: Vec<String>,
    /// Connect stdin.
    pub stdin: bool,
    /// Connect stdout.
    pub stdout: bool,
    /// Connect stderr.
    pub stderr: bool,
    /// Allocate a terminal.
    pub tty: bool,
}

/// A terminal's size, in characters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Size {
    /// Columns.
    pub width: u16,
    /// Rows.
    pub height: u16,
}

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exit {
    /// The command exited with this code.
    Code(i32),
    /// The command could not be started or monitored.
    Failed(String),
}

/// A running command. It keeps running if this is dropped.
pub struct Process {
    /// The command's stdin.
    pub stdin: Option<Box<dyn AsyncWrite + Send + Unpin>>,
    /// The command's stdout.
    pub stdout: Option<Box<dyn AsyncRead + Send + Unpin>>,
    /// The command's stderr.
    pub stderr: Option<Box<dyn AsyncRead + Send + Unpin>>,
    /// Sends terminal size changes.
    pub resize: mpsc::Sender<Size>,
    /// Resolves when the command exits.
    pub exit: BoxFuture<'static, Exit>,
}

impl std::fmt::Debug for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Process").finish_non_exhaustive()
    }
}

/// A container's log. It ends with an error if it is incomplete.
pub type Log = BoxStream<'static, std::io::Result<Bytes>>;

/// A connection to a pod's port.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// An error opening a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum StreamError {
    /// The node is unreachable or does not run pods.
    #[error("error dialing backend: {0}")]
    Unreachable(String),
    /// The container is not running on the node.
    #[error("container not found ({0:?})")]
    NoContainer(String),
    /// The container has not started. The pod's status has the reason.
    #[error("there is no log yet")]
    NotStarted,
    /// The operation failed on the node.
    #[error("{0}")]
    Failed(String),
}

/// The API server's access to the kubelets.
#[async_trait]
pub trait Kubelets: Send + Sync + 'static {
    /// Streams a container's log.
    async fn logs(&self, target: &PodTarget, options: &LogOptions) -> Result<Log, StreamError>;

    /// Runs a command in a running container.
    async fn exec(&self, target: &PodTarget, command: &Command) -> Result<Process, StreamError>;

    /// Attaches to a running container.
    async fn attach(&self, target: &PodTarget, command: &Command) -> Result<Process, StreamError>;

    /// Connects to a port of a pod, or of the node if no pod is named. Port 0 of a node is its kubelet API.
    async fn port_forward(&self, target: &PodTarget, port: u16) -> Result<Box<dyn Duplex>, StreamError>;

    /// Like [`Self::port_forward`], for the server's own requests. They need not survive a network drop, and should
    /// fail quickly if the node is down.
    async fn connect(&self, target: &PodTarget, port: u16) -> Result<Box<dyn Duplex>, StreamError> {
        self.port_forward(target, port).await
    }
}

/// Returns the target for the pod itself. For a mirror pod, this uses the UID of the static pod.
pub(crate) fn of_pod(pod: &Value) -> PodTarget {
    let uid = meta::annotation(pod, MIRROR).unwrap_or_else(|| meta::uid(pod));
    PodTarget {
        node: text(pod, "/spec/nodeName").to_owned(),
        namespace: text(pod, "/metadata/namespace").to_owned(),
        pod: text(pod, "/metadata/name").to_owned(),
        uid: uid.to_owned(),
        ..PodTarget::default()
    }
}
