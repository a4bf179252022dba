//! Pod streams: logs, exec, attach, port forwarding and proxying. This module speaks the client's protocol, and the
//! node provides [`Kubelets`] to reach the pod wherever it runs. See
//! <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#Operations>.
//!
//! An upgraded connection runs outside the HTTP server until either side closes it, it is idle for `IDLE_TIMEOUT`, or
//! the server stops. Only a few frames are buffered in each direction, so a slow reader applies backpressure to the
//! writer.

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

/// An idle stream is closed after this time, as upstream.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4 * 3600);

/// An authorized stream request.
pub(crate) struct Asked<'a> {
    pub(crate) user: Arc<User>,
    pub(crate) verb: Verb,
    pub(crate) target: Target,
    pub(crate) head: &'a Head,
    /// The unread request body.
    pub(crate) body: Incoming,
    /// Resolves to the raw connection after the upgrade response has been sent.
    pub(crate) upgrade: Option<OnUpgrade>,
    /// Ends the stream when the request may no longer continue.
    pub(crate) lease: Lease,
}

/// Returns whether [`handle`] serves this target.
pub(crate) fn is_stream(target: &Target) -> bool {
    let named = target.sub.map(|sub| sub.name);
    let of_pod = target.kind.plural == "pods" && matches!(named, Some("log" | "exec" | "attach" | "portforward"));
    of_pod || target.is_proxy()
}

/// Runs admission webhooks and policies for a CONNECT operation. Logs are exempt because they are read-only.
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

/// Handles an authorized stream request.
pub(crate) async fn answer(shared: &Arc<ServerState>, asked: Asked<'_>) -> Result<Response<ReplyBody>, ApiError> {
    connect(shared, &asked).await?;
    match asked.target.sub.map(|sub| sub.name) {
        Some("log") => log::answer(shared, asked).await,
        Some("portforward") => port_forward::answer(shared, asked).await,
        Some(PROXY) => proxy::answer(shared, asked).await,
        _ => exec::answer(shared, asked).await,
    }
}
