//! Transfers images to and from other nodes, blob by blob. Received blobs are stored under their digest, which
//! containerd verifies.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use containerd_client::services::v1::content_client::ContentClient;
use containerd_client::services::v1::{InfoRequest, ReadContentRequest};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::timeout;
use tonic::Code;

use super::pull::LAYERS_MAX;
use super::store::ImageMetadata;
use crate::containerd::Containerd;
use crate::{BlobSource, BlobStream, Image, LayerFetcher, PullError, RuntimeError, labels};
use image_format::go_json;
use image_format::spec::{Descriptor, Manifest, Platform, sha256};

/// Maximum size of a manifest or configuration, the same limit as in registries.
const JSON_BYTES_MAX: usize = 4 << 20;

/// A blob transfer that stalls this long fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

impl Containerd {
    /// Streams a blob of the image `reference`. Returns `None` if the image is missing or the blob is not part of it.
    pub(crate) async fn read_blob(&self, reference: &str, digest: &str) -> Result<Option<BlobStream>, RuntimeError> {
        let Some(local) = self.find_image(reference).await? else { return Ok(None) };
        if !self.image_has_blob(&local.image.digest, digest).await? {
            return Ok(None);
        }

        self.stream_content(digest).await
    }

    /// Streams a layer for another node. Returns `None` if it is not stored here or not labelled as shared.
    pub(crate) async fn read_shared_layer(&self, digest: &str) -> Result<Option<BlobStream>, RuntimeError> {
        let request = self.request(InfoRequest { digest: digest.to_owned() });
        let info = match ContentClient::new(self.channel()).info(request).await {
            Ok(response) => response.into_inner().info,
            Err(status) if status.code() == Code::NotFound => None,
            Err(status) => return Err(self.call_error("find content")(status)),
        };

        if !info.is_some_and(|info| info.labels.contains_key(labels::SHARED)) {
            return Ok(None);
        }

        self.stream_content(digest).await
    }

    async fn stream_content(&self, digest: &str) -> Result<Option<BlobStream>, RuntimeError> {
        let request = ReadContentRequest { digest: digest.to_owned(), offset: 0, size: 0 };
        match ContentClient::new(self.channel()).read(self.request_without_timeout(request)).await {
            Ok(response) => {
                let parts = response.into_inner().map_ok(|part| Bytes::from(part.data));
                Ok(Some(parts.map_err(io::Error::other).boxed()))
            }
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(self.call_error("read content")(status)),
        }
    }

    /// Returns whether a blob belongs to the image with this manifest, so that an image name cannot be used to read
    /// other content.
    async fn image_has_blob(&self, manifest_digest: &str, digest: &str) -> Result<bool, RuntimeError> {
        if manifest_digest == digest {
            return Ok(true);
        }

        let bytes = self.content(manifest_digest).await?.unwrap_or_default();
        let Ok(manifest) = go_json::from_slice::<Manifest>(&bytes) else { return Ok(false) };
        Ok(manifest.layers.iter().chain([&manifest.config]).any(|blob| blob.digest == digest))
    }

    /// Copies the image whose manifest has `digest` from another node, and stores it under `reference`.
    pub(crate) async fn receive_image(
        &self,
        reference: &str,
        digest: &str,
        source: &dyn BlobSource,
        fetcher: Option<&dyn LayerFetcher>,
    ) -> Result<Image, PullError> {
        let parsed = image_format::reference::parse(reference);
        let invalid = |reason: String| PullError::InvalidReference { reference: reference.to_owned(), reason };
        let full_ref = parsed.map_err(|error| invalid(error.to_string()))?.to_string();
        let runtime_error = PullError::runtime(&full_ref);
        let unusable = |reason: &str| PullError::Unusable { reference: full_ref.clone(), reason: reason.to_owned() };

        let _permit = self.shared.pulls.acquire().await.map_err(|_| invalid("the runtime is closed".to_owned()))?;
        let manifest_bytes = read_document(source, digest, &full_ref).await?;
        let manifest: Manifest =
            go_json::from_slice(&manifest_bytes).map_err(|_| unusable("the manifest is invalid"))?;

        let config_bytes = read_document(source, &manifest.config.digest, &full_ref).await?;
        if !go_json::from_slice(&config_bytes).is_ok_and(Platform::has_supported_architecture) {
            return Err(PullError::Platform { reference: full_ref.clone() });
        }

        let lease = self.lease(Some(&full_ref)).await.map_err(&runtime_error)?;
        let layers = stream::iter(manifest.layers.clone()).map(|layer| {
            let full_ref = &full_ref;
            let lease = &lease;
            async move { self.fetch(&layer, open_layer(source, &layer, full_ref), fetcher, full_ref, lease).await }
        });
        let fetched = layers.buffer_unordered(LAYERS_MAX).try_collect::<()>().await;

        let target = manifest.descriptor(&manifest_bytes);
        let metadata = ImageMetadata {
            repo_digest: digest,
            target: &target,
            manifest: &manifest,
            manifest_bytes: &manifest_bytes,
            config_bytes: &config_bytes,
        };
        self.finish_pull(fetched, &metadata, &full_ref, lease).await
    }
}

fn unreachable(full_ref: &str) -> impl Fn(io::Error) -> PullError + '_ {
    move |error| PullError::Unreachable { reference: full_ref.to_owned(), reason: error.to_string() }
}

/// Reads a small blob completely and verifies its digest.
async fn read_document(source: &dyn BlobSource, digest: &str, full_ref: &str) -> Result<Vec<u8>, PullError> {
    let failed = unreachable(full_ref);
    let mut blob = limit_stream(source.blob(digest).await.map_err(&failed)?, JSON_BYTES_MAX as u64);

    let mut bytes = Vec::new();
    while let Some(chunk) = blob.next().await {
        bytes.extend(chunk.map_err(&failed)?);
    }

    let actual = sha256(&bytes);
    if actual != digest {
        let reason = format!("blob {digest} has digest {actual}: it was changed in transit");
        return Err(PullError::Unusable { reference: full_ref.to_owned(), reason });
    }

    Ok(bytes)
}

/// Streams a layer. The content store verifies its digest.
async fn open_layer(source: &dyn BlobSource, layer: &Descriptor, full_ref: &str) -> Result<BlobStream, PullError> {
    Ok(limit_stream(source.blob(&layer.digest).await.map_err(unreachable(full_ref))?, layer.size))
}

/// Limits a blob stream to `bytes_max`, and fails it after a stall of [`STALL_TIMEOUT`].
fn limit_stream(blob: BlobStream, bytes_max: u64) -> BlobStream {
    let next = |(mut blob, bytes_left): (BlobStream, u64)| async move {
        let Ok(chunk) = timeout(STALL_TIMEOUT, blob.try_next()).await else {
            return Err(io::Error::other(format!("no data received for {STALL_TIMEOUT:?}")));
        };
        let Some(chunk) = chunk? else { return Ok(None) };

        let Some(bytes_left) = bytes_left.checked_sub(chunk.len() as u64) else {
            return Err(io::Error::other("the blob is longer than expected"));
        };
        Ok(Some((chunk, (blob, bytes_left))))
    };

    stream::try_unfold((blob, bytes_max), next).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn oversized_blob_fails() {
        let three = || stream::iter([Ok(Bytes::from_static(b"ab")), Ok(Bytes::from_static(b"c"))]).boxed();
        let read = |max| limit_stream(three(), max).try_collect::<Vec<Bytes>>();
        assert_eq!(read(3).await.expect("the blob fits").concat(), b"abc");
        assert!(read(2).await.expect_err("the blob is too long").to_string().contains("longer"));
    }
}
