//! The reasons why a volume's desired state cannot be computed.

#![expect(missing_docs, reason = "the messages describe the variants")]

use api::gotext::quote;

use crate::env::EnvError;

/// The reason why a volume cannot be set up yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VolumeError {
    /// A referenced object has not been fetched yet. Plan again once it has.
    #[error("waiting for {0}")]
    Waiting(String),
    #[error("{kind} {} not found", quote(.name))]
    ObjectNotFound { kind: &'static str, name: String },
    #[error("configmap references non-existent config key: {0}")]
    ConfigMapKeyNotFound(String),
    #[error("references non-existent secret key: {0}")]
    SecretKeyNotFound(String),
    #[error("combination of signerName and labelSelector matched zero ClusterTrustBundles")]
    NoTrustBundle,
    #[error("credential bundle is not issued yet: {0}")]
    NoCertificate(String),
    #[error(transparent)]
    DownwardApi(EnvError),
    #[error("medium {}: {cause}", quote(.medium))]
    Medium { medium: String, cause: MediumError },
    #[error("error processing PVC {claim}: {cause}")]
    Claim { claim: String, cause: ClaimError },
    #[error("no volume plugin matched: this node has no driver for this kind of volume")]
    NoDriver,
    #[error("volume {0} has volumeMode Block, but is specified in volumeMounts")]
    BlockAsMount(String),
    #[error("volume {0} has volumeMode Filesystem, but is specified in volumeDevices")]
    FilesystemAsDevice(String),
    #[error(
        "volume {} has volumeMode Block, which is supported only for local volumes and external CSI drivers",
        quote(.0)
    )]
    BlockUnsupported(String),
    #[error("volume {} is now on node {node}", quote(.volume))]
    Moved { volume: String, node: String },
    #[error("volume {} is being restored; see the events of its claim", quote(.0))]
    Restoring(String),
}

/// The reason why a pod cannot use a PersistentVolumeClaim.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    #[error("PVC {claim} was not created for pod {pod} (pod is not owner)")]
    NotOwned { claim: String, pod: String },
    #[error("PVC is not bound")]
    Unbound,
    #[error("PV {0} is bound to another claim")]
    BoundElsewhere(String),
}

/// The reason why `emptyDir.medium` is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MediumError {
    #[error("unknown storage medium; use Memory or HugePages, or omit it for the disk")]
    Unknown,
    #[error("the pod requests no such huge pages")]
    NotRequested,
    #[error("the pod requests several page sizes; name one, such as HugePages-2Mi")]
    AmbiguousPageSize,
}
