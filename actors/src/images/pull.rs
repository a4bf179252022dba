//! Pulls pushed images. Only voters are trusted to resolve a name. The runtime verifies each blob against its digest.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use container_runtime::{BlobSource, BlobStream, Image, PullError};
use membership::Role;
use net_cluster::Channel;
use net_cluster::calls::{READ_PUSHED, RESOLVE_PUSHED};
use supervisor::Error;

use super::blobs::BlobStore;
use super::layers::SiteLayers;
use super::peers::Peers;
use super::records::{self, Platform};
use super::transfer::{self, ONLY_SOURCE};
use crate::context::Context;

/// Timeout for a voter to resolve a name, which needs a linearizable read.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);

/// An image by architecture, or `None` if the name does not exist.
type Resolved = Option<BTreeMap<String, Platform>>;

/// Handles [`RESOLVE_PUSHED`].
pub(super) async fn serve(context: &Context, mut channel: Channel) -> Result<(), Error> {
    let reference: String = transfer::receive(&mut channel).await?;
    let resolved = resolve_locally(context, &reference).await?;
    transfer::finish(&mut channel, &resolved).await
}

async fn resolve_locally(context: &Context, reference: &str) -> Result<Resolved, Error> {
    if Peers::of(context).role != Some(Role::Voter) {
        return Err("no voter is reachable".into());
    }
    Ok(records::resolve(&context.newest_view().await?, reference))
}

async fn resolve(context: &Context, reference: &str) -> Result<Resolved, Error> {
    let mut result = resolve_locally(context, reference).await;
    for voter in Peers::of(context).with_role(Role::Voter) {
        if result.is_err() {
            result = transfer::call(&context.endpoint, (voter, RESOLVE_PUSHED), &reference, RESOLVE_TIMEOUT).await;
        }
    }
    result
}

/// Resolves a pushed image's name, and fetches the image unless this node already has it.
pub(crate) async fn pull(context: &Arc<Context>, reference: &str) -> Result<Image, PullError> {
    let name = || reference.to_owned();
    let unreachable = |error: Error| PullError::Unreachable { reference: name(), reason: error.to_string() };
    let runtime = context.runtime.as_deref().ok_or_else(|| unreachable("this node runs no pods".into()))?;
    let platforms = resolve(context, reference).await.map_err(unreachable)?;
    let mut platforms = platforms.ok_or_else(|| PullError::NotFound { reference: name() })?;
    let platform = platforms.remove(container_runtime::architecture());
    let platform = platform.ok_or_else(|| PullError::Platform { reference: name() })?;
    let digest = platform.manifest.digest.as_str();
    if let Ok(Some(image)) = runtime.image(reference).await
        && image.digest == digest
    {
        return Ok(image);
    }
    let source = Replicas { context, platform: &platform };
    runtime.receive_shared(reference, digest, &source, &SiteLayers(context.clone())).await
}

/// An image's blobs on the voters and standbys.
struct Replicas<'a> {
    context: &'a Context,
    platform: &'a Platform,
}

#[async_trait]
impl BlobSource for Replicas<'_> {
    async fn blob(&self, digest: &str) -> io::Result<BlobStream> {
        let blob = self.platform.blobs().find(|blob| blob.digest.as_str() == digest).ok_or(io::ErrorKind::NotFound)?;
        if let Ok(Some(local)) = BlobStore::of(self.context).read(&blob.digest).await {
            return Ok(local);
        }
        for node in Peers::of(self.context).replicas() {
            let request = transfer::request_blob(&self.context.endpoint, (node, READ_PUSHED), blob, ONLY_SOURCE);
            if let Ok(content) = request.await {
                return Ok(content);
            }
        }
        Err(io::Error::other(format!("no reachable voter has blob {digest}; push the image again")))
    }
}
