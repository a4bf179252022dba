//! The volumes of a pod spec. A volume of an unsupported type has no source set.

use std::collections::BTreeMap;

use api::kinds::pod::ephemeral_claim;
use api::quantity::Quantity;
use api_json::Value;
use serde::Deserialize;

use super::{FieldRef, ObjectRef, ResourceFieldRef};

/// A volume. At most one source is set.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Volume {
    /// Name.
    pub name: String,
    /// An initially empty directory.
    pub empty_dir: Option<EmptyDir>,
    /// A path on the node.
    pub host_path: Option<HostPath>,
    /// Keys of a ConfigMap.
    pub config_map: Option<ConfigMapSource>,
    /// Keys of a Secret.
    pub secret: Option<SecretSource>,
    /// Fields of the pod.
    #[serde(rename = "downwardAPI")]
    pub downward_api: Option<DownwardSource>,
    /// Several sources in one directory.
    pub projected: Option<Projected>,
    /// The contents of an OCI image.
    pub image: Option<ImageSource>,
    /// An NFS export.
    pub nfs: Option<NfsSource>,
    /// An inline CSI volume.
    pub csi: Option<CsiSource>,
    /// The volume that a PersistentVolumeClaim is bound to.
    pub persistent_volume_claim: Option<ClaimSource>,
    /// A generic ephemeral volume, whose claim is created and deleted with the pod.
    pub ephemeral: Option<Value>,
}

impl Volume {
    /// Returns whether the kubelet writes the volume's files.
    #[must_use]
    pub fn has_generated_files(&self) -> bool {
        self.config_map.is_some() || self.secret.is_some() || self.downward_api.is_some() || self.projected.is_some()
    }

    /// Returns the name of the volume's claim in the pod named `pod`.
    #[must_use]
    pub fn claim_name(&self, pod: &str) -> Option<String> {
        if let Some(source) = &self.persistent_volume_claim {
            Some(source.claim_name.clone())
        } else if self.ephemeral.is_some() {
            Some(ephemeral_claim(pod, &self.name))
        } else {
            None
        }
    }
}

/// `image`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ImageSource {
    /// The image reference.
    pub reference: String,
    /// `Always`, `Never` or `IfNotPresent`.
    pub pull_policy: String,
}

/// `nfs`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NfsSource {
    /// The server's hostname or address.
    pub server: String,
    /// The exported path.
    pub path: String,
    /// Mount read-only in all containers.
    pub read_only: bool,
}

/// `csi`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CsiSource {
    /// The driver's name.
    pub driver: String,
    /// Mount read-only in all containers.
    pub read_only: bool,
    /// The filesystem type, if any.
    pub fs_type: String,
    /// Attributes passed to the driver.
    pub volume_attributes: BTreeMap<String, String>,
    /// The Secret passed to `NodePublishVolume`.
    pub node_publish_secret_ref: Option<ObjectRef>,
}

/// `persistentVolumeClaim`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClaimSource {
    /// The claim, in the pod's namespace.
    pub claim_name: String,
    /// Mount read-only in all containers.
    pub read_only: bool,
}

/// `emptyDir`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EmptyDir {
    /// `Memory` or empty.
    pub medium: String,
    /// The size limit, as stored.
    pub size_limit: Option<Value>,
}

impl EmptyDir {
    /// Returns `sizeLimit` if it is set. Zero means no limit.
    #[must_use]
    pub fn limit(&self) -> Option<Quantity> {
        Quantity::from_json(self.size_limit.as_ref()?).ok().filter(|limit| limit.nanos() > 0)
    }
}

/// `hostPath`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HostPath {
    /// The absolute path on the node.
    pub path: String,
    /// The type, such as `DirectoryOrCreate`. Empty skips the check.
    #[serde(rename = "type")]
    pub kind: String,
}

/// Maps a key to a file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct KeyToPath {
    /// The key.
    pub key: String,
    /// The relative file path.
    pub path: String,
    /// The file mode.
    pub mode: Option<u32>,
}

/// `configMap`, as a volume or a projection.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ConfigMapSource {
    /// The ConfigMap's name.
    pub name: String,
    /// The keys to include. Empty means all.
    pub items: Vec<KeyToPath>,
    /// The mode of files that do not set one.
    pub default_mode: Option<u32>,
    /// Whether the ConfigMap may be missing.
    pub optional: bool,
}

/// `secret`, as a volume or a projection. A projection uses the field `name`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SecretSource {
    /// The Secret's name.
    #[serde(alias = "name")]
    pub secret_name: String,
    /// The keys to include. Empty means all.
    pub items: Vec<KeyToPath>,
    /// The mode of files that do not set one.
    pub default_mode: Option<u32>,
    /// Whether the Secret may be missing.
    pub optional: bool,
}

/// `downwardAPI`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DownwardSource {
    /// Files.
    pub items: Vec<DownwardItem>,
    /// The mode of files that do not set one.
    pub default_mode: Option<u32>,
}

/// Maps a pod field or container resource to a file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DownwardItem {
    /// The relative file path.
    pub path: String,
    /// A field of the pod.
    pub field_ref: Option<FieldRef>,
    /// A resource of a container.
    pub resource_field_ref: Option<ResourceFieldRef>,
    /// The file mode.
    pub mode: Option<u32>,
}

/// `projected`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Projected {
    /// The sources. If two have the same path, the later one wins.
    pub sources: Vec<Projection>,
    /// The mode of files that do not set one.
    pub default_mode: Option<u32>,
}

/// One source of a projected volume.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Projection {
    /// Keys of a ConfigMap.
    pub config_map: Option<ConfigMapSource>,
    /// Keys of a Secret.
    pub secret: Option<SecretSource>,
    /// Fields of the pod.
    #[serde(rename = "downwardAPI")]
    pub downward_api: Option<DownwardSource>,
    /// A token of the pod's service account.
    pub service_account_token: Option<TokenSource>,
}

/// `serviceAccountToken`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TokenSource {
    /// The token's audience. Defaults to the API server.
    pub audience: String,
    /// The token's lifetime in seconds. Defaults to 3,600.
    pub expiration_seconds: Option<i64>,
    /// The relative file path.
    pub path: String,
}
