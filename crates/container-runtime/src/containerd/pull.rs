//! Pulls images. [`crate::registry`] fetches them and [`super::store`] stores them. Dropping a pull cancels it, and a
//! retry within a day reuses the stored content.

use std::collections::HashMap;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};

use super::Containerd;
use super::store::{ImageMetadata, Lease};
use crate::archive::{self, Descriptor, Manifest};
use crate::registry::{Fetched, Registry};
use crate::{BlobStream, Credentials, Image, LayerFetcher, MissingLayer, PullError, labels};

/// Maximum layers of one image fetched concurrently, as in containerd.
pub(super) const LAYERS_MAX: usize = 3;

/// Maximum depth of nested indexes.
const DEPTH_MAX: usize = 4;

impl Containerd {
    pub(super) async fn pull_image(
        &self,
        reference: &str,
        credentials: Option<&Credentials>,
        fetcher: Option<&dyn LayerFetcher>,
    ) -> Result<Image, PullError> {
        let parsed = crate::reference::parse(reference);
        let invalid = |reason: String| PullError::InvalidReference { reference: reference.to_owned(), reason };
        let parsed = parsed.map_err(|error| invalid(error.to_string()))?;
        let full_ref = parsed.whole();
        let of_runtime = PullError::runtime(&full_ref);
        let _permit = self.shared.pulls.acquire().await.map_err(|_| invalid("the runtime is closed".to_owned()))?;
        let registry = Registry::of(&parsed, credentials, &self.shared.config.registries)?;
        let name = parsed.digest().or(parsed.tag()).unwrap_or("latest");
        // Usually the tag is unchanged. Then nothing is fetched, and nothing counts toward rate limits.
        if let Some((known, image)) = self.image_with_tag_digest(&full_ref).await.map_err(&of_runtime)?
            && registry.digest(name).await.is_some_and(|digest| digest == known)
        {
            return Ok(image);
        }
        let (top_digest, fetched, manifest) = resolve(&registry, name, &full_ref).await?;
        let config = registry.small(&manifest.config.digest).await?;
        let lease = self.lease().await.map_err(&of_runtime)?;
        let layers = stream::iter(manifest.layers.clone()).map(|layer| {
            let (registry, full_ref, lease) = (&registry, &full_ref, &lease);
            async move { self.fetch(&layer, registry.blob(&layer.digest), fetcher, full_ref, lease).await }
        });
        layers.buffer_unordered(LAYERS_MAX).try_collect::<()>().await?;
        let target = Descriptor::new(&fetched.media_type, fetched.digest, fetched.bytes.len() as u64);
        let metadata = ImageMetadata {
            target: &target,
            manifest: &manifest,
            manifest_bytes: &fetched.bytes,
            config_bytes: &config,
        };
        let installed = self.install(&metadata, std::slice::from_ref(&full_ref), &lease).await.map_err(&of_runtime)?;
        self.end_lease(lease).await.map_err(&of_runtime)?;
        self.set_tag_digest(&full_ref, &top_digest).await.map_err(&of_runtime)?;
        installed
            .into_iter()
            .next()
            .ok_or_else(|| registry.unusable("the image was removed during the pull".to_owned()))
    }

    /// Stores a layer unless it is already present. `origin` is polled only if it is needed. A layer that is
    /// stored through a `fetcher` is labelled as shared.
    pub(super) async fn fetch(
        &self,
        layer: &Descriptor,
        origin: impl Future<Output = Result<BlobStream, PullError>> + Send,
        fetcher: Option<&dyn LayerFetcher>,
        full_ref: &str,
        lease: &Lease,
    ) -> Result<(), PullError> {
        let _guard = self.shared.storing.lock(&layer.digest).await;
        if self.is_stored(layer, &HashMap::new(), lease).await.map_err(PullError::runtime(full_ref))? {
            return Ok(());
        }
        let store = move |blob| {
            let labels = fetcher.map(|_| (labels::SHARED.to_owned(), "true".to_owned())).into_iter().collect();
            let storing = async move {
                let written = self.write(layer, blob, labels, lease).await.map_err(PullError::runtime(full_ref))?;
                written.map_err(|error| PullError::Unreachable {
                    reference: full_ref.to_owned(),
                    reason: format!("failed to copy {}: {error}", layer.digest),
                })
            };
            storing.boxed()
        };
        let Some(fetcher) = fetcher else { return store(origin.await?).await };
        let (digest, size) = (&layer.digest, layer.size);
        fetcher.fetch_layer(MissingLayer { digest, size, origin: origin.boxed(), store: Box::new(store) }).await
    }
}

/// Resolves a tag or digest through any indexes. Returns its digest and the manifest for this platform.
async fn resolve(registry: &Registry, name: &str, full_ref: &str) -> Result<(String, Fetched, Manifest), PullError> {
    let (mut name, mut top_digest) = (name.to_owned(), None);
    for _ in 0..DEPTH_MAX {
        let mut fetched = registry.manifest(&name).await?;
        let top_digest = top_digest.get_or_insert_with(|| fetched.digest.clone()).clone();
        if let Ok(manifest) = serde_json::from_slice::<Manifest>(&fetched.bytes) {
            if !manifest.media_type.is_empty() {
                fetched.media_type.clone_from(&manifest.media_type);
            }
            return Ok((top_digest, fetched, manifest));
        }
        let index = archive::index(&fetched.bytes);
        let index =
            index.ok_or_else(|| registry.unusable(format!("{} is not an image manifest", fetched.media_type)))?;
        match index.into_iter().find(Descriptor::matches_platform) {
            Some(found) => name = found.digest,
            None => return Err(PullError::Platform { reference: full_ref.to_owned() }),
        }
    }
    Err(registry.unusable("its index is nested too deeply".to_owned()))
}
