//! Pulls images. [`crate::image::registry`] fetches them and [`super::store`] stores them. Dropping a pull cancels it.

use std::collections::HashMap;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};

use super::leases::Lease;
use super::store::ImageMetadata;
use crate::containerd::Containerd;
use crate::image::registry::{Identity, Registry};
use crate::{BlobStream, Image, LayerFetcher, MissingLayer, PullError, labels};
use image_format::spec::Descriptor;

/// Maximum layers of one image fetched concurrently, as in containerd.
pub(crate) const LAYERS_MAX: usize = 3;

impl Containerd {
    /// Pulls and unpacks an image, unless the local copy has the digest that the registry reports.
    pub(crate) async fn pull_image(
        &self,
        reference: &str,
        identity: Identity<'_>,
        fetcher: Option<&dyn LayerFetcher>,
    ) -> Result<Image, PullError> {
        let parsed = image_format::reference::parse(reference);
        let invalid = |reason: String| PullError::InvalidReference { reference: reference.to_owned(), reason };
        let parsed = parsed.map_err(|error| invalid(error.to_string()))?;
        let full_ref = parsed.to_string();
        let runtime_error = PullError::runtime(&full_ref);

        let _permit = self.shared.pulls.acquire().await.map_err(|_| invalid("the runtime is closed".to_owned()))?;
        let registry = Registry::of(&parsed, identity, &self.shared.config.registries)?;
        let name = parsed.digest().or(parsed.tag()).unwrap_or("latest");

        // Usually the tag is unchanged. Then nothing is fetched, and nothing counts toward rate limits.
        if let Some(local) = self.find_image(&full_ref).await.map_err(&runtime_error)?
            && registry.digest(name).await.is_some_and(|digest| digest == local.repo_digest)
        {
            return Ok(local.image);
        }

        let image = registry.resolve(name).await?;
        let lease = self.lease(Some(&full_ref)).await.map_err(&runtime_error)?;

        let download =
            async |layer: Descriptor| self.fetch(&layer, registry.layer(&layer), fetcher, &full_ref, &lease).await;
        let downloads = stream::iter(image.manifest.layers.clone()).map(|layer| download(layer).boxed());
        let fetched = downloads.buffer_unordered(LAYERS_MAX).try_collect::<()>().await;

        let metadata = ImageMetadata {
            repo_digest: &image.repo_digest,
            target: &image.manifest.descriptor(&image.manifest_bytes),
            manifest: &image.manifest,
            manifest_bytes: &image.manifest_bytes,
            config_bytes: &image.config_bytes,
        };
        self.finish_pull(fetched, &metadata, &full_ref, lease).await
    }

    /// Installs an image if its layers were `fetched`, and ends the pull either way.
    pub(super) async fn finish_pull(
        &self,
        fetched: Result<(), PullError>,
        metadata: &ImageMetadata<'_>,
        full_ref: &str,
        lease: Lease,
    ) -> Result<Image, PullError> {
        let installed = match fetched {
            Ok(()) => {
                self.install(metadata, &[full_ref.to_owned()], &lease).await.map_err(PullError::runtime(full_ref))
            }
            Err(error) => Err(error),
        };
        self.end_pull(lease, installed.as_ref().err()).await;

        installed?.pop().ok_or_else(|| PullError::Unusable {
            reference: full_ref.to_owned(),
            reason: "the image was removed during the pull".to_owned(),
        })
    }

    /// Stores a layer unless it is already present. `origin` is polled only if it is needed. A layer that is
    /// stored through a `fetcher` is labelled as shared.
    pub(crate) async fn fetch(
        &self,
        layer: &Descriptor,
        origin: impl Future<Output = Result<BlobStream, PullError>> + Send,
        fetcher: Option<&dyn LayerFetcher>,
        full_ref: &str,
        lease: &Lease,
    ) -> Result<(), PullError> {
        // If another pull is fetching this layer, wait for it and then reuse the result.
        let _guard = self.shared.storing.lock(&layer.digest).await;
        if self.is_stored(layer, &HashMap::new(), lease).await.map_err(PullError::runtime(full_ref))? {
            return Ok(());
        }

        let mut labels = HashMap::new();
        if fetcher.is_some() {
            labels.insert(labels::SHARED.to_owned(), "true".to_owned());
        }
        let store = move |blob| self.store_layer(layer, blob, labels.clone(), full_ref, lease).boxed();

        let Some(fetcher) = fetcher else { return store(origin.await?).await };
        let missing =
            MissingLayer { digest: &layer.digest, size: layer.size, origin: origin.boxed(), store: Box::new(store) };
        fetcher.fetch_layer(missing).await
    }

    /// Writes a downloaded layer to containerd's content store.
    async fn store_layer(
        &self,
        layer: &Descriptor,
        blob: BlobStream,
        labels: HashMap<String, String>,
        full_ref: &str,
        lease: &Lease,
    ) -> Result<(), PullError> {
        // The outer error comes from containerd, and the inner one from the download.
        let written = self.write(layer, blob, labels, lease).await.map_err(PullError::runtime(full_ref))?;
        written.map_err(|error| PullError::Unreachable {
            reference: full_ref.to_owned(),
            reason: format!("failed to copy {}: {error}", layer.digest),
        })
    }
}
