//! Looks up, lists and removes local images.

mod import;
pub(super) mod leases;
mod peer_transfer;
mod pull;
pub(super) mod store;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use container_types::hex;
use containerd_client::services::v1::content_client::ContentClient;
use containerd_client::services::v1::images_client::ImagesClient;
use containerd_client::services::v1::{
    DeleteImageRequest, GetImageRequest, Image as ImageRecord, ListImagesRequest, ReadContentRequest,
};
use sha2::{Digest, Sha256};
use tonic::Code;

use super::Containerd;
use crate::{Image, ImageConfig, RuntimeError, labels};
use image_format::spec::Manifest;
use image_format::{go_json, reference};

/// Maximum number of cached image configurations. The cache is cleared when it is full.
const CACHE_IMAGES_MAX: usize = 1024;

/// Maximum size of a manifest or configuration, the same limit as in registries.
const JSON_BYTES_MAX: usize = 4 << 20;

/// Image details by manifest digest.
pub(super) type Cache = HashMap<String, Arc<Details>>;

/// The details read from an image's manifest and configuration.
#[derive(Debug)]
pub(super) struct Details {
    config: ImageConfig,
    chain: String,
    size: u64,
}

/// An image and the chain ID of the snapshot that its containers start from.
#[derive(Debug)]
pub(super) struct LocalImage {
    pub(super) image: Image,
    pub(super) chain: String,
    /// The digest that its name referred to: that of an index, or else of the manifest.
    pub(super) repo_digest: String,
}

/// Returns the fully qualified form of a reference.
pub(crate) fn full(reference: &str) -> Result<String, RuntimeError> {
    let invalid = |error: image_format::reference::ParseError| RuntimeError::Invalid {
        field: "image",
        value: reference.to_owned(),
        reason: error.to_string(),
    };

    Ok(reference::parse(reference).map_err(invalid)?.to_string())
}

/// Returns the chain IDs of an image's layers, from the bottom up.
pub(super) fn chains(diff_ids: &[String]) -> Vec<String> {
    let mut chains: Vec<String> = Vec::with_capacity(diff_ids.len());
    for diff in diff_ids {
        let chain = match chains.last() {
            None => diff.clone(),
            Some(below) => format!("sha256:{}", hex(&Sha256::digest(format!("{below} {diff}")))),
        };
        chains.push(chain);
    }

    chains
}

impl Containerd {
    async fn image_records(&self) -> Result<Vec<ImageRecord>, RuntimeError> {
        let request = self.request(ListImagesRequest::default());
        let listed = ImagesClient::new(self.channel()).list(request).await.map_err(self.call_error("list images"))?;
        Ok(listed.into_inner().images)
    }

    pub(super) async fn list_images(&self) -> Result<Vec<Image>, RuntimeError> {
        let mut images = Vec::new();
        for record in self.image_records().await? {
            if let Some(local) = self.load_image(record).await? {
                images.push(local.image);
            }
        }

        Ok(images)
    }

    /// Returns a stored image by name, or else by the digest in `reference`. Returns `None` if there is none.
    pub(super) async fn find_image(&self, reference: &str) -> Result<Option<LocalImage>, RuntimeError> {
        let request = self.request(GetImageRequest { name: full(reference)? });
        match ImagesClient::new(self.channel()).get(request).await {
            Ok(response) => match response.into_inner().image {
                Some(record) => self.load_image(record).await,
                None => Ok(None),
            },
            Err(status) if status.code() == Code::NotFound => self.find_by_digest(reference).await,
            Err(status) => Err(self.call_error("find an image")(status)),
        }
    }

    /// Finds `repository@digest` among the images that were stored under another name in the same repository.
    async fn find_by_digest(&self, reference: &str) -> Result<Option<LocalImage>, RuntimeError> {
        let Ok(requested) = reference::parse(reference) else { return Ok(None) };
        let Some(digest) = requested.digest() else { return Ok(None) };

        for record in self.image_records().await? {
            let Ok(name) = reference::parse(&record.name) else { continue };
            if name.registry() != requested.registry() || name.repository() != requested.repository() {
                continue;
            }

            let Some(local) = self.load_image(ImageRecord { name: requested.to_string(), ..record }).await? else {
                continue;
            };
            if local.repo_digest == digest || local.image.digest == digest {
                return Ok(Some(local));
            }
        }

        Ok(None)
    }

