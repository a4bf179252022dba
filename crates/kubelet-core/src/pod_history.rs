//! Per-pod state that survives kubelet restarts. [`PodHistory`] is checkpointed as a small JSON file next to the pod's
//! volumes.

mod clock;

use std::collections::BTreeMap;
use std::time::Duration;

use api_json::Value;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::probe::{ProbeKind, State};
use crate::resize::Resources;
use crate::text::later;

/// Delay after a step's first failure. It doubles with each further failure.
const RETRY_FIRST: Duration = Duration::from_secs(1);

/// How often the retry delay doubles at most.
const RETRY_DOUBLINGS_MAX: u32 = 8;

/// Maximum retry delay. It is short so that a pod recovers soon after the cause is fixed.
pub(crate) const RETRY_MAX: Duration = Duration::from_secs(10);

/// The checkpointed state of one pod. The default value describes a new pod.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodHistory {
    /// When this node first saw the pod. Reported as `startTime`.
    pub first_seen: Option<Timestamp>,
    /// [`Self::first_seen`] on the present clock, which may have stepped since. The active deadline counts from it.
    #[serde(skip)]
    pub active_since: Option<Timestamp>,
    /// The sum of the clock's steps that the deadlines already reflect.
    #[serde(skip)]
    pub clock_shift: Option<SignedDuration>,
    /// State by container name.
    pub containers: BTreeMap<String, ContainerHistory>,
    /// Pull backoff by image reference.
    pub images: BTreeMap<String, Backoff>,
    /// Backoff of other failed steps: `volume/<name>`, `sandbox`, `teardown`, `container/<name>`, `start/<name>`.
    #[serde(rename = "lanes")]
    pub step_backoffs: BTreeMap<String, Backoff>,
    /// Set once the pod is terminating.
    pub ending: Option<PodTermination>,
    /// The lowest attempt number for the next sandbox.
    pub sandboxes: u32,
    /// Set if the kubelet has failed the pod permanently.
    #[serde(rename = "verdict")]
    pub failure: Option<PodFailure>,
    /// The most recently computed status.
    pub last_status: Option<Value>,
    /// The sandbox attempt in which all init containers succeeded.
    pub initialized: Option<u32>,
    /// Whether the volumes have been torn down.
    pub torn_down: bool,
    /// Whether the pod's deletion has been confirmed to the API server.
    pub confirmed: bool,
    /// Resources allocated to each container, by name. See [`crate::resize`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub allocated: BTreeMap<String, Resources>,
    /// During a resize, the last allocation that was applied completely.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub actuated: Option<BTreeMap<String, Resources>>,
    /// During a resize, the limits to which the pod cgroup has been widened.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub widened: Option<CgroupLimits>,
    /// The pod generation for which a resize has started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resizing: Option<i64>,
    /// Whether all containers are being restarted (`RestartAllContainers`).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restarting: bool,
}

/// The resizable limits of a pod cgroup. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CgroupLimits {
    /// CPU time per period, in microseconds.
    pub cpu_quota: Option<i64>,
    /// The memory limit in bytes.
    pub memory_bytes_max: Option<i64>,
}

impl CgroupLimits {
    /// Returns the higher limit for each resource. `None` means unlimited, and so is the highest.
    pub(crate) fn max(self, other: Self) -> Self {
        let max = |left: Option<i64>, right: Option<i64>| Some(left?.max(right?));
        Self {
            cpu_quota: max(self.cpu_quota, other.cpu_quota),
            memory_bytes_max: max(self.memory_bytes_max, other.memory_bytes_max),
        }
    }
}

/// The checkpointed state of one container.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContainerHistory {
    /// The lowest number for the next attempt.
    pub attempts: u32,
    /// The first attempt after the last restart of all containers. Earlier attempts are ignored.
    #[serde(skip_serializing_if = "is_first")]
    pub since: u32,
    /// The attempt whose start was interrupted. It is replaced under any restart policy, because it never ran.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interrupted: Option<u32>,
    /// The restart backoff.
    pub restarts: Backoff,
    /// The waiting reason and message, if the container cannot be created now.
    pub waiting: Option<(String, String)>,
    /// When an Event last reported the waiting reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "toldAt")]
    pub reported_at: Option<Timestamp>,
    /// The latest attempt for which the image was pulled under policy `Always`.
    pub pulled_for: Option<u32>,
    /// Termination messages of the latest attempts, by attempt.
    pub messages: BTreeMap<u32, String>,
    /// A pending stop of one attempt while the pod keeps running.
    pub stop: Option<ContainerStop>,
    /// The attempt whose preStop hook has finished.
    pub hook_done: Option<u32>,
    /// The attempt whose postStart hook has succeeded, or was lost in a kubelet restart.
    pub started_hook: Option<u32>,
    /// The state of each probe.
    pub probes: BTreeMap<ProbeKind, State>,
    /// The attempt for which a `Killing` Event was recorded.
    #[serde(rename = "killingTold")]
    pub killing_reported: Option<u32>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes the field by reference")]
const fn is_first(attempt: &u32) -> bool {
    *attempt == 0
}

/// A request to stop a container while its pod keeps running.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContainerStop {
    /// The attempt to stop.
    pub attempt: u32,
    /// When the container is killed.
    pub deadline: Timestamp,
    /// The human-readable reason.
    pub message: String,
    /// Whether the container starts again whatever its exit code.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restart: bool,
}

/// Exponential backoff state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Backoff {
    /// Consecutive failures.
    pub failures: u32,
    /// When the last failure happened.
    pub last_at: Option<Timestamp>,
    /// The earliest time for a retry.
    pub until: Option<Timestamp>,
    /// The last error message.
    pub message: String,
    /// Whether an Event has reported the backoff.
    #[serde(rename = "told")]
    pub reported: bool,
}

impl Backoff {
    /// Records a failure and doubles the delay, up to `max_delay`.
    pub(crate) fn record_failure(&mut self, message: &str, now: Timestamp, max_delay: Duration) {
        let delay = exponential_delay(RETRY_FIRST, self.failures.min(RETRY_DOUBLINGS_MAX), max_delay);

        *self = Self {
            failures: self.failures.saturating_add(1),
            last_at: Some(now),
            until: Some(later(now, delay)),
            message: message.to_owned(),
            reported: true,
        };
    }

    /// Returns when the backoff ends, or `None` if a retry is allowed now.
    pub(crate) fn active_until(&self, now: Timestamp) -> Option<Timestamp> {
        self.until.filter(|until| *until > now)
    }
}

/// Doubles `first` the given number of times, up to `max_delay`.
pub(crate) fn exponential_delay(first: Duration, doublings: u32, max_delay: Duration) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(doublings)).min(max_delay)
}

/// The timing of a pod's termination.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodTermination {
    /// When termination started.
    pub since: Timestamp,
    /// When the remaining containers are killed.
    pub deadline: Timestamp,
    /// The grace period behind the deadline, in seconds.
    pub grace_seconds: i64,
}

/// A permanent pod failure that overrides the container states.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodFailure {
    /// `status.reason`, such as `DeadlineExceeded`.
    pub reason: String,
    /// `status.message`.
    pub message: String,
}
