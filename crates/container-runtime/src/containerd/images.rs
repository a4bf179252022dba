//! Looks up, lists and removes local images.

use std::collections::HashMap;
use std::sync::Arc;

use container_types::hex;
use containerd_client::services::v1::content_client::ContentClient;
use containerd_client::services::v1::images_client::ImagesClient;
use containerd_client::services::v1::{
    DeleteImageRequest, GetImageRequest, Image as Named, ListImagesRequest, ReadContentRequest, UpdateImageRequest,
};
use containerd_client::types::Descriptor;
use prost_types::FieldMask;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use tonic::Code;

use super::Containerd;
use crate::archive::Manifest;
use crate::{Image, ImageConfig, RuntimeError, labels};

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
}

/// The fields of an image configuration that are used here.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Configuration {
    #[serde(default)]
    config: Option<ExecConfig>,
    pub(super) rootfs: RootFs,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct RootFs {
    #[serde(default)]
    pub(super) diff_ids: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ExecConfig {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    working_dir: Option<String>,
    user: Option<String>,
    stop_signal: Option<String>,
}

/// Returns the fully qualified form of a reference.
pub(crate) fn full(reference: &str) -> Result<String, RuntimeError> {
    let invalid = |error: oci_spec::distribution::ParseError| RuntimeError::Invalid {
        field: "image",
        value: reference.to_owned(),
        reason: error.to_string(),
    };
    Ok(crate::reference::parse(reference).map_err(invalid)?.whole())
}

/// Parses the execution parameters from an image configuration.
pub(crate) fn configuration(bytes: &[u8]) -> Result<ImageConfig, RuntimeError> {
    let parsed: Configuration = serde_json::from_slice(bytes).map_err(|error| RuntimeError::Invalid {
        field: "image configuration",
        value: String::new(),
        reason: error.to_string(),
    })?;
    Ok(image_config(parsed.config.unwrap_or_default()))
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
    pub(super) async fn list_images(&self) -> Result<Vec<Image>, RuntimeError> {
        let request = self.request(ListImagesRequest::default());
        let listed = ImagesClient::new(self.channel()).list(request).await.map_err(self.call_error("list images"))?;
        let mut found = Vec::new();
        for named in listed.into_inner().images {
            found.extend(self.found(named).await?.map(|found| found.image));
        }
        Ok(found)
    }

    pub(super) async fn find_image(&self, reference: &str) -> Result<Option<LocalImage>, RuntimeError> {
        let request = self.request(GetImageRequest { name: full(reference)? });
        match ImagesClient::new(self.channel()).get(request).await {
            Ok(response) => match response.into_inner().image {
                Some(named) => self.found(named).await,
                None => Ok(None),
            },
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(self.call_error("find an image")(status)),
        }
    }

    /// Returns a local image and the digest that its tag had in the registry when it was pulled.
    pub(super) async fn image_with_tag_digest(&self, full_ref: &str) -> Result<Option<(String, Image)>, RuntimeError> {
        let request = self.request(GetImageRequest { name: full_ref.to_owned() });
        let Ok(response) = ImagesClient::new(self.channel()).get(request).await else { return Ok(None) };
        let Some(named) = response.into_inner().image else { return Ok(None) };
        let Some(digest) = named.labels.get(labels::TAG_DIGEST).cloned() else { return Ok(None) };
        Ok(self.found(named).await?.map(|found| (digest, found.image)))
    }

    /// Records the digest that a tag has in its registry.
    pub(super) async fn set_tag_digest(&self, full_ref: &str, digest: &str) -> Result<(), RuntimeError> {
        let update = label_update(full_ref, labels::TAG_DIGEST, digest);
        let result = ImagesClient::new(self.channel()).update(self.request(update)).await;
        result.map(|_| ()).map_err(self.call_error("label an image"))
    }

    pub(super) async fn delete_image(&self, reference: &str) -> Result<(), RuntimeError> {
        let request = self.request(DeleteImageRequest { name: full(reference)?, sync: true, target: None });
        match ImagesClient::new(self.channel()).delete(request).await {
            Err(status) if status.code() != Code::NotFound => Err(self.call_error("remove an image")(status)),
            _ => Ok(()),
        }
    }

    /// Loads an image's details. Returns `None` if its content is incomplete or is for another platform.
    async fn found(&self, named: Named) -> Result<Option<LocalImage>, RuntimeError> {
        let Some(target) = named.target else { return Ok(None) };
        let Some(details) = self.details(&target.digest).await? else { return Ok(None) };
        let (reference, digest) = (named.name, target.digest);
        let image = Image { reference, digest, size: details.size, config: details.config.clone() };
        Ok(Some(LocalImage { image, chain: details.chain.clone() }))
    }

    async fn details(&self, digest: &str) -> Result<Option<Arc<Details>>, RuntimeError> {
        if let Some(known) = self.shared.images.lock().get(digest) {
            return Ok(Some(known.clone()));
        }
        let Some(manifest) = self.content(digest).await? else { return Ok(None) };
        let Ok(manifest) = serde_json::from_slice::<Manifest>(&manifest) else { return Ok(None) };
        let Some(config) = self.content(&manifest.config.digest).await? else { return Ok(None) };
        let Ok(config) = serde_json::from_slice::<Configuration>(&config) else { return Ok(None) };
        let details = Arc::new(Details {
            chain: chains(&config.rootfs.diff_ids).pop().unwrap_or_default(),
            size: manifest.layers.iter().map(|layer| layer.size).sum(),
            config: image_config(config.config.unwrap_or_default()),
        });
        let mut cache = self.shared.images.lock();
        if cache.len() >= CACHE_IMAGES_MAX {
            cache.clear();
        }
        cache.insert(digest.to_owned(), details.clone());
        Ok(Some(details))
    }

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
                Ok(Some(_)) => return Ok(None),
                Ok(None) => return Ok(Some(content)),
                Err(status) if status.code() == Code::NotFound => return Ok(None),
                Err(status) => return Err(self.call_error("read content")(status)),
            }
        }
    }
}

fn image_config(run: ExecConfig) -> ImageConfig {
    ImageConfig {
        entrypoint: run.entrypoint.unwrap_or_default(),
        command: run.cmd.unwrap_or_default(),
        env: run.env.unwrap_or_default(),
        working_dir: run.working_dir.unwrap_or_default(),
        user: run.user.unwrap_or_default(),
        stop_signal: run.stop_signal.filter(|signal| !signal.is_empty()),
    }
}

/// Returns the request that sets one label of an image.
fn label_update(full_ref: &str, key: &str, value: &str) -> UpdateImageRequest {
    let labels = HashMap::from([(key.to_owned(), value.to_owned())]);
    // The mask excludes the target, but containerd 2 panics if there is none.
    let target = Some(Descriptor::default());
    let image = Some(Named { name: full_ref.to_owned(), labels, target, ..Named::default() });
    let update_mask = Some(FieldMask { paths: vec![format!("labels.{key}")] });
    UpdateImageRequest { image, update_mask, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_update_has_a_target_that_its_mask_excludes() {
        let update = label_update("example.com/app:1", "key", "value");
        assert!(update.image.unwrap().target.is_some());
        assert_eq!(update.update_mask.unwrap().paths, ["labels.key"]);
    }

    fn check(reference: &str, expect: Option<&str>) {
        assert_eq!(full(reference).ok().as_deref(), expect, "{reference}");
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
