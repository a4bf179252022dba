//! The names and manifests of images that are pushed to the cluster instead of a registry.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::go_json;
use crate::reference::{self, ParseError};
use crate::spec::{Descriptor, Manifest, sha256};

/// The registry name of pushed images. It is never contacted. `.internal` is reserved for private use, so a pushed
/// image cannot take the name of a public one.
pub const REGISTRY: &str = "mesh.internal";

/// Maximum size of a manifest or configuration, the same limit as in registries.
pub const JSON_BYTES_MAX: u64 = 4 << 20;

/// Maximum layers of an image. Docker has the same limit.
pub const LAYERS_MAX: usize = 128;

const SHA256_DIGITS: usize = 64;

/// An invalid name, manifest or configuration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Invalid {
    #[error("invalid image name {name:?}: {cause}")]
    Reference { name: String, cause: ParseError },
    #[error("invalid image name {0:?}: an image is pushed under a tag, not a digest")]
    NameHasDigest(String),
    #[error("invalid image name {0:?}: expected {REGISTRY}/NAMESPACE/NAME:TAG")]
    NameFormat(String),
    #[error("{0:?} is not a SHA-256 digest")]
    Digest(String),
    #[error("malformed manifest: {0}")]
    Manifest(String),
    #[error("the image has {0} layers, but must have 1 to {LAYERS_MAX}")]
    LayerCount(usize),
    #[error("the image's configuration is larger than {JSON_BYTES_MAX} bytes")]
    ConfigurationSize,
    #[error("malformed image configuration: {0}")]
    Configuration(String),
    #[error("the image is for {0:?}, not for Linux")]
    Platform(String),
    #[error("the manifest has {listed} layers, but the configuration has {expected}")]
    LayerMismatch { listed: usize, expected: usize },
}

/// The name of a pushed image: `mesh.internal/<namespace>/<repository>:<tag>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushedName {
    /// The Kubernetes namespace whose RBAC rules protect the name.
    pub namespace: String,
    /// The rest of the repository, such as `team/app`.
    pub repository: String,
    /// The tag.
    pub tag: String,
}

impl PushedName {
    /// Parses a reference. Returns `None` if it is not a valid name in [`REGISTRY`]. Also returns its digest, which
    /// takes precedence over the tag.
    pub fn parse(text: &str) -> Option<(Self, Option<String>)> {
        let parsed = reference::parse(text).ok().filter(|parsed| parsed.registry() == REGISTRY)?;
        let (namespace, repository) = parsed.repository().split_once('/')?;

        let tag = parsed.tag().unwrap_or("latest").to_owned();
        let name = Self { namespace: namespace.to_owned(), repository: repository.to_owned(), tag };
        Some((name, parsed.digest().map(str::to_owned)))
    }

    /// Returns the name under which a local image is pushed. Its registry is replaced with [`REGISTRY`] and
    /// `namespace`. A name that is already in [`REGISTRY`] is unchanged.
    ///
    /// # Errors
    /// Fails if the name is invalid or has a digest.
    pub fn of_local(local: &str, namespace: &str) -> Result<Self, Invalid> {
        let parsed = reference::parse(local).map_err(|cause| Invalid::Reference { name: local.to_owned(), cause })?;
        let (Some(tag), None) = (parsed.tag(), parsed.digest()) else {
            return Err(Invalid::NameHasDigest(local.to_owned()));
        };

        let repository = match parsed.registry() {
            REGISTRY => {
                let (name, _) = Self::parse(local).ok_or_else(|| Invalid::NameFormat(local.to_owned()))?;
                return Ok(name);
            }
            "docker.io" => parsed.repository().strip_prefix("library/").unwrap_or(parsed.repository()),
            _ => parsed.repository(),
        };

        Self::new(namespace, &format!("{repository}:{tag}"))
    }

    /// Validates a namespace and a `<repository>:<tag>`.
    ///
    /// # Errors
    /// Fails unless they form a valid reference with a tag and without a digest.
    pub fn new(namespace: &str, name: &str) -> Result<Self, Invalid> {
        let text = format!("{REGISTRY}/{namespace}/{name}");
        match Self::parse(&text) {
            Some((parsed, None)) if parsed.namespace == namespace && parsed.name() == name => Ok(parsed),
            _ => Err(Invalid::NameFormat(text)),
        }
    }

    /// Returns the name within the namespace, `<repository>:<tag>`.
    pub fn name(&self) -> String {
        format!("{}:{}", self.repository, self.tag)
    }
}

impl fmt::Display for PushedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{REGISTRY}/{}/{}:{}", self.namespace, self.repository, self.tag)
    }
}

/// Returns whether a reference names [`REGISTRY`], even if the rest of it is invalid.
pub fn is_pushed(reference: &str) -> bool {
    reference.split_once('/').is_some_and(|(registry, _)| registry == REGISTRY)
}

/// A SHA-256 digest, `sha256:` and 64 lowercase hex digits. It is therefore safe in a file name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Digest(String);

