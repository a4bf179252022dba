//! Deletes the data of local volumes, `<dataDir>/volumes/<handle>`, once their claims are gone (ADR 108).
//!
//! The data first goes to the node's trash. Only voters may send the request, because only they run the controllers.

use std::sync::Arc;
use std::time::Duration;

use api::kinds::secret::SECRET;
use apiserver::object;
use kubelet::volumes::mounts::blocking;
use net_cluster::rpc::{Handlers, Json};
use net_cluster::{Endpoint, declare_calls};
use node_base::handles::local_volumes::LocalVolumes;
use node_base::handles::{LocalNode, Members, Store};
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::time::{sleep, timeout};
use tracing::{warn, warn_span};
use volume::disk::Disk;
use volume::trash::TICK;
use volume_core::settings::{self, Settings};

/// Maximum request size, in bytes. A handle is a directory name.
const MAX_REQUEST_BYTES: usize = 4 << 10;

/// Maximum response size, in bytes. It holds at most an error message.
const MAX_RESPONSE_BYTES: usize = 4 << 10;

/// Request timeout. A removal that takes longer continues on the node, and the request is retried.
const TIMEOUT: Duration = Duration::from_secs(30);

declare_calls! {
    /// Deletes the data of one of the callee's volumes.
    REMOVE_VOLUME = Rpc 0x210 for Voters:
        Json<RemoveRequest, MAX_REQUEST_BYTES> => Json<RemoveResponse, MAX_RESPONSE_BYTES>;
}

/// The request. Sent as JSON, which may gain fields.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RemoveRequest {
    /// The volume's directory name.
    handle: String,
    /// How long the data stays adoptable, or `None` for the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    keep_seconds: Option<u64>,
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
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct VolumeRemover {
    pub node: LocalNode,
    pub store: Store,
    pub members: Members,
    pub endpoint: Endpoint,
    pub volumes: Arc<LocalVolumes>,
}

impl VolumeRemover {
    /// Tells a node to delete a volume and its contents. Succeeds if the volume is already gone or the node is no longer
    /// a member.
    ///
    /// # Errors
    /// Fails if the node does not respond or cannot delete the data.
    pub async fn remove(&self, node: &str, handle: &str, is_ephemeral: bool) -> Result<(), Error> {
        let Some(member) = self.members.peers.load().iter().find(|peer| peer.name == node).map(|peer| peer.id) else {
            return Ok(());
        };

        let keep_seconds = if is_ephemeral { 0 } else { self.settings().await?.keep_deleted_data };
        let request = RemoveRequest { handle: handle.to_owned(), keep_seconds: Some(keep_seconds) };
        if member == self.node.id() {
            return self.remove_here(&request).await;
        }

        let response = timeout(TIMEOUT, REMOVE_VOLUME.call(&self.endpoint, member, &request)).await;
        let response = response.map_err(|_| format!("{node} did not respond"))??;
        response.error.map_or(Ok(()), |error| Err(error.into()))
    }

    async fn settings(&self) -> Result<Settings, Error> {
        let view = self.store.view().await?;
        let secret = view.get(&object::key(&SECRET, settings::NAMESPACE, settings::NAME));
        Ok(secret.map(|secret| Settings::of_secret(&object::decode(secret)).0).unwrap_or_default())
    }

    /// Serves the requests to remove a volume's data from this node.
    pub fn register(self, handlers: &Handlers) {
        handlers.unary(REMOVE_VOLUME, self, |remover, _, request| async move {
            let error = remover.remove_here(&request).await.err().map(|error| error.to_string());
            Ok(RemoveResponse { error })
        });
    }

    async fn remove_here(&self, request: &RemoveRequest) -> Result<(), Error> {
        let RemoveRequest { handle, keep_seconds } = request;
        let keep = Duration::from_secs(keep_seconds.unwrap_or_else(|| Settings::default().keep_deleted_data));

        let disk = Disk(self.node.config.data_dir.clone());
        let dir = disk.volume(handle)?;
        let lock = self.volumes.take_over(handle, Default::default()).await;

        let span = warn_span!("volume_task", volume = %handle, task = %"remove");
        let deletion = move || {
            // The lock moves along, because the deletion continues if the request times out.
            let _lock = lock;
            span.in_scope(|| disk.trash().put(&dir, keep))
        };
        Ok(blocking(deletion).await?)
    }
}

/// Erases this node's deleted volumes when they expire, or when the disk needs their space.
pub async fn expire_trash(node: LocalNode) {
    let trash = Disk(node.config.data_dir.clone()).trash();
    trash.offer_space();

    loop {
        // An aligned timer could fire early, which would make the trash's clock run fast.
        sleep(TICK).await;

        let trash = trash.clone();
        if let Err(error) = blocking(move || trash.tick()).await {
            warn!(%error, "failed to expire deleted volumes");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stored_messages_and_ignores_new_fields() {
        let request = RemoveRequest { handle: "pvc-1".into(), keep_seconds: None };
        assert_eq!(serde_json::to_string(&request).unwrap(), r#"{"handle":"pvc-1"}"#);
        assert_eq!(serde_json::from_str::<RemoveRequest>(r#"{"handle":"pvc-1","more":1}"#).unwrap(), request);
        let response = RemoveResponse { error: Some("busy".into()) };
        assert_eq!(serde_json::to_string(&response).unwrap(), r#"{"error":"busy"}"#);
        assert_eq!(serde_json::from_str::<RemoveResponse>("{}").unwrap(), RemoveResponse::default());
    }
}
