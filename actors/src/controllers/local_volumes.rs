//! Deletes the data of local volumes, `<dataDir>/volumes/<handle>`, once their claims are gone (ADR 035).
//!
//! Only voters may send the request, because only they run the controllers.

use std::sync::Arc;
use std::time::Duration;

use kubelet::volumes::mounts::blocking;
use net_cluster::calls::REMOVE_VOLUME;
use net_cluster::{Channel, Dial, Endpoint, NodeId, Protocol};
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::time::timeout;
use tracing::warn_span;
use volume_plan::deletion::Order;
use volume_tasks::disk::Disk;
use volume_tasks::erase::{Data, erase};

use crate::handles::local_volumes::LocalVolumes;
use crate::handles::{LocalNode, Members};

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

/// Sends removal requests to a volume's node, and handles those for this node.
#[derive(Clone)]
pub(crate) struct VolumeRemover {
    pub(crate) node: LocalNode,
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
    pub(crate) volumes: Arc<LocalVolumes>,
}

impl VolumeRemover {
    /// Tells a node to delete a volume and its contents. Succeeds if the volume is already gone or the node is no longer
    /// a member.
    ///
    /// # Errors
    /// Fails if the node does not respond or cannot delete the data.
    pub(super) async fn remove(&self, node: &str, handle: &str) -> Result<(), Error> {
        let Some(member) = self.members.peers.load().iter().find(|peer| peer.name == node).map(|peer| peer.id) else {
            return Ok(());
        };
        if member == self.node.id() {
            return self.remove_here(handle).await;
        }

        let response = timeout(TIMEOUT, self.send_request(member, handle)).await;
        let response = response.map_err(|_| format!("{node} did not respond"))??;
        response.error.map_or(Ok(()), |error| Err(error.into()))
    }

    async fn send_request(&self, node: NodeId, handle: &str) -> Result<RemoveResponse, Error> {
        let mut channel = self.endpoint.open(node, Protocol::Rpc, REMOVE_VOLUME).await?;
        channel.send(&serde_json::to_vec(&RemoveRequest { handle: handle.to_owned() })?).await?;
        channel.finish().await?;

        let response = channel.receive_within(MAX_RESPONSE_BYTES).await?.ok_or("the node closed the stream")?;
        Ok(serde_json::from_slice(&response)?)
    }

    /// Handles a voter's removal request.
    ///
    /// # Errors
    /// Fails if the request is malformed or the channel fails.
    pub(crate) async fn serve(&self, mut channel: Channel) -> Result<(), Error> {
        let request = channel.receive_within(MAX_REQUEST_BYTES).await?.unwrap_or_default();
        let RemoveRequest { handle } = serde_json::from_slice(&request)?;

        let error = self.remove_here(&handle).await.err().map(|error| error.to_string());
        channel.send(&serde_json::to_vec(&RemoveResponse { error })?).await?;
        Ok(channel.finish().await?)
    }

    async fn remove_here(&self, handle: &str) -> Result<(), Error> {
        let dir = Disk(self.node.config.data_dir.clone()).volume(handle)?;
        let lock = self.volumes.take_over(handle, Default::default()).await;

        let span = warn_span!("volume_task", volume = %handle, task = %"remove");
        let deletion = move || {
            // The lock moves along, because the deletion continues if the request times out.
            let _lock = lock;
            span.in_scope(|| erase(Data::Volume(&dir), &Order::DeleteClaim.into()))
        };
        Ok(blocking(deletion).await?)
    }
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
