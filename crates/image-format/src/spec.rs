//! Image manifests, indexes and configurations. Decode them with [`crate::go_json`].
//!
//! See <https://github.com/opencontainers/image-spec>.

mod platform;

use std::collections::{BTreeMap, HashMap};

use container_types::{ImageConfig, hex};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256, Sha384, Sha512};

pub use self::platform::Platform;
pub use self::platform::architecture;

/// The media type of an OCI manifest.
pub const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// An OCI content descriptor.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    /// The blob's type. Empty if it is not stated.
    #[serde(default)]
    pub media_type: String,
    /// The blob's digest, as `ALGORITHM:HEX`.
    pub digest: String,
    /// Zero if it is unknown.
    #[serde(default)]
    pub size: u64,
    /// The platform of an entry of an index.
    #[serde(default, skip_serializing)]
    pub platform: Option<Platform>,
    /// The locations of a layer that the registry may not distribute.
    #[serde(default, skip_serializing)]
    pub urls: Vec<String>,
    #[serde(default, skip_serializing)]
    annotations: HashMap<String, String>,
}

impl Descriptor {
    /// Creates a descriptor with no platform or annotations.
    pub fn new(media_type: &str, digest: String, size: u64) -> Self {
        Self { media_type: media_type.to_owned(), digest, size, ..Self::default() }
    }

    /// Returns the image name of an entry in `index.json`.
    pub fn image_name(&self) -> Option<String> {
        let full = self.annotations.get("io.containerd.image.name");
        // A bare tag is not an image name.
        let reference =
            self.annotations.get("org.opencontainers.image.ref.name").filter(|name| name.contains([':', '/']));
        full.or(reference).cloned()
    }

    /// Returns whether the blob is an OCI index or a Docker manifest list.
    pub fn is_index(&self) -> bool {
        self.media_type.ends_with("index.v1+json") || self.media_type.ends_with("manifest.list.v2+json")
    }

    /// Returns whether a layer holds files. A manifest may also list other blobs as layers, such as signatures.
    pub fn is_filesystem_layer(&self) -> bool {
        self.media_type.contains(".image.layer.") || self.media_type.contains(".image.rootfs.")
    }

    /// Returns how well an index entry suits this host, lower being better, or `None` if the host cannot run it.
    pub fn rank(&self) -> Option<usize> {
        match &self.platform {
            Some(platform) => platform.rank(architecture()),
            None => Some(usize::MAX),
        }
    }
}

/// The manifests of an image for several platforms.
#[derive(Deserialize)]
pub struct Index {
    /// The entries, in the order of preference.
    pub manifests: Vec<Descriptor>,
}

impl Index {
    /// Returns the first of the entries that suit this host best.
    pub fn select(self) -> Option<Descriptor> {
        self.manifests.into_iter().filter(|entry| entry.rank().is_some()).min_by_key(Descriptor::rank)
    }
}

/// An image manifest.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// 1 for the obsolete Docker format, or else 2.
    #[serde(default)]
    pub schema_version: u32,
    /// The manifest's own type. Empty if it is not stated.
    #[serde(default)]
    pub media_type: String,
    /// The image configuration.
    pub config: Descriptor,
    /// The layers, from the lowest.
    #[serde(default)]
    pub layers: Vec<Descriptor>,
}

impl Manifest {
    /// Returns the descriptor of this manifest, given the bytes that it was decoded from.
    pub fn descriptor(&self, bytes: &[u8]) -> Descriptor {
        let media_type = if self.media_type.is_empty() { MANIFEST } else { &self.media_type };
        Descriptor::new(media_type, sha256(bytes), bytes.len() as u64)
    }
}

/// The fields of an image configuration that are used here.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Configuration {
    config: ExecConfig,
    /// The contents of the layers.
    pub rootfs: RootFs,
}

/// The layers that form a container's root file system.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct RootFs {
    /// The digest of each uncompressed layer.
    pub diff_ids: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ExecConfig {
    entrypoint: Vec<String>,
    cmd: Vec<String>,
    env: Vec<String>,
    working_dir: String,
    user: String,
    stop_signal: Option<String>,
    volumes: BTreeMap<String, IgnoredAny>,
}

impl From<Configuration> for ImageConfig {
    fn from(Configuration { config, .. }: Configuration) -> Self {
        Self {
            entrypoint: config.entrypoint,
            command: config.cmd,
            env: config.env,
            working_dir: config.working_dir,
            user: config.user,
            stop_signal: config.stop_signal.filter(|signal| !signal.is_empty()),
            volumes: config.volumes.into_keys().collect(),
        }
    }
}

/// Returns the `sha256:` digest of `bytes`.
pub fn sha256(bytes: &[u8]) -> String {
    format!("sha256:{}", hex(&Sha256::digest(bytes)))
}

/// Returns whether `bytes` have this digest, with any supported algorithm.
pub fn has_digest(bytes: &[u8], digest: &str) -> bool {
    match digest.split_once(':') {
        Some(("sha384", digits)) => hex(&Sha384::digest(bytes)) == digits,
        Some(("sha512", digits)) => hex(&Sha512::digest(bytes)) == digits,
        _ => sha256(bytes) == digest,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::go_json;

    #[test]
    fn reads_configurations_like_go() {
        let json = br#"{"Config": {"cmd": ["a", null], "User": "x", "USER": "y", "Env": null, "WorkingDir": null,
            "Volumes": {"/Data": {}, "/b": null}, "Labels": 7}, "rootfs": {"diff_ids": null}}"#;
        let expected = ImageConfig {
            command: vec!["a".into(), String::new()],
            user: "y".into(),
            volumes: vec!["/Data".into(), "/b".into()],
            ..ImageConfig::default()
        };
        assert_eq!(ImageConfig::from(go_json::from_slice::<Configuration>(json).unwrap()), expected);

        assert!(go_json::from_slice::<Configuration>(b"{\"config\": null, \"author\": \"\xe9\"}").is_ok());
        assert!(go_json::from_slice::<Configuration>(br#"{"config": {"User": 1000}}"#).is_err());
    }

    #[test]
    fn entry_without_a_platform_is_the_last_resort() {
        let index = json!({ "manifests": [
            { "digest": "any", "platform": null, "annotations": null, "urls": null, "mediaType": null },
            { "digest": "attestation", "platform": {} },
            { "digest": "newer", "platform": { "os": "linux", "architecture": architecture(), "variant": "v9" } },
            { "digest": "own", "platform": { "os": "linux", "architecture": architecture(), "variant": null } },
        ] });

        for (count, expected) in [(4, "own"), (3, "any")] {
            let mut index: Index = go_json::from_slice(index.to_string().as_bytes()).unwrap();
            index.manifests.truncate(count);
            assert_eq!(index.select().unwrap().digest, expected);
        }
    }
}
