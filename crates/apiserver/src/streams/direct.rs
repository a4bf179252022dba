//! Streams of pods for clients whom somebody else has judged: a node, at its own port. Main functions: [`connect`], [`log`](fn@log).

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

/// What a client wants of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// A command is to run.
    Exec(Command),
    /// The streams of what runs.
    Attach(Command),
    /// Its ports.
    Forward,
}

/// A client that was agreed with.
pub(super) struct Client {
    pub(super) way: Way,
    pub(super) upgrade: OnUpgrade,
    /// Its place among those that are open.
    pub(super) kept: OwnedSemaphorePermit,
    /// When it has to go.
    pub(super) until: BoxFuture<'static, ()>,
}

/// A container's log, as a query asks for it.
///
/// # Errors
/// As the API tells its clients.
pub async fn log(
    kubelets: &dyn Kubelets,
    pod: &Value,
    container: &str,
    query: &Query,
) -> Result<Response<ReplyBody>, ApiError> {
    log::text_of(kubelets, pod, container, query).await
}

/// A container of a pod; without a name, the pod.
///
/// # Errors
/// Where the pod has no such container.
pub fn place(pod: &Value, container: &str) -> Result<Place, ApiError> {
    if container.is_empty() { Ok(kubelet::whole(pod)) } else { container::find(pod, Some(container)) }
}

/// Connects a client, and gives what it is told.
///
/// # Errors
/// Where it speaks nothing that we do, or asks for no stream.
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
