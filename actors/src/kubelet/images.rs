//! Fetches images from voters, so that an image imported on one voter runs on every node (ADR 027). [`PeerImages`] is
//! the client and [`ImageServer`] the server.
//!
//! Only voters are trusted to resolve a name to a digest. They hold the cluster's keys anyway, and a compromised worker
//! must not be able to supply images. Only images that any pod may use are offered. `image_sharing` shares the layers
//! of registry images and stores pushed images.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use container_runtime::pushed::is_pushed;
use container_runtime::{BlobSource, BlobStream, ContainerRuntime, Image, LayerFetcher, PullError};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::{self, FuturesOrdered};
use image_sharing::install::ImageRecords;
use image_sharing::layers::SiteLayers;
use image_sharing::peers::Peers;
use image_sharing::pull;
use kubelet::pull_records::{FetchImage, ImageSource, PullRecords};
use membership_core::Role;
use net_cluster::rpc::{CallError, Handlers, Json, Many, Raw, Receiver, Sender};
use net_cluster::{Endpoint, NodeId, declare_calls};
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::{info, warn};

/// Maximum request size in bytes, for a reference and a digest.
const MAX_REQUEST_BYTES: usize = 4 << 10;

/// Maximum size of a response to [`FIND_IMAGE`], in bytes.
const MAX_RESPONSE_BYTES: usize = 1 << 10;

/// Maximum frame size of a blob, in bytes. Comfortably more than containerd reads at once.
const FRAME_LIMIT: usize = 4 << 20;

/// Timeout of a lookup, which costs the voter one query to its runtime.
const FIND_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a blob transfer may stall before either side aborts it.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum concurrent blob uploads, so that a large rollout leaves capacity for other work. Further requests wait.
const PARTS_MAX: usize = 8;

static PARTS: Semaphore = Semaphore::const_new(PARTS_MAX);

declare_calls! {
    /// Returns the digest of an image, if the callee has it and any pod may use it.
    FIND_IMAGE = Rpc 0x030 for Members: RequestFrame => Json<FindImageResponse, MAX_RESPONSE_BYTES>;

    /// Reads one blob of such an image. There are no frames if it does not exist.
    IMAGE_PART = Rpc 0x031 for Members: RequestFrame => BlobFrames;
}

type RequestFrame = Json<ImageRequest, MAX_REQUEST_BYTES>;
type BlobFrames = Many<Raw<FRAME_LIMIT>>;

/// An image request. Sent as JSON, which may gain fields.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ImageRequest {
    /// The fully qualified image reference.
    reference: String,
    /// How the image must have been obtained.
    #[serde(rename = "standing")]
    image_source: ImageSource,
    /// Digest of the requested blob.
    #[serde(default)]
    digest: String,
}

/// The response to [`FIND_IMAGE`]. Sent as JSON, which may gain fields.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct FindImageResponse {
    /// The manifest's digest, or `None` if there is no such shareable image.
    digest: Option<String>,
}

/// Offers this node's images to the other members.
#[derive(Clone)]
pub(crate) struct ImageServer {
    pub(crate) runtime: Arc<dyn ContainerRuntime>,
    pub(crate) pulled: Arc<PullRecords>,
}

impl ImageServer {
    pub(crate) fn register(self, handlers: &Handlers) {
        handlers.unary(FIND_IMAGE, self.clone(), |server, _, request| async move {
            Ok(FindImageResponse { digest: server.find(&request).await?.map(|image| image.digest) })
        });
        handlers.stream(IMAGE_PART, self, |server, _, sender, receiver| server.send_blob(sender, receiver));
    }

    /// Returns the image if this node has it and obtained it in the requested way.
    async fn find(&self, request: &ImageRequest) -> Result<Option<Image>, Error> {
        let image = self.runtime.image(&request.reference).await?;
        Ok(image
            .filter(|image| self.pulled.image_source(&image.reference, &image.digest) == Some(request.image_source)))
    }

    async fn send_blob(
        self,
        mut sender: Sender<BlobFrames>,
        mut receiver: Receiver<RequestFrame>,
    ) -> Result<(), Error> {
        let request = receiver.receive().await?;
        self.find(&request).await?.ok_or("no such image")?;

        let _permit = PARTS.acquire().await?;
        let mut blob = self.runtime.blob(&request.reference, &request.digest).await?.ok_or("no such blob")?;
        while let Some(frame) = blob.next().await {
            timeout(STALL_TIMEOUT, sender.send(&frame?)).await??;
        }
        Ok(sender.finish().await?)
    }
}

/// Notifies the kubelet of the images that `mesh image load` puts on this node.
pub(crate) struct KubeletRecords(pub(crate) Arc<PullRecords>);

