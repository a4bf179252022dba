//! The errors in a kubelet configuration.

use api_json::Value;

use super::{BYTES_MAX, LEASE_SECONDS_MAX, MAX_RESTART_BACKOFF, MIN_RESTART_BACKOFF};
use crate::eviction::thresholds::ThresholdError;
use crate::node::sysctls::PatternError;
use crate::node::user_namespaces::IDS;

/// A part of the configuration that is ignored because it is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ConfigError {
    #[error("the configuration is larger than {BYTES_MAX} bytes")]
    TooLarge,
    #[error("invalid YAML: {0}")]
    Syntax(String),
    #[error("{field}: {value} is not {expected}")]
    Invalid { field: String, value: Value, expected: &'static str },
    #[error("{current} and its former name {former} have different values: remove {former}")]
    FormerNameConflict { current: &'static str, former: &'static str },
    #[error("allowedUnsafeSysctls: {0}")]
    Sysctl(PatternError),
    #[error("evictionHard: {0}")]
    Eviction(ThresholdError),
    #[error("{0}: only cpu, memory and ephemeral-storage can be reserved")]
    NotReservable(String),
    #[error("imageGCLowThresholdPercent: must be less than imageGCHighThresholdPercent")]
    ImageGcThresholds,
    #[error("userNamespaces.idsPerPod: {0} is not a positive multiple of {IDS}")]
    IdsPerPod(Value),
    #[error("containerLogMaxSize: 0 is invalid, the size must be positive")]
    ZeroLogSize,
    #[error("nodeLeaseDurationSeconds: {0} is not between 1 and {LEASE_SECONDS_MAX}")]
    LeaseDuration(Value),
    #[error(
        "crashLoopBackOff.maxContainerRestartPeriod: must be between {MIN_RESTART_BACKOFF:?} and {MAX_RESTART_BACKOFF:?}"
    )]
    RestartBackoff,
    #[error("shutdownGracePeriodCriticalPods: must not be longer than shutdownGracePeriod")]
    CriticalPeriodTooLong,
    #[error("shutdownGracePeriodByPodPriority: cannot be combined with shutdownGracePeriod")]
    ConflictingShutdownPeriods,
    #[error("shutdownGracePeriodByPodPriority: each entry needs a priority and shutdownGracePeriodSeconds")]
    IncompleteShutdownPeriod,
    #[error(r#"podCongestionControl: {0} must be an algorithm name such as `cubic`, or """#)]
    CongestionControl(Value),
}

impl ConfigError {
    pub(crate) fn invalid(field: &str, value: &Value, expected: &'static str) -> Self {
        Self::Invalid { field: field.to_owned(), value: value.clone(), expected }
    }
}
