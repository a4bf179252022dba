//! Pod streams for clients that the caller has already authorized. A node uses this for its kubelet API port.

use std::sync::Arc;

use futures::future::{self, BoxFuture};
use http::{Response, request::Parts};
use hyper::upgrade::OnUpgrade;
use serde_json::Value;
use tokio::sync::OwnedSemaphorePermit;

use super::{container, exec, log, port_forward, upgrade::Way};
use crate::{
    http::{body::ReplyBody, query::Query},
    node_client::kubelet::{self, Command, Kubelets, Place},
    request::head::Head,
    status::ApiError,
};

/// The kind of stream that a client requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// Run a command.
    Exec(Command),
    /// Attach to a running container.
    Attach(Command),
    /// Forward ports.
    Forward,
}

/// A client whose upgrade has been negotiated.
pub(super) struct Client {
    pub(super) way: Way,
    pub(super) upgrade: OnUpgrade,
    /// Counts the stream against the limit.
    pub(super) kept: OwnedSemaphorePermit,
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
pub fn place(pod: &Value, container: &str) -> Result<Place, ApiError> {
    if container.is_empty() { Ok(kubelet::whole(pod)) } else { container::find(pod, Some(container)) }
}

/// Starts a stream and returns the upgrade response.
///
/// # Errors
/// Fails if the request is not an upgrade to a supported protocol, or requests no stream.
pub fn connect(
    kubelets: Arc<dyn Kubelets>,
    place: Place,
    wanted: Wanted,
    mut asked: Parts,
    kept: OwnedSemaphorePermit,
) -> Result<Response<ReplyBody>, ApiError> {
    let upgrade = asked.extensions.remove::<OnUpgrade>();
    let upgrade = upgrade.ok_or_else(|| ApiError::bad_request("Upgrade request required"))?;
    let head = Head::of(asked);
    let client = |way| Client { way, upgrade, kept, until: Box::pin(future::pending()) };
    let (runs, command) = match wanted {
        Wanted::Exec(command) => (true, command),
        Wanted::Attach(command) => (false, command),
        Wanted::Forward => {
            let (way, ports, response) = port_forward::agree(&head)?;
            port_forward::carry(client(way), kubelets, place, ports);
            return Ok(response);
        }
    };
    exec::check(&command, runs)?;
    let (way, response) = exec::agree(&head)?;
    exec::carry(client(way), kubelets, place, (runs, command));
    Ok(response)
}