impl Digest {
    /// Returns the digest with its `sha256:` prefix.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the hex digits.
    pub fn hex(&self) -> &str {
        self.0.trim_start_matches("sha256:")
    }

    /// Hashes `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Self(sha256(bytes))
    }
}

impl TryFrom<String> for Digest {
    type Error = Invalid;

    fn try_from(text: String) -> Result<Self, Invalid> {
        let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        match text.strip_prefix("sha256:") {
            Some(hex) if hex.len() == SHA256_DIGITS && hex.bytes().all(is_digit) => Ok(Self(text)),
            _ => Err(Invalid::Digest(text)),
        }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A manifest, configuration or layer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Blob {
    /// The digest of its bytes.
    pub digest: Digest,
    /// Its size in bytes.
    pub size: u64,
}

/// The blobs that a manifest refers to.
#[derive(Debug, PartialEq, Eq)]
pub struct ManifestBlobs {
    /// The image configuration.
    pub config: Blob,
    /// The layers, from the bottom up.
    pub layers: Vec<Blob>,
}

#[derive(Deserialize)]
struct Configuration {
    architecture: String,
    os: String,
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Vec<Digest>,
}

impl ManifestBlobs {
    /// Parses an image manifest.
    ///
    /// # Errors
    /// Fails if it is malformed or exceeds a limit.
    pub fn parse(manifest: &[u8]) -> Result<Self, Invalid> {
        let manifest: Manifest = go_json::from_slice(manifest).map_err(|error| Invalid::Manifest(error.to_string()))?;
        if !(1..=LAYERS_MAX).contains(&manifest.layers.len()) {
            return Err(Invalid::LayerCount(manifest.layers.len()));
        }
        if manifest.config.size > JSON_BYTES_MAX {
            return Err(Invalid::ConfigurationSize);
        }

        let blob = |descriptor: Descriptor| Ok(Blob { digest: descriptor.digest.try_into()?, size: descriptor.size });
        let layers = manifest.layers.into_iter().map(blob).collect::<Result<_, Invalid>>()?;
        Ok(Self { config: blob(manifest.config)?, layers })
    }

    /// Validates the image's configuration and returns its architecture.
    ///
    /// # Errors
    /// Fails if the configuration is malformed, is not for Linux, or has a different number of layers.
    pub fn architecture(&self, config: &[u8]) -> Result<String, Invalid> {
        const NAME_BYTES_MAX: usize = 32;

        let Configuration { architecture, os, rootfs } =
            go_json::from_slice(config).map_err(|error| Invalid::Configuration(error.to_string()))?;
        if os != "linux" || !(1..=NAME_BYTES_MAX).contains(&architecture.len()) {
            return Err(Invalid::Platform(format!("{os}/{architecture}")));
        }
        if self.layers.len() != rootfs.diff_ids.len() {
            return Err(Invalid::LayerMismatch { listed: self.layers.len(), expected: rootfs.diff_ids.len() });
        }

        Ok(architecture)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_names_move_into_the_namespace() {
        let check = |local: &str, expected: Result<&str, &str>| match (PushedName::of_local(local, "dev"), expected) {
            (Ok(name), Ok(expected)) => {
                assert_eq!(name.to_string(), expected);
                assert_eq!(PushedName::parse(expected), Some((name, None)));
            }
            (Err(error), Err(expected)) => assert!(error.to_string().contains(expected), "{error}"),
            (got, _) => panic!("{local}: {got:?}"),
        };

        check("app", Ok("mesh.internal/dev/app:latest"));
        check("docker.io/library/app:1", Ok("mesh.internal/dev/app:1"));
        check("localhost/app:1", Ok("mesh.internal/dev/app:1"));
        check("registry.k8s.io/sig-storage/csi:1", Ok("mesh.internal/dev/sig-storage/csi:1"));
        check("mesh.internal/prod/app:1", Ok("mesh.internal/prod/app:1"));
        check("mesh.internal/app:1", Err("NAMESPACE"));
        check("App", Err("invalid image name"));
        check(&format!("app:1@{}", Digest::of(b"")), Err("not a digest"));
    }

    #[test]
    fn a_name_has_one_spelling_and_stays_in_its_namespace() {
        for (namespace, name) in [("a/b", "app:1"), ("", "app:1"), ("a", "../b/app:1"), ("a", "app"), ("a", "/x:1")] {
            assert!(PushedName::new(namespace, name).is_err(), "{namespace} {name}");
        }

        assert!(is_pushed("mesh.internal/x") && !is_pushed("mesh.internal.test/a/x") && !is_pushed("mesh.internal"));
    }

    #[test]
    fn digest_cannot_be_a_path() {
        let parse = |text: &str| serde_json::from_value::<Digest>(text.into()).is_ok();
        assert!(parse(Digest::of(b"").as_str()));
        assert!(!parse(&format!("sha256:../{}", "0".repeat(61))) && !parse(&format!("sha256:{}", "A".repeat(64))));
    }
}
