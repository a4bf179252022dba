//! Transfers images to and from other nodes, blob by blob. Received blobs are stored under their digest, which
//! containerd verifies.

use std::{io, time::Duration};

use bytes::Bytes;
use containerd_client::services::v1::{ReadContentRequest, content_client::ContentClient};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::timeout;
use tonic::Code;

use super::{Containerd, pull::LAYERS_MAX, store::Described};
use crate::{
    Image, ImageSource, Part, PullError, RuntimeError,
    archive::{self, Descriptor, Manifest},
};

/// Maximum size of a manifest or configuration, the same limit as in registries.
const JSON_BYTES_MAX: usize = 4 << 20;

/// A blob transfer that stalls this long fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

impl Containerd {
    pub(super) async fn part_of(&self, reference: &str, digest: &str) -> Result<Option<Part>, RuntimeError> {
        let Some(found) = self.find_image(reference).await? else { return Ok(None) };
        if !self.holds(&found.image.digest, digest).await? {
            return Ok(None);
        }
        let request = ReadContentRequest { digest: digest.to_owned(), offset: 0, size: 0 };
        match ContentClient::new(self.channel()).read(self.request_that_waits(request)).await {
            Ok(answer) => {
                let parts = answer.into_inner().map_ok(|part| Bytes::from(part.data));
                Ok(Some(parts.map_err(io::Error::other).boxed()))
            }
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(self.refused("read content")(status)),
        }
    }

    /// Returns whether a blob belongs to the image with this manifest, so that an image name cannot be used to read
    /// other content.
    async fn holds(&self, manifest: &str, part: &str) -> Result<bool, RuntimeError> {
        if manifest == part {
            return Ok(true);
        }
        let bytes = self.content(manifest).await?.unwrap_or_default();
        let Ok(manifest) = serde_json::from_slice::<Manifest>(&bytes) else { return Ok(false) };
        Ok(manifest.layers.iter().chain([&manifest.config]).any(|one| one.digest == part))
    }

    pub(super) async fn receive_image(
        &self,
        reference: &str,
        digest: &str,
        source: &dyn ImageSource,
    ) -> Result<Image, PullError> {
        let parsed = crate::reference::parse(reference);
        let invalid = |reason: String| PullError::InvalidReference { reference: reference.to_owned(), reason };
        let whole = parsed.map_err(|error| invalid(error.to_string()))?.whole();
        let of_runtime = PullError::runtime(&whole);
        let unusable = |reason: &str| PullError::Unusable { reference: whole.clone(), reason: reason.to_owned() };
        let _place = self.shared.pulls.acquire().await.map_err(|_| invalid("the runtime is closed".to_owned()))?;
        let manifest_bytes = small(source, digest, &whole).await?;
        let manifest: Manifest = serde_json::from_slice(&manifest_bytes).map_err(|_| unusable("the manifest is invalid"))?;
        let config_bytes = small(source, &manifest.config.digest, &whole).await?;
        if !archive::is_for_us(&config_bytes) {
            return Err(PullError::Platform { reference: whole.clone() });
        }
        let lease = self.lease().await.map_err(&of_runtime)?;
        let layers = stream::iter(manifest.layers.clone()).map(|layer| {
            let (whole, lease) = (&whole, &lease);
            async move { self.fetch(&layer, large(source, &layer, whole), whole, lease).await }
        });
        layers.buffer_unordered(LAYERS_MAX).try_collect::<()>().await?;
        let form = if manifest.media_type.is_empty() { archive::MANIFEST } else { &manifest.media_type };
        let target = Descriptor::new(form, digest.to_owned(), manifest_bytes.len() as u64);
        let described = Described {
            target: &target,
            manifest: &manifest,
            manifest_bytes: &manifest_bytes,
            config_bytes: &config_bytes,
        };
        let installed = self.install(&described, std::slice::from_ref(&whole), &lease).await.map_err(&of_runtime)?;
        self.end_lease(lease).await.map_err(&of_runtime)?;
        installed.into_iter().next().ok_or_else(|| unusable("the image was removed during the transfer"))
    }
}

fn unreachable(whole: &str) -> impl Fn(io::Error) -> PullError + '_ {
    move |error| PullError::Unreachable { reference: whole.to_owned(), reason: error.to_string() }
}

/// Reads a small blob completely and verifies its digest.
async fn small(source: &dyn ImageSource, digest: &str, whole: &str) -> Result<Vec<u8>, PullError> {
    let failed = unreachable(whole);
    let mut part = cut(source.part(digest).await.map_err(&failed)?, JSON_BYTES_MAX as u64);
    let mut bytes = Vec::new();
    while let Some(more) = part.next().await {
        bytes.extend(more.map_err(&failed)?);
    }
    match archive::sha256(&bytes) {
        found if found == digest => Ok(bytes),
        found => {
            let reason = format!("blob {digest} has digest {found}: it was changed in transit");
            Err(PullError::Unusable { reference: whole.to_owned(), reason })
        }
    }
}

/// Streams a layer. The content store verifies its digest.
async fn large(source: &dyn ImageSource, layer: &Descriptor, whole: &str) -> Result<Part, PullError> {
    Ok(cut(source.part(&layer.digest).await.map_err(unreachable(whole))?, layer.size))
}

/// Limits a blob stream to `bytes_max`, and fails it after a stall of [`STALL_TIMEOUT`].
fn cut(part: Part, bytes_max: u64) -> Part {
    let next = move |(mut part, left): (Part, u64)| async move {
        let more = match timeout(STALL_TIMEOUT, part.next()).await {
            Ok(more) => more?,
            Err(_) => Err(io::Error::other(format!("no data received for {STALL_TIMEOUT:?}"))),
        };
        let more = more.and_then(|more| match left.checked_sub(more.len() as u64) {
            Some(left) => Ok((more, left)),
            None => Err(io::Error::other("the blob is longer than expected")),
        });
        match more {
            Ok((more, left)) => Some((Ok(more), (part, left))),
            Err(error) => Some((Err(error), (stream::empty().boxed(), 0))),
        }
    };
    stream::unfold((part, bytes_max), next).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn oversized_blob_fails() {
        let three = || stream::iter([Ok(Bytes::from_static(b"ab")), Ok(Bytes::from_static(b"c"))]).boxed();
        let read = |max| cut(three(), max).try_collect::<Vec<Bytes>>();
        assert_eq!(read(3).await.expect("the blob fits").concat(), b"abc");
        assert!(read(2).await.expect_err("the blob is too long").to_string().contains("longer"));
    }
}
