//! Pulls pushed images. Only voters are trusted to resolve a name. The runtime verifies each blob against its digest.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use async_trait::async_trait;
use container_runtime::{BlobSource, BlobStream, ContainerRuntime, Image, PullError};
use membership_core::Role;
use net_cluster::declare_calls;
use net_cluster::rpc::Handlers;
use supervisor::Error;

use super::Handles;
use super::blobs::BlobStore;
use super::layers::SiteLayers;
use super::peers::Peers;
use super::records::{self, Platform};
use super::replication::READ_PUSHED;
use super::transfer::{self, Message, ONLY_SOURCE};

/// Timeout for a voter to resolve a name, which needs a linearizable read.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);

/// An image by architecture, or `None` if the name does not exist.
type Resolved = Option<BTreeMap<String, Platform>>;

declare_calls! {
    /// Resolves the name of a pushed image on a voter.
    RESOLVE_PUSHED = Rpc 0x035 for Members: Message<String> => Message<Resolved>;
}

/// Serves the call that resolves the name of a pushed image.
pub fn register(handles: Handles, handlers: &Handlers) {
    handlers.unary(RESOLVE_PUSHED, handles, |handles, _, name| async move { resolve_locally(&handles, &name).await });
}

async fn resolve_locally(handles: &Handles, reference: &str) -> Result<Resolved, Error> {
    if Peers::of(&handles.members).role != Some(Role::Voter) {
        return Err("no voter is reachable".into());
    }
    Ok(records::resolve(&handles.store.newest_view().await?, reference))
}

/// Resolves a name on this node if it is a voter, and otherwise or after an error on each reachable voter in turn.
/// Returns the first result or the last error.
async fn resolve(handles: &Handles, reference: &str) -> Result<Resolved, Error> {
    let mut result = resolve_locally(handles, reference).await;
    for voter in Peers::of(&handles.members).with_role(Role::Voter) {
        if result.is_ok() {
            break;
        }
        result = transfer::call(&handles.endpoint, voter, RESOLVE_PUSHED, &reference.to_owned(), RESOLVE_TIMEOUT).await;
    }
    result
}

/// Resolves a pushed image's name, and fetches the image unless this node already has it.
pub async fn pull(
    handles: &Handles,
    runtime: Option<&dyn ContainerRuntime>,
    reference: &str,
) -> Result<Image, PullError> {
    let name = || reference.to_owned();
    let unreachable = |error: Error| PullError::Unreachable { reference: name(), reason: error.to_string() };
    let runtime = runtime.ok_or_else(|| unreachable("this node runs no pods".into()))?;

    let platforms = resolve(handles, reference).await.map_err(unreachable)?;
    let platforms = platforms.ok_or_else(|| PullError::NotFound { reference: name() })?;
    fetch(handles, runtime, reference, platforms).await
}

/// Stores the image for this node's architecture under `reference`, unless the name already refers to it.
pub(crate) async fn fetch(
    handles: &Handles,
    runtime: &dyn ContainerRuntime,
    reference: &str,
    mut platforms: BTreeMap<String, Platform>,
) -> Result<Image, PullError> {
    let platform = platforms.remove(container_runtime::architecture());
    let platform = platform.ok_or_else(|| PullError::Platform { reference: reference.to_owned() })?;

    let digest = platform.manifest.digest.as_str();
    if let Ok(Some(image)) = runtime.image(reference).await
        && image.digest == digest
    {
        return Ok(image);
    }

    let source = Replicas { handles, platform: &platform };
    let layers = SiteLayers { members: handles.members.clone(), endpoint: handles.endpoint.clone() };
    runtime.receive_shared(reference, digest, &source, &layers).await
}

/// An image's blobs on the voters and standbys.
struct Replicas<'a> {
    handles: &'a Handles,
    platform: &'a Platform,
}

#[async_trait]
impl BlobSource for Replicas<'_> {
    async fn blob(&self, digest: &str) -> io::Result<BlobStream> {
        let blob = self.platform.blobs().find(|blob| blob.digest.as_str() == digest).ok_or(io::ErrorKind::NotFound)?;
        if let Ok(Some(local)) = BlobStore::of(&self.handles.node).read(&blob.digest).await {
            return Ok(local);
        }

        for node in Peers::of(&self.handles.members).replicas() {
            let request = transfer::request_blob(&self.handles.endpoint, node, READ_PUSHED, blob, ONLY_SOURCE);
            if let Ok(content) = request.await {
                return Ok(content);
            }
        }

        Err(io::Error::other(format!("no reachable voter has blob {digest}; load the image again")))
    }
}
