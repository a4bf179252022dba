//! What the unary calls to other members have in common.

use net_cluster::{Channel, Dial, Endpoint, Method, NodeId, Protocol};
use serde::de::DeserializeOwned;
use supervisor::Error;

/// Why a call to the voters has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("no voter is known")]
    NoVoter,
    #[error("the voter sent no response")]
    NoResponse,
}

/// Sends a request of one frame, and returns the channel on which the response arrives.
pub(crate) async fn send(endpoint: &Endpoint, to: NodeId, method: Method, body: &[u8]) -> Result<Channel, Error> {
    let mut channel = endpoint.open(to, Protocol::Rpc, method).await?;
    channel.send(body).await?;
    channel.finish().await?;
    Ok(channel)
}

/// Sends a request to a voter, and decodes its JSON response. The caller sets the timeout.
pub(crate) async fn call<T: DeserializeOwned>(
    endpoint: &Endpoint,
    voter: NodeId,
    method: Method,
    body: &[u8],
) -> Result<T, Error> {
    let mut channel = send(endpoint, voter, method, body).await?;
    let response = channel.receive().await?.ok_or(RequestError::NoResponse)?;
    Ok(serde_json::from_slice(&response)?)
}