impl ImageRecords for KubeletRecords {
    fn record_install(&self, image: &Image) -> io::Result<()> {
        // A pushed image can be pulled again, so it must not count as imported. Garbage collection would keep it.
        if is_pushed(&image.reference) {
            self.0.notify_import();
            return Ok(());
        }

        self.0.record_import(&image.reference, &image.digest)
    }
}

/// A client that fetches images from the voters.
pub(super) struct PeerImages {
    images: image_sharing::Handles,
    runtime: Arc<dyn ContainerRuntime>,
    layers: SiteLayers,
}

impl std::fmt::Debug for PeerImages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerImages").finish_non_exhaustive()
    }
}

impl PeerImages {
    /// Creates a client for the voters other than this node.
    pub(super) fn new(images: image_sharing::Handles, runtime: Arc<dyn ContainerRuntime>) -> Self {
        let layers = SiteLayers { members: images.members.clone(), endpoint: images.endpoint.clone() };
        Self { images, runtime, layers }
    }

    /// Fetches the image from the first voter that has it, preferring those of this node's site.
    async fn fetch_from_voters(&self, reference: &str, image_source: ImageSource) -> Option<Image> {
        let peers = Peers::of(&self.images.members);
        let lookup =
            |node| async move { (node, timeout(FIND_TIMEOUT, self.find(node, reference, image_source)).await) };
        let mut lookups: FuturesOrdered<_> = peers.with_role(Role::Voter).into_iter().map(lookup).collect();

        while let Some((node, response)) = lookups.next().await {
            // Skip a voter that times out, fails or lacks the image.
            let Ok(Ok(Some(digest))) = response else { continue };

            let name = peers.name(node);
            let endpoint = self.images.endpoint.clone();
            let source = PeerImage { endpoint, node, reference: reference.to_owned(), image_source };
            match self.runtime.receive_shared(reference, &digest, &source, &self.layers).await {
                Ok(image) => {
                    info!(image = reference, digest, from = name, "image fetched from another node");
                    return Some(image);
                }
                Err(error) => {
                    warn!(image = reference, from = name, %error, "failed to fetch an image from another node")
                }
            }
        }
        None
    }

    async fn find(&self, node: NodeId, reference: &str, image_source: ImageSource) -> Result<Option<String>, Error> {
        let request = ImageRequest { reference: reference.to_owned(), image_source, digest: String::new() };
        Ok(FIND_IMAGE.call(&self.images.endpoint, node, &request).await?.digest)
    }
}

impl FetchImage for PeerImages {
    fn fetch<'a>(&'a self, reference: &'a str, image_source: ImageSource) -> BoxFuture<'a, Option<Image>> {
        Box::pin(self.fetch_from_voters(reference, image_source))
    }

    fn pull_pushed<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<Image, PullError>> {
        Box::pin(pull::pull(&self.images, Some(&*self.runtime), reference))
    }

    fn layers(&self) -> &dyn LayerFetcher {
        &self.layers
    }
}

/// An image on one voter.
struct PeerImage {
    endpoint: Endpoint,
    node: NodeId,
    reference: String,
    image_source: ImageSource,
}

#[async_trait]
impl BlobSource for PeerImage {
    async fn blob(&self, digest: &str) -> io::Result<BlobStream> {
        let request = ImageRequest {
            reference: self.reference.clone(),
            image_source: self.image_source,
            digest: digest.to_owned(),
        };
        let opening = async {
            let (mut sender, receiver) = IMAGE_PART.open(&self.endpoint, self.node).await?;
            sender.send(&request).await?;
            Ok::<_, CallError>(receiver)
        };
        let receiver = timeout(STALL_TIMEOUT, opening).await?.map_err(io::Error::other)?;

        Ok(stream::try_unfold(receiver, |mut receiver| async {
            let frame = receiver.receive().await.map_err(io::Error::other)?;
            Ok(frame.map(|frame| (frame, receiver)))
        })
        .boxed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stored_messages_and_ignores_new_fields() {
        let request = ImageRequest {
            reference: "a.test/b:1".into(),
            image_source: ImageSource::Imported,
            digest: "sha256:1".into(),
        };
        let text = r#"{"reference":"a.test/b:1","standing":"imported","digest":"sha256:1"}"#;
        assert_eq!(serde_json::to_string(&request).unwrap(), text);
        assert_eq!(serde_json::from_str::<ImageRequest>(&text.replace('}', r#","more":1}"#)).unwrap(), request);
        let found = FindImageResponse { digest: Some("sha256:1".into()) };
        assert_eq!(serde_json::to_string(&found).unwrap(), r#"{"digest":"sha256:1"}"#);
        assert_eq!(serde_json::from_str::<FindImageResponse>("{}").unwrap(), FindImageResponse::default());
    }
}
