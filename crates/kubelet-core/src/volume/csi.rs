//! Describes persistent and inline CSI volumes.
//!
//! See <https://github.com/container-storage-interface/spec/blob/master/spec.md>.

use std::collections::BTreeMap;

use api::condition;
use api::quantity::Quantity;
use api_json::{Map, Value};
use api_views::{CSIVolumeSource, PersistentVolume, PersistentVolumeClaim, SecretReference};

use crate::pod_spec::{string_map, strings};

/// A volume that a CSI driver mounts. Driver-wide settings are read from the CSIDriver object at mount time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CsiVolume {
    /// The driver's name.
    pub driver: String,
    /// The volume handle. Empty for an inline volume.
    pub handle: String,
    /// The name of the PersistentVolume, or of the inline volume.
    pub name: String,
    /// `readOnly` of the pod's volume.
    pub read_only: bool,
    /// The filesystem type, if any.
    pub fs_type: String,
    /// The volume attributes passed to the driver.
    pub attributes: BTreeMap<String, String>,
    /// The access modes, such as `ReadWriteOnce`.
    pub access_modes: Vec<String>,
    /// Mount options.
    pub options: Vec<String>,
    /// Whether this is a raw block volume.
    pub is_device: bool,
    /// `OnRootMismatch`: apply `fsGroup` only if the top directory does not have it yet.
    pub on_root_mismatch: bool,
    /// The Secrets for staging, publishing and expanding.
    pub secrets: Secrets,
    /// Set if the volume was expanded but its filesystem was not yet.
    pub expansion: Option<Expansion>,
}

/// References to Secrets, as (namespace, name).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Secrets {
    /// `nodeStageSecretRef`.
    pub stage: Option<(String, String)>,
    /// `nodePublishSecretRef`.
    pub publish: Option<(String, String)>,
    /// `nodeExpandSecretRef`.
    pub expand: Option<(String, String)>,
}

/// A pending node-side volume expansion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expansion {
    /// Namespace and name of the claim.
    pub claim: (String, String),
    /// The volume's new size in bytes.
    pub bytes: i64,
    /// Whether the claim tracks progress in `allocatedResourceStatuses`. Older controllers use only conditions.
    pub tracks_status: bool,
    /// Whether expansion failed before and the claim now requests another size. If it fails again, that size is tried.
    pub is_outdated: bool,
    /// Whether another node that shares the volume already completed the claim's resize. This node only needs to pick
    /// up the new size.
    pub is_reported: bool,
}

/// The prefix of the error when expansion fails for a running pod.
pub const EXPANSION_FAILED: &str = "NodeExpandVolume.NodeExpandVolume failed";

impl CsiVolume {
    /// Returns whether this is an inline volume, which is deleted with its pod.
    #[must_use]
    pub fn is_ephemeral(&self) -> bool {
        self.handle.is_empty()
    }

    /// Describes an inline volume.
    pub(super) fn inline(name: &str, source: &CSIVolumeSource, namespace: &str) -> Self {
        let secret = source.node_publish_secret_ref_opt().filter(|secret| !secret.name().is_empty());
        Self {
            driver: source.driver().to_owned(),
            name: name.to_owned(),
            read_only: source.read_only(),
            fs_type: source.fs_type().to_owned(),
            attributes: string_map(source.volume_attributes()),
            secrets: Secrets {
                publish: secret.map(|secret| (namespace.to_owned(), secret.name().to_owned())),
                ..Secrets::default()
            },
            ..Self::default()
        }
    }

    /// Describes the PersistentVolume of a claim.
    pub(super) fn of(volume: &PersistentVolume, claim: &PersistentVolumeClaim, read_only: bool) -> Self {
        let spec = volume.spec();
        let csi = spec.csi();
        let secret = |secret: &SecretReference| (secret.namespace().to_owned(), secret.name().to_owned());

        Self {
            driver: csi.driver().to_owned(),
            handle: csi.volume_handle().to_owned(),
            name: volume.metadata().name().to_owned(),
            read_only,
            fs_type: csi.fs_type().to_owned(),
            attributes: string_map(csi.volume_attributes()),
            access_modes: strings(spec.access_modes()),
            options: strings(spec.mount_options()),
            is_device: spec.volume_mode() == "Block",
            on_root_mismatch: false,
            secrets: Secrets {
                stage: csi.node_stage_secret_ref_opt().map(secret),
                publish: csi.node_publish_secret_ref_opt().map(secret),
                expand: csi.node_expand_secret_ref_opt().map(secret),
            },
            expansion: expansion(volume, claim),
        }
    }
}

/// Returns the expansion that is left to the node: the claim reports less than the volume's capacity, and the
/// controller has finished its part.
fn expansion(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<Expansion> {
    let status = claim.status();
    let bytes = storage_bytes(volume.spec().capacity())?;
    let is_reported = bytes <= storage_bytes(status.capacity())?;
    let tracks_status = status.allocated_resources().contains_key("storage");
    let resize_status = status.allocated_resource_statuses().get("storage").and_then(Value::as_str).unwrap_or_default();

    let is_nodes_turn = if is_reported {
        resize_status.is_empty() && claim.spec().access_modes().iter().any(|mode| mode == "ReadWriteMany")
    } else {
        !tracks_status || matches!(resize_status, "NodeResizePending" | "NodeResizeInProgress")
    };
    if !is_nodes_turn {
        return None;
    }

    let has_failed = condition::holds(claim.as_value(), "NodeResizeError");
    Some(Expansion {
        claim: (claim.metadata().namespace().to_owned(), claim.metadata().name().to_owned()),
        bytes,
        tracks_status: tracks_status && !is_reported,
        is_reported,
        is_outdated: has_failed && storage_bytes(claim.spec().resources().requests()) != Some(bytes),
    })
}

pub(super) fn storage_bytes(resources: &Map) -> Option<i64> {
    Some(Quantity::from_json(resources.get("storage")?).ok()?.value())
}
