//! Pod streams for clients that the caller has already authorized. A node uses this for its kubelet API port.

use std::sync::Arc;

use api_json::Value;
use futures::future::{self, BoxFuture};
use http::Response;
use http::request::Parts;
use hyper::upgrade::OnUpgrade;
use tokio::sync::OwnedSemaphorePermit;

use super::upgrade::Transport;
use super::{container, exec, log, port_forward};
use crate::http::body::ReplyBody;
use crate::http::query::Query;
use crate::node_client::kubelet::{self, Command, Kubelets, PodTarget};
use crate::request::head::Head;
use crate::status::ApiError;

/// The kind of stream that a client requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamKind {
    /// Run a command.
    Exec(Command),
    /// Attach to a running container.
    Attach(Command),
    /// Forward ports.
    Forward,
}

/// A client whose upgrade has been negotiated.
pub(super) struct UpgradedClient {
    pub(super) transport: Transport,
    pub(super) upgrade: OnUpgrade,
    /// Counts the stream against the limit.
    pub(super) permit: OwnedSemaphorePermit,
    /// Resolves when the stream must be closed.
    pub(super) until: BoxFuture<'static, ()>,
}

/// Returns a container's log with the options in `query`.
///
/// # Errors
/// The API error for the client.
pub async fn log(
    kubelets: &dyn Kubelets,
    pod: &Value,
    container: &str,
    query: &Query,
) -> Result<Response<ReplyBody>, ApiError> {
    log::text_of(kubelets, pod, container, query).await
}

/// Resolves a container of a pod, or the pod itself if `container` is empty.
///
/// # Errors
/// Fails if the pod has no such container.
pub fn resolve_target(pod: &Value, container: &str) -> Result<PodTarget, ApiError> {
    if container.is_empty() { Ok(kubelet::of_pod(pod)) } else { container::find(pod, Some(container)) }
}

/// Starts a stream and returns the upgrade response.
///
/// # Errors
/// Fails if the request is not an upgrade to a supported protocol, or requests no stream.
pub fn connect(
    kubelets: Arc<dyn Kubelets>,
    destination: PodTarget,
    stream_kind: StreamKind,
    mut parts: Parts,
    permit: OwnedSemaphorePermit,
) -> Result<Response<ReplyBody>, ApiError> {
    let upgrade = parts.extensions.remove::<OnUpgrade>();
    let upgrade = upgrade.ok_or_else(|| ApiError::bad_request("Upgrade request required"))?;
    let head = Head::of(parts);
    let client = |transport| UpgradedClient { transport, upgrade, permit, until: Box::pin(future::pending()) };

    let (is_exec, command) = match stream_kind {
        StreamKind::Exec(command) => (true, command),
        StreamKind::Attach(command) => (false, command),
        StreamKind::Forward => {
            let (transport, ports, response) = port_forward::negotiate(&head)?;
            port_forward::spawn_session(client(transport), kubelets, destination, ports);
            return Ok(response);
        }
    };

    exec::check(&command, is_exec)?;
    let (transport, response) = exec::negotiate(&head)?;
    exec::spawn_session(client(transport), kubelets, destination, is_exec, command);
    Ok(response)
}
