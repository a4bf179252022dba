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

pub use crate::node_client::kubelet::{Command, Duplex, Exit, Kubelets, LogOptions, Place, Process, Size, StreamError};

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::Response;
use hyper::{body::Incoming, upgrade::OnUpgrade};
use serde_json::{Value, json};

use crate::{
    admission::webhooks,
    credentials::client_certificates::Lease,
    http::body::ReplyBody,
    request::{
        BodyType, Request, User,
        conversions::Conversions,
        head::Head,
        remarks::Remarks,
        route::{PROXY, Target, Verb},
    },
    state::ServerState,
    status::ApiError,
};

/// A stream on which nothing moves for so long has been forgotten: upstream's own number.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4 * 3600);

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
