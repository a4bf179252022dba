//! Logs, exec, attach and port forwarding on the node that runs a pod.

use api::{
    kinds::{pod::MIRROR, read::text},
    meta,
};
use async_trait::async_trait;
use bytes::Bytes;
use futures::{future::BoxFuture, stream::BoxStream};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
};

/// A container of a pod, and the node that runs it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Place {
    /// `spec.nodeName`.
    pub node: String,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The pod's uid.
    pub uid: String,
    /// The container's name; empty where the pod is meant.
    pub container: String,
    /// Which of the pod's addresses a port is wanted of; empty: its loopback.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
}

/// What of a log is asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LogOptions {
    /// Of this container, as a pod's status names it; else the newest that has started.
    pub container_id: Option<String>,
    /// Go on until the container ends.
    pub follow: bool,
    /// So many of the last lines.
    pub tail: Option<u64>,
    /// What was printed from then on.
    pub since: Option<Timestamp>,
    /// Each line begins with its time.
    pub timestamps: bool,
    /// End after so many bytes.
    pub limit_bytes: Option<u64>,
    /// Only `Stdout` or `Stderr`.
    pub stream: Option<String>,
}

/// What to run in a container, or which streams of the container itself are wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Command {
    /// Program and arguments; empty to attach.
    pub command: Vec<String>,
    /// The caller writes.
    pub stdin: bool,
    /// The caller reads.
    pub stdout: bool,
    /// The caller reads errors too.
    pub stderr: bool,
    /// All of it is a terminal's.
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

/// How a command ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exit {
    /// With this code.
    Code(i32),
    /// It could not be run, or not be followed.
    Failed(String),
}

/// A command that runs somewhere. Dropping `exit` before it is done gives it up.
pub struct Process {
    /// Takes its input.
    pub stdin: Option<Box<dyn AsyncWrite + Send + Unpin>>,
    /// Gives its output.
    pub stdout: Option<Box<dyn AsyncRead + Send + Unpin>>,
    /// Gives its errors.
    pub stderr: Option<Box<dyn AsyncRead + Send + Unpin>>,
    /// Takes its terminal's sizes.
    pub resize: mpsc::Sender<Size>,
    /// Its end.
    pub exit: BoxFuture<'static, Exit>,
}

impl std::fmt::Debug for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Process").finish_non_exhaustive()
    }
}

/// A connection to a pod's port.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Why there is no stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum StreamError {
    /// The node does not answer, or runs no pods.
    #[error("error dialing backend: {0}")]
    Unreachable(String),
    /// No such container runs there.
    #[error("container not found ({0:?})")]
    NoContainer(String),
    /// No such container has started there; the pod's status says why.
    #[error("there is no log yet")]
    NotStarted,
    /// The node could not do it.
    #[error("{0}")]
    Failed(String),
}

/// The nodes that run pods, as the API server reaches them.
#[async_trait]
pub trait Kubelets: Send + Sync + 'static {
    /// A container's log.
    async fn logs(&self, place: &Place, options: &LogOptions) -> Result<BoxStream<'static, Bytes>, StreamError>;

    /// Runs a command in a container that runs.
    async fn exec(&self, place: &Place, command: &Command) -> Result<Process, StreamError>;

    /// The streams of a container that runs.
    async fn attach(&self, place: &Place, command: &Command) -> Result<Process, StreamError>;

    /// A connection to a port within a pod; where no pod is named, to one of the node, or with the number 0 to what it answers itself.
    async fn port_forward(&self, place: &Place, port: u16) -> Result<Box<dyn Duplex>, StreamError>;
}

/// The pod itself; one that only mirrors a file's pod says by which uid its node knows that.
pub(crate) fn whole(pod: &Value) -> Place {
    let uid = meta::annotation(pod, MIRROR).unwrap_or_else(|| meta::uid(pod));
    Place {
        node: text(pod, "/spec/nodeName").to_owned(),
        namespace: text(pod, "/metadata/namespace").to_owned(),
        pod: text(pod, "/metadata/name").to_owned(),
        uid: uid.to_owned(),
        ..Place::default()
    }
}
