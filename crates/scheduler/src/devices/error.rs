//! Why a pod cannot get its devices. The messages follow upstream's wording.

/// A problem with one of a pod's ResourceClaims that makes every node infeasible.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClaimError {
    #[error("pod {pod:?}: ResourceClaim not created yet")]
    NotCreated { pod: String },
    #[error("resourceclaim {0:?} not found")]
    NotFound(String),
    #[error("resourceclaim {0:?} is being deleted")]
    BeingDeleted(String),
    #[error("ResourceClaim {claim} was not created for Pod {pod} (Pod is not owner)")]
    NotOwned { claim: String, pod: String },
    #[error("resourceclaim in use")]
    InUse,
    #[error("resource claim {0} is in the process of being allocated")]
    BeingAllocated(String),
    #[error("request {request}: device class {class} does not exist")]
    UnknownClass { request: String, class: String },
}

/// Why a pod's claims cannot be satisfied on a node.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum AllocationError {
    /// An allocated claim's devices are inaccessible from the node or have failed to bind.
    #[error("resourceclaim not available on the node")]
    Unavailable,
    #[error("cannot allocate all claims")]
    NoDevices,
    /// Upstream limits the search with a timeout instead of a step budget.
    #[error("timed out trying to allocate devices")]
    OutOfSteps,
    #[error("device selectors exceeded the cost limit of one scheduling attempt")]
    OverBudget,
    #[error("request {request}: asks for all devices, but resource pool {pool} is {problem}")]
    UnusablePool { request: String, pool: String, problem: PoolProblem },
    #[error("on device {device}: {error}")]
    Selector { device: String, error: SelectorError },
}

impl AllocationError {
    /// Returns whether the error makes the pod unschedulable on the other nodes too.
    pub(super) fn aborts_attempt(&self) -> bool {
        matches!(self, Self::UnusablePool { .. } | Self::Selector { .. })
    }
}

/// Why a pool cannot be allocated from.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum PoolProblem {
    #[error("currently being updated")]
    Incomplete,
    #[error("currently invalid")]
    Invalid,
}

/// Why a selector has no result for a device.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum SelectorError {
    #[error("CEL result could not be converted to bool")]
    NotBoolean,
    #[error("CEL runtime error: {0}")]
    Runtime(String),
}

/// A driver has set a binding failure condition on an allocated device.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("claim {claim} binding failed: reason={reason}, message={message:?}")]
pub struct BindingFailure {
    pub(super) claim: String,
    pub(super) reason: String,
    pub(super) message: String,
}
