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

use std::sync::Arc;
use std::time::Duration;

use api_json::{Value, json};
use http::Response;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;

use crate::admission::webhooks;
use crate::authorizer;
use crate::credentials::client_certificates::RequestLifetime;
use crate::http::body::ReplyBody;
pub use crate::node_client::kubelet::{
    Command, Duplex, Exit, Kubelets, Log, LogOptions, PodTarget, Process, Size, StreamError,
};
use crate::request::admission_warnings::AdmissionWarnings;
use crate::request::audit_trail::AuditTrail;
use crate::request::conversions::Conversions;
use crate::request::head::Head;
use crate::request::route::{PROXY, Target, Verb};
use crate::request::warnings::Warnings;
use crate::request::{BodyType, Request, User};
use crate::state::ServerState;
use crate::status::ApiError;

/// An idle stream is closed after this time, as upstream.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4 * 3600);

/// An authorized HTTP request for a resource, such as a stream.
pub(crate) struct ResourceRequest<'a> {
    pub(crate) user: Arc<User>,
    pub(crate) verb: Verb,
    pub(crate) target: Target,
    pub(crate) head: &'a Head,
    /// The unread request body.
    pub(crate) body: Incoming,
    /// Resolves to the raw connection after the upgrade response has been sent.
    pub(crate) upgrade: Option<OnUpgrade>,
    /// Ends the stream when the request may no longer continue.
    pub(crate) lifetime: RequestLifetime,
    pub(crate) warnings: &'a Warnings,
    pub(crate) audit: &'a AuditTrail,
}

/// Returns whether [`handle`] serves this target.
pub(crate) fn is_stream(target: &Target) -> bool {
    let named = target.sub.map(|sub| sub.name);
    let of_pod = target.kind.plural() == "pods" && matches!(named, Some("log" | "exec" | "attach" | "portforward"));
    of_pod || target.is_proxy()
}

fn push(list: &mut Value, item: Value) {
    match list.as_array_mut() {
        Some(items) => items.push(item),
        None => *list = json!([item]),
    }
}

/// Requires the `create` verb for `exec`, `attach` and `portforward`, whatever the HTTP method.
async fn authorize_connect(shared: &ServerState, req: &ResourceRequest<'_>) -> Result<(), ApiError> {
    let is_exempt = req.target.is_proxy() || req.target.sub.is_some_and(|sub| sub.name == "log");
    if is_exempt || req.verb == Verb::Create {
        return Ok(());
    }

    authorizer::target(shared, &req.user, Verb::Create, &req.target, &req.head.query).await
}

/// Runs admission webhooks and policies for a CONNECT operation. Logs are exempt because they are read-only.
async fn admit_connect(shared: &ServerState, req: &ResourceRequest<'_>) -> Result<(), ApiError> {
    let Some(sub) = req.target.sub.filter(|sub| sub.name != "log") else { return Ok(()) };

    let mut options = json!({ "apiVersion": "v1", "kind": sub.kind });
    for (name, value) in req.head.query.pairs() {
        match (name, value) {
            ("command", value) => push(&mut options[name], value.into()),
            ("ports", list) => {
                let ports = list.split(',').filter_map(|port| port.parse::<u16>().ok());
                ports.for_each(|port| push(&mut options[name], port.into()));
            }
            ("stdin" | "stdout" | "stderr" | "tty", _) => options[name] = req.head.query.flag(name).into(),
            ("container" | "path", value) => options[name] = value.into(),
            _ => {}
        }
    }

    if req.target.is_proxy() {
        // The path is /api/v1/[namespaces/NAMESPACE/]RESOURCE/NAME/proxy/REST.
        // The parts before REST include the empty one before the leading slash.
        let prefix_parts = if req.target.kind.namespaced() { 8 } else { 6 };
        if let Some(rest) = req.head.path.splitn(prefix_parts + 1, '/').nth(prefix_parts) {
            options["path"] = format!("/{rest}").into();
        }
    }

    let request = Request {
        user: req.user.clone(),
        verb: req.verb,
        target: req.target.clone(),
        query: req.head.query.clone(),
        body: crate::request::Body::empty(),
        body_type: BodyType::default(),
        user_agent: String::new(),
        term: None,
        now: clock::now(),
        warnings: req.warnings.clone(),
        admission_warnings: AdmissionWarnings::default(),
        lifetime: req.lifetime.clone(),
        conversions: Conversions::default(),
        audit: req.audit.clone(),
    };
    webhooks::admit_unstored(shared, &request, webhooks::Unstored { connects: true, dry_run: false }, options)
        .await
        .map(drop)
}

/// Handles an authorized stream request.
pub(crate) async fn handle(
    shared: &Arc<ServerState>,
    req: ResourceRequest<'_>,
) -> Result<Response<ReplyBody>, ApiError> {
    // A webhook may record or act on a connection, so it sees only those that are authorized.
    authorize_connect(shared, &req).await?;
    admit_connect(shared, &req).await?;

    match req.target.sub.map(|sub| sub.name) {
        Some("log") => log::handle(shared, req).await,
        Some("portforward") => port_forward::handle(shared, req).await,
        Some(PROXY) => proxy::handle(shared, req).await,
        _ => exec::handle(shared, req).await,
    }
}
