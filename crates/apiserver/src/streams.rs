//! Streams of pods: logs, commands, forwarded ports, proxied requests, from whichever node runs them. Main type: [`Kubelets`], which the node
//! provides; this side speaks with the client. Spec:
//! <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#Operations>.
//!
//! An upgraded connection lives beside the HTTP server until either side ends it, `IDLE_TIMEOUT` passes without a byte,
//! or the server stops. Buffers are a few frames in each direction: a slow reader slows the writer.

pub(crate) mod container;
pub mod direct;
pub(crate) mod events;
mod exec;
#[doc(hidden)]
pub mod fuzz;
mod log;
mod messages;
mod port_forward;
pub(crate) mod proxy;
mod session;
mod spdy;
mod upgrade;
mod websocket;

pub(crate) use proxy::{service, unreachable};
pub(crate) use upgrade::is_websocket;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{future::BoxFuture, stream::BoxStream};
use http::Response;
use hyper::{body::Incoming, upgrade::OnUpgrade};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
};

use crate::{
    admission::{plugins::pod_security::Remarks, webhooks},
    conversion::Conversions,
    credentials::client_certificates::Lease,
    handler::Head,
    http::body::ReplyBody,
    pipeline::{BodyType, Request, User},
    request::route::{PROXY, Target, Verb},
    state::ServerState,
    status::ApiError,
};

/// Streams open at once: each takes some 100 KiB when busy.
const STREAMS_MAX: usize = 2048;

/// A stream on which nothing moves for so long has been forgotten: upstream's own number.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4 * 3600);

/// A WebSocket protocol that carries a client's token: its beginning.
pub(crate) const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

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

/// What streams share.
pub struct Streams {
    kubelets: OnceLock<Arc<dyn Kubelets>>,
    pub(crate) places: Arc<Semaphore>,
}

impl std::fmt::Debug for Streams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Streams({} places free)", self.places.available_permits())
    }
}

impl Default for Streams {
    fn default() -> Self {
        Self { kubelets: OnceLock::new(), places: Arc::new(Semaphore::new(STREAMS_MAX)) }
    }
}

impl Streams {
    /// From now on nodes are reached so; the first call counts.
    pub(crate) fn reach(&self, kubelets: Arc<dyn Kubelets>) {
        let _ = self.kubelets.set(kubelets);
    }

    /// A place for one more.
    pub(crate) fn place(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.places).try_acquire_owned().map_err(|_| ApiError::too_many_requests())
    }

    pub(crate) fn kubelets(&self) -> Result<Arc<dyn Kubelets>, ApiError> {
        let missing = || ApiError::unavailable("error dialing backend: this API server reaches no nodes");
        self.kubelets.get().cloned().ok_or_else(missing)
    }
}

/// A request for a stream.
pub(crate) struct Asked<'a> {
    pub(crate) user: Arc<User>,
    pub(crate) verb: Verb,
    pub(crate) target: Target,
    pub(crate) head: &'a Head,
    /// Not yet read.
    pub(crate) body: Incoming,
    /// The connection itself, once the client has been told that it is no longer HTTP's.
    pub(crate) upgrade: Option<OnUpgrade>,
    /// How long it may last.
    pub(crate) lease: Lease,
}

/// Is this what [`answer`] answers?
pub(crate) fn is_stream(target: &Target) -> bool {
    let named = target.sub.map(|sub| sub.name);
    let of_pod = target.kind.plural == "pods" && matches!(named, Some("log" | "exec" | "attach" | "portforward"));
    of_pod || target.is_proxy()
}

/// Asks webhooks and policies whether somebody may be connected so; logs are only read.
async fn connect(shared: &ServerState, asked: &Asked<'_>) -> Result<(), ApiError> {
    let Some(sub) = asked.target.sub.filter(|sub| sub.name != "log") else { return Ok(()) };
    let mut options = json!({ "apiVersion": "v1", "kind": sub.kind });
    for (name, value) in asked.head.query.pairs() {
        match (name, value) {
            ("command" | "ports", value) => match options.get_mut(name).and_then(Value::as_array_mut) {
                Some(all) => all.push(value.into()),
                None => options[name] = json!([value]),
            },
            ("stdin" | "stdout" | "stderr" | "tty", _) => options[name] = asked.head.query.flag(name).into(),
            ("container" | "path", value) => options[name] = value.into(),
            _ => {}
        }
    }
    let request = Request {
        user: asked.user.clone(),
        verb: asked.verb,
        target: asked.target.clone(),
        query: asked.head.query.clone(),
        body: Bytes::new(),
        body_type: BodyType::default(),
        user_agent: String::new(),
        term: None,
        now: clock::now(),
        remarks: Remarks::default(),
        lease: asked.lease.clone(),
        conversions: Conversions::default(),
    };
    webhooks::consider(shared, &request, (true, false), options).await.map(drop)
}

/// Answers a request for a stream that was authorized as any other is.
pub(crate) async fn answer(shared: &Arc<ServerState>, asked: Asked<'_>) -> Result<Response<ReplyBody>, ApiError> {
    connect(shared, &asked).await?;
    match asked.target.sub.map(|sub| sub.name) {
        Some("log") => log::answer(shared, asked).await,
        Some("portforward") => port_forward::answer(shared, asked).await,
        Some(PROXY) => proxy::answer(shared, asked).await,
        _ => exec::answer(shared, asked).await,
    }
}
