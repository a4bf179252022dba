//! Deletes the data of local volumes, `<dataDir>/volumes/<handle>`, once their claims are gone (ADR 035). [`remove`]
//! sends the request to the volume's node, and [`serve`] handles it.
//!
//! Only voters may send the request, because only they run the controllers.

use std::time::Duration;

use kubelet::volumes::mounts::blocking;
use net_cluster::calls::REMOVE_VOLUME;
use net_cluster::{Channel, Dial, NodeId, Protocol};
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::time::timeout;
use volume_plan::deletion::Order;
use volume_tasks::disk::Disk;
use volume_tasks::erase::{Data, erase};

use crate::context::Context;

/// Maximum request size, in bytes. A handle is a directory name.
const MAX_REQUEST_BYTES: usize = 4 << 10;

/// Maximum response size, in bytes. It holds at most an error message.
const MAX_RESPONSE_BYTES: usize = 4 << 10;

/// Request timeout. A removal that takes longer continues on the node, and the request is retried.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The request. Sent as JSON, which may gain fields.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RemoveRequest {
    /// The volume's directory name.
    handle: String,
}

/// The response. Sent as JSON, which may gain fields.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RemoveResponse {
    /// Why the volume was not removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Tells a node to delete a volume and its contents. Succeeds if the volume is already gone or the node is no longer a
/// member.
///
/// # Errors
/// Fails if the node does not respond or cannot delete the data.
pub async fn remove(context: &Context, node: &str, handle: &str) -> Result<(), Error> {
    let Some(member) = context.peers.load().iter().find(|peer| peer.name == node).map(|peer| peer.id) else {
        return Ok(());
    };
    if member == context.id() {
        return remove_here(context, handle).await;
    }
    let response = timeout(TIMEOUT, send_request(context, member, handle))
        .await
        .map_err(|_| format!("{node} did not respond"))??;
    response.error.map_or(Ok(()), |error| Err(error.into()))
}

async fn send_request(context: &Context, node: NodeId, handle: &str) -> Result<RemoveResponse, Error> {
    let mut channel = context.endpoint.open(node, Protocol::Rpc, REMOVE_VOLUME).await?;
    channel.send(&serde_json::to_vec(&RemoveRequest { handle: handle.to_owned() })?).await?;
    channel.finish().await?;
    let response = channel.receive_within(MAX_RESPONSE_BYTES).await?.ok_or("the node closed the stream")?;
    Ok(serde_json::from_slice(&response)?)
}

/// Handles a voter's removal request.
///
/// # Errors
/// Fails if the request is malformed or the channel fails.
pub async fn serve(context: &Context, mut channel: Channel) -> Result<(), Error> {
    let request = channel.receive_within(MAX_REQUEST_BYTES).await?.unwrap_or_default();
    let RemoveRequest { handle } = serde_json::from_slice(&request)?;
    let error = remove_here(context, &handle).await.err().map(|error| error.to_string());
    channel.send(&serde_json::to_vec(&RemoveResponse { error })?).await?;
    Ok(channel.finish().await?)
}

async fn remove_here(context: &Context, handle: &str) -> Result<(), Error> {
    let dir = Disk(context.config.data_dir.clone()).volume(handle)?;
    let lock = context.volumes.take_over(handle, Default::default()).await;

    // The lock moves along, because the deletion continues if the request times out.
    blocking(move || erase(Data::Volume(&dir), &Order::DeleteClaim.into()).map(|()| drop(lock))).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stored_messages_and_ignores_new_fields() {
        let request = RemoveRequest { handle: "pvc-1".into() };
        assert_eq!(serde_json::to_string(&request).unwrap(), r#"{"handle":"pvc-1"}"#);
        assert_eq!(serde_json::from_str::<RemoveRequest>(r#"{"handle":"pvc-1","more":1}"#).unwrap(), request);
        let response = RemoveResponse { error: Some("busy".into()) };
        assert_eq!(serde_json::to_string(&response).unwrap(), r#"{"error":"busy"}"#);
        assert_eq!(serde_json::from_str::<RemoveResponse>("{}").unwrap(), RemoveResponse::default());
    }
}