    pub(super) async fn read_image_ages(&self) -> Result<BTreeMap<String, Duration>, RuntimeError> {
        let age = |record: ImageRecord| {
            let stored_at = super::time(record.updated_at.as_ref())?;
            Some((record.name, clock::machine().duration_since(stored_at.try_into().ok()?).ok()?))
        };

        Ok(self.image_records().await?.into_iter().filter_map(age).collect())
    }

    pub(super) async fn delete_image(&self, reference: &str) -> Result<(), RuntimeError> {
        // With `sync`, the call returns only after the garbage collection has freed the image's disk space.
        let request = self.request(DeleteImageRequest { name: full(reference)?, sync: true, target: None });
        match ImagesClient::new(self.channel()).delete(request).await {
            Err(status) if status.code() != Code::NotFound => Err(self.call_error("remove an image")(status)),
            _ => Ok(()),
        }
    }

    /// Loads an image's details. Returns `None` if its content is incomplete or is for another platform.
    async fn load_image(&self, record: ImageRecord) -> Result<Option<LocalImage>, RuntimeError> {
        let Some(target) = record.target else { return Ok(None) };
        let Some(details) = self.details(&target.digest).await? else { return Ok(None) };

        let repo_digest = record.labels.get(labels::TAG_DIGEST).unwrap_or(&target.digest).clone();
        let image =
            Image { reference: record.name, digest: target.digest, size: details.size, config: details.config.clone() };
        Ok(Some(LocalImage { image, chain: details.chain.clone(), repo_digest }))
    }

    /// Returns the details of the image whose manifest has `digest`. Returns `None` if the manifest or the
    /// configuration is missing or cannot be parsed.
    async fn details(&self, digest: &str) -> Result<Option<Arc<Details>>, RuntimeError> {
        // The details of a digest never change, so cached entries need no invalidation.
        if let Some(cached) = self.shared.images.lock().get(digest) {
            return Ok(Some(cached.clone()));
        }

        let Some(manifest_bytes) = self.content(digest).await? else { return Ok(None) };
        let Ok(manifest) = go_json::from_slice::<Manifest>(&manifest_bytes) else { return Ok(None) };
        let Some(config_bytes) = self.content(&manifest.config.digest).await? else { return Ok(None) };
        let Ok(config) = crate::image::parse_configuration(&config_bytes) else { return Ok(None) };

        let details = Arc::new(Details {
            chain: chains(&config.rootfs.diff_ids).pop().unwrap_or_default(),
            size: manifest.layers.iter().map(|layer| layer.size).sum(),
            config: config.into(),
        });

        let mut cache = self.shared.images.lock();
        if cache.len() >= CACHE_IMAGES_MAX {
            cache.clear();
        }
        cache.insert(digest.to_owned(), details.clone());

        Ok(Some(details))
    }

    /// Reads a manifest or configuration. Returns `None` if it is missing or too large.
    pub(super) async fn content(&self, digest: &str) -> Result<Option<Vec<u8>>, RuntimeError> {
        let request = self.request(ReadContentRequest { digest: digest.to_owned(), offset: 0, size: 0 });
        let mut stream = match ContentClient::new(self.channel()).read(request).await {
            Ok(stream) => stream.into_inner(),
            Err(status) if status.code() == Code::NotFound => return Ok(None),
            Err(status) => return Err(self.call_error("read content")(status)),
        };

        let mut content = Vec::new();
        loop {
            match stream.message().await {
                Ok(Some(part)) if content.len() + part.data.len() <= JSON_BYTES_MAX => content.extend(part.data),
                // The content is too large.
                Ok(Some(_)) => return Ok(None),
                Ok(None) => return Ok(Some(content)),
                Err(status) if status.code() == Code::NotFound => return Ok(None),
                Err(status) => return Err(self.call_error("read content")(status)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(reference: &str, expected: Option<&str>) {
        assert_eq!(full(reference).ok().as_deref(), expected, "{reference}");
    }

    #[test]
    fn qualifies_references() {
        check("busybox", Some("docker.io/library/busybox:latest"));
        check("me/app:1", Some("docker.io/me/app:1"));
        check("localhost:5000/app", Some("localhost:5000/app:latest"));
        check("registry.k8s.io/pause:3.9", Some("registry.k8s.io/pause:3.9"));
        check("Upper", None);
        check("", None);
    }

    #[test]
    fn chain_ids_follow_the_spec() {
        let diffs = ["sha256:a".to_owned(), "sha256:b".to_owned()];
        let upper = format!("sha256:{}", hex(&Sha256::digest("sha256:a sha256:b")));
        assert_eq!(chains(&diffs), ["sha256:a".to_owned(), upper]);
    }
}
