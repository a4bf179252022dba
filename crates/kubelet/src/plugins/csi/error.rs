//! The errors of CSI volumes. Their messages match upstream, so that users can search for them.

use std::io;

use api_common::ApiError;
use kubelet_core::volume::{EXPANSION_FAILED, UnsupportedMode};
use tokio::sync::watch;
use tokio::task::JoinError;
use tonic::Status;

use crate::plugins::grpc::client::format_status;
use crate::volumes::tokens::TokenError;

/// The operation that failed for a volume.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OperationError {
    #[error("MountVolume.SetUp failed for volume {volume:?} : {cause}")]
    SetUp { volume: String, cause: CsiError },
    #[error("MountVolume.MountDevice failed for volume {volume:?} : {cause}")]
    Stage { volume: String, cause: CsiError },
    #[error("MountVolume.Setup failed while expanding volume for volume {volume:?} : {cause}")]
    ExpandAtMount { volume: String, cause: CsiError },
    #[error("{EXPANSION_FAILED} for volume {volume:?} : {cause}")]
    ExpandInUse { volume: String, cause: CsiError },
    #[error("UnmountVolume.TearDown failed for volume {volume:?} : {cause}")]
    TearDown { volume: String, cause: CsiError },
    #[error(transparent)]
    Panic(#[from] JoinError),
}

/// The cause of an [`OperationError`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum CsiError {
    #[error("the pod no longer needs the volume")]
    NotNeeded,
    #[error("the pod is gone")]
    PodGone,

    #[error("kubernetes.io/csi: mounter.SetUpAt failed to get CSI client: {0}")]
    NoDriverToMount(DriverNotFound),
    #[error("kubernetes.io/csi: Unmounter.TearDownAt failed to get CSI client: {0}")]
    NoDriverToUnmount(DriverNotFound),
    #[error(transparent)]
    NoDriverToUnstage(DriverNotFound),
    #[error(transparent)]
    UnsupportedMode(#[from] UnsupportedMode),
    #[error("{}", format_status(.0))]
    Rpc(#[from] Status),
    #[error("Expander.NodeExpand failed to expand the volume : {}", format_status(.0))]
    Expand(Status),

    #[error("timed out waiting for the condition: the volume is not attached to this node")]
    AttachTimeout,
    #[error("failed to get volume attachment [id={name}]: {cause}")]
    FetchAttachment { name: String, cause: ApiError },
    #[error("volume attachment is being deleted")]
    AttachmentDeleted,
    #[error("volume attachment {name} is not attached")]
    NotAttached { name: String },

    #[error("fetching {field} {secret} failed: {cause}")]
    FetchSecret { field: &'static str, secret: String, cause: ApiError },
    #[error("applyFSGroup failed for vol {handle}: {cause}")]
    FsGroup { handle: String, cause: io::Error },
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    KubeletStopped(#[from] watch::error::RecvError),
    #[error(transparent)]
    Panic(#[from] JoinError),
}

#[derive(Debug, thiserror::Error)]
#[error("driver name {name} not found in the list of registered CSI drivers")]
pub(crate) struct DriverNotFound {
    pub(super) name: String,
}
