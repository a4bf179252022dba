//! The fields of a pod whose default is not zero or empty. Read them here, because a view knows no defaults.

use api_views::{Pod, Probe};

use super::RestartPolicy;

const GRACE_PERIOD_SECONDS: i64 = 30;
const PROBE_PERIOD_SECONDS: i64 = 10;
const PROBE_FAILURE_THRESHOLD: i64 = 3;
const FILE_MODE: u32 = 0o644;

/// Returns whether the pod uses the host's user namespace.
#[must_use]
pub fn host_users(pod: &Pod) -> bool {
    pod.spec().host_users_opt().unwrap_or(true)
}

/// Returns whether containers get environment variables for the Services of their namespace.
pub(crate) fn enable_service_links(pod: &Pod) -> bool {
    pod.spec().enable_service_links_opt().unwrap_or(true)
}

/// Returns the policy for containers that do not set one.
pub(crate) fn restart_policy(pod: &Pod) -> RestartPolicy {
    RestartPolicy::parse(pod.spec().restart_policy()).unwrap_or(RestartPolicy::Always)
}

/// Returns the time between the stop signal and SIGKILL.
pub(crate) fn grace_period_seconds(pod: &Pod) -> i64 {
    pod.spec().termination_grace_period_seconds_opt().unwrap_or(GRACE_PERIOD_SECONDS)
}

/// Returns the time between two runs of a probe, which is at least 1.
pub(crate) fn probe_period_seconds(probe: &Probe) -> i64 {
    probe.period_seconds_opt().unwrap_or(PROBE_PERIOD_SECONDS).max(1)
}

/// Returns the timeout of a probe, which is at least 1.
pub(crate) fn probe_timeout_seconds(probe: &Probe) -> i64 {
    probe.timeout_seconds().max(1)
}

/// Returns how many consecutive successes make a probe pass, which is at least 1.
pub(crate) fn probe_success_threshold(probe: &Probe) -> i64 {
    probe.success_threshold().max(1)
}

/// Returns how many consecutive failures make a probe fail, which is at least 1.
pub(crate) fn probe_failure_threshold(probe: &Probe) -> i64 {
    probe.failure_threshold_opt().unwrap_or(PROBE_FAILURE_THRESHOLD).max(1)
}

/// Returns the mode of a generated file, given its `mode` or the volume's `defaultMode`. Zero is a valid mode.
pub(crate) fn file_mode(mode: Option<i64>) -> u32 {
    mode.and_then(|mode| u32::try_from(mode).ok()).unwrap_or(FILE_MODE)
}
