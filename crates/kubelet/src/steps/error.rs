//! The failures of steps. Users see their messages in Events and container statuses.

use std::io;
use std::path::PathBuf;

use api_common::ApiError;
use container_runtime::{PullError, RuntimeError};
use kubelet_core::observed::start_error;
use kubelet_core::step::START_INTERRUPTED;

use crate::network::cni::CniError;
use crate::network::{NetworkError, error_chain};
use crate::plugins::csi::OperationError;
use crate::plugins::devices::AllocationError;
use crate::plugins::devices::cdi::CdiError;
use crate::plugins::dra::DraError;
use crate::runtime::security_profiles::ProfileError;
use crate::volumes::nfs::NfsError;
use crate::volumes::tokens::TokenError;

pub(super) const POLICIES_NOT_LOADED: &str = "the data plane has not loaded the network policies";

/// Why a step failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error("the pod is gone")]
    PodGone,
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    Io(#[from] io::Error),

    #[error("{}", describe_runtime_error(.0))]
    Runtime(#[from] RuntimeError),
    #[error("failed to get runtime class {name:?}: {cause}")]
    RuntimeClass { name: String, cause: ApiError },
    #[error("container {container:?} has not been created")]
    NotCreated { container: String },
    #[error("attempting to set pod memory limit ({limit}) below current usage ({used})")]
    LimitBelowUsage { limit: i64, used: i64 },
    #[error("can't set `spec.hostUsers: false`, runtime does not support user namespaces: {reason}")]
    NoUserNamespaces { reason: String },
    #[error(transparent)]
    Profile(#[from] ProfileError),

    /// One error for each login that was tried.
    #[error("{}", describe_pull_errors(.0))]
    Pull(Vec<PullError>),
    #[error(
        "failed to pull and unpack image {reference:?}: no space left on device above the node's evictionHard \
         threshold; free disk space on the node"
    )]
    NoSpaceForImage { reference: String },
    #[error("image {reference:?} is not present with pull policy of Never")]
    NeverPull { reference: String },

    #[error("{POLICIES_NOT_LOADED}: run `mesh check` on the node")]
    PoliciesNotLoaded,
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error(transparent)]
    Cni(#[from] CniError),

    #[error("MountVolume.SetUp failed for volume {volume:?} : {cause}")]
    VolumeSetUp { volume: String, cause: Box<StepError> },
    #[error("volume {volume:?} works, but node agents cannot see it in {dir:?}: {cause}")]
    VolumeExport { volume: String, dir: PathBuf, cause: io::Error },
    #[error("{reason}")]
    Fenced { reason: String },
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Nfs(#[from] NfsError),
    #[error(transparent)]
    Csi(#[from] OperationError),

    #[error(transparent)]
    Devices(#[from] AllocationError),
    #[error(transparent)]
    Claims(#[from] DraError),
    #[error(transparent)]
    Cdi(#[from] CdiError),
}

fn describe_runtime_error(error: &RuntimeError) -> String {
    match error {
        RuntimeError::Start { message } => start_error(message),
        RuntimeError::Interrupted(_) => START_INTERRUPTED.to_owned(),
        other => error_chain(other),
    }
}

fn describe_pull_errors(errors: &[PullError]) -> String {
    let mut messages: Vec<_> = errors.iter().map(|error| error_chain(error)).collect();
    messages.dedup();

    let joined = messages.join(", ");
    if messages.len() > 1 { format!("[{joined}]") } else { joined }
}
