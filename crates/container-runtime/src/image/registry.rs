//! A registry client that fetches manifests and blobs. Pushing is not supported.
//!
//! Mirrors are tried before the registry itself, as configured in [`sources`]. If one fails, the next is tried.
//!
//! See <https://github.com/opencontainers/distribution-spec/blob/main/spec.md>.

pub(crate) mod challenge;
mod download;
mod error;
mod hosts;
pub(crate) mod k3s;
mod repository;
pub(crate) mod sources;
#[cfg(test)]
mod tests;
mod tls;
mod token;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use image_format::reference::Reference;

use self::repository::{Repository, Resource};
use crate::{BlobStream, Credentials, PullError, RegistrySources};
use image_format::go_json;
use image_format::spec::{Descriptor, Index, Manifest, has_digest, sha256};

/// Maximum size of a manifest, configuration or token, the same limit as in registries.
const JSON_BYTES_MAX: usize = 4 << 20;

/// The timeout for reading one of them.
const JSON_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum depth of nested indexes.
const DEPTH_MAX: usize = 4;

/// An image for this platform, without its layers.
#[derive(Debug)]
pub(crate) struct ResolvedImage {
    /// The digest that the tag refers to: that of an index, or else of the manifest.
    pub(crate) repo_digest: String,
    pub(crate) manifest: Manifest,
    pub(crate) manifest_bytes: Bytes,
    pub(crate) config_bytes: Bytes,
}

/// The credentials that a pull presents.
#[derive(Clone, Copy)]
pub(crate) enum Identity<'a> {
    Anonymous,
    /// Each host gets the credentials that the node has for it, if any.
    Node,
    /// The registry and its mirrors get these credentials, as in containerd. A mirror first gets the node's, if any.
    Given(&'a Credentials),
}

/// A client for one pull.
pub(crate) struct Registry {
    repository: Arc<Repository>,
    full_ref: String,
}

impl Registry {
    /// Creates a client for an image's repository. It sends no request yet.
    pub(crate) fn of(
        reference: &Reference,
        identity: Identity<'_>,
        sources: &RegistrySources,
    ) -> Result<Self, PullError> {
        let full_ref = reference.to_string();

        match Repository::new(reference, identity, sources) {
            Ok(repository) => Ok(Self { repository: Arc::new(repository), full_ref }),
            Err(error) => Err(PullError::Unreachable { reference: full_ref, reason: error.to_string() }),
        }
    }

    /// Resolves a tag to its current digest with a HEAD request, which does not count toward rate limits.
    pub(crate) async fn digest(&self, name: &str) -> Option<String> {
        let response = self.repository.request(Resource::ManifestHead(name)).await.ok()?;
        response.headers().get("docker-content-digest")?.to_str().ok().map(str::to_owned)
    }

    /// Resolves a tag or digest through any indexes.
    pub(crate) async fn resolve(&self, name: &str) -> Result<ResolvedImage, PullError> {
        let result = self.follow_indexes(name).await;

        // A mirror can also fail with a successful response, such as a sign-in page.
        match (result, self.repository.serving_mirror.lock().clone()) {
            (Err(error @ PullError::Unusable { .. }), Some(mirror)) => {
                Err(error::with_mirrors(error, format!("the response came from mirror {mirror}")))
            }
            (result, _) => result,
        }
    }

    async fn follow_indexes(&self, name: &str) -> Result<ResolvedImage, PullError> {
        let mut bytes = self.read(Resource::Manifest(name)).await?;
        let repo_digest = sha256(&bytes);

        for _ in 0..DEPTH_MAX {
            // A response's media type is not consulted. A document that is not an index must be a manifest.
            let Ok(index) = go_json::from_slice::<Index>(&bytes) else {
                let manifest = self.parse_manifest(&bytes)?;
                let config_bytes = self.read(Resource::Blob { digest: &manifest.config.digest, offset: 0 }).await?;
                return Ok(ResolvedImage { repo_digest, manifest, manifest_bytes: bytes, config_bytes });
            };

            let entry = index.select().ok_or_else(|| PullError::Platform { reference: self.full_ref.clone() })?;
            self.check_digest_syntax(&entry)?;
            bytes = self.read(Resource::Manifest(&entry.digest)).await?;
        }

        Err(self.unusable("its index is nested too deeply".to_owned()))
    }

    /// Streams a layer, resuming after interruptions. The caller verifies its digest.
    pub(crate) async fn layer(&self, layer: &Descriptor) -> Result<BlobStream, PullError> {
        download::start(self.repository.clone(), layer.clone()).await.map_err(|error| error.for_image(&self.full_ref))
    }

    pub(crate) fn unusable(&self, reason: String) -> PullError {
        PullError::Unusable { reference: self.full_ref.clone(), reason }
    }

    fn parse_manifest(&self, bytes: &[u8]) -> Result<Manifest, PullError> {
        let manifest: Manifest = go_json::from_slice(bytes)
            .map_err(|error| self.unusable(format!("not an OCI or Docker schema 2 manifest: {error}")))?;

        manifest.layers.iter().chain([&manifest.config]).try_for_each(|blob| self.check_digest_syntax(blob))?;
        Ok(manifest)
    }

    /// Rejects a descriptor with a malformed digest. A digest becomes part of a URL, where other text could name a tag
    /// or another repository.
    fn check_digest_syntax(&self, descriptor: &Descriptor) -> Result<(), PullError> {
        if image_format::reference::is_digest(&descriptor.digest) {
            return Ok(());
        }

        Err(self.unusable(format!("{:?} is not a valid digest", descriptor.digest)))
    }

    /// Fetches a JSON document, and verifies it if it was requested by digest.
    async fn read(&self, resource: Resource<'_>) -> Result<Bytes, PullError> {
        let bytes = self.repository.read(resource).await.map_err(|error| error.for_image(&self.full_ref))?;

        match resource.digest() {
            Some(digest) if !has_digest(&bytes, digest) => {
                Err(self.unusable(format!("{digest} arrived as {}: it was changed in transit", sha256(&bytes))))
            }
            _ => Ok(bytes),
        }
    }
}
