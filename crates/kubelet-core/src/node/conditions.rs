//! Computes the Node's status from host information. Capacity and allocatable come from [`super::resources`].
//!
//! See <https://kubernetes.io/docs/reference/node/node-status/>.

use std::time::Duration;

use api::{condition, meta};
use api_json::{Value, json};
use api_views::{NodeCondition, NodeStatus};
use jiff::Timestamp;

use super::host_info::{HostHealth, HostInfo};
use super::{ResourceList, resources};
use crate::eviction_thresholds::Signal;
use crate::text::later;

/// Minimum duration of a pressure condition, to prevent flapping. Same as upstream.
const PRESSURE_MIN: Duration = Duration::from_secs(300);

/// How long a runtime may be unresponsive, for example during an upgrade, before the node is NotReady. Same as
/// upstream.
const RUNTIME_GRACE_PERIOD: Duration = Duration::from_secs(30);

/// How long the host checks must fail before a Ready node is NotReady. They are repeated three times meanwhile.
const HOST_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The conditions that the kubelet owns.
const KUBELET_CONDITIONS: [&str; 4] = ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"];

/// The desired Node status.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodePlan {
    /// `status.capacity`.
    pub capacity: ResourceList,
    /// `status.allocatable`.
    pub allocatable: ResourceList,
    /// All of `status.conditions`, including those that other components own.
    pub conditions: Vec<Value>,
    /// When to plan again because a condition may change.
    pub wake_at: Option<Timestamp>,
}

/// Computes capacity, allocatable and conditions. `status` is the Node's stored status.
#[must_use]
pub fn plan(host: &HostInfo, status: &NodeStatus, now: Timestamp) -> NodePlan {
    let (capacity, allocatable) = resources::lists(host, status);
    let mut plan = NodePlan { capacity, allocatable, ..NodePlan::default() };

    let stored = |kind: &str| status.conditions().iter().find(|condition| condition.type_() == kind);
    let had_disk_pressure = stored("DiskPressure").is_some_and(|condition| condition.status() == "True");
    for pressure in pressures(host, had_disk_pressure) {
        plan.add_pressure(&pressure, stored(pressure.kind), now);
    }
    plan.add_ready(host, stored("Ready"), now);

    let foreign = status.conditions().iter().filter(|condition| !KUBELET_CONDITIONS.contains(&condition.type_()));
    plan.conditions.extend(foreign.map(NodeCondition::to_value));
    plan
}

impl NodePlan {
    /// Schedules the next plan for `at` at the latest.
    fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |scheduled| scheduled.min(at)));
    }

    /// Returns whether a period includes `now`. If so, schedules a plan for its end. A period that begins in the future
    /// was dated by a wrong clock, and is ignored.
    fn waits_out(&mut self, since: Timestamp, period: Duration, now: Timestamp) -> bool {
        let until = later(since, period);
        if !(since..until).contains(&now) {
            return false;
        }

        self.wake(until);
        true
    }

    /// Adds a pressure condition. Once it is true, it stays true for at least `PRESSURE_MIN`.
    fn add_pressure(&mut self, pressure: &Pressure, stored: Option<&NodeCondition>, now: Timestamp) {
        let reported = stored.filter(|condition| condition.status() == "True");
        let reported_since = reported.and_then(|condition| meta::parse_time(condition.last_transition_time()));
        let holds = pressure.holds || reported_since.is_some_and(|since| self.waits_out(since, PRESSURE_MIN, now));

        let cause = if holds { pressure.bad } else { pressure.good };
        self.conditions.push(condition(stored, pressure.kind, holds, cause, now));
    }

    fn add_ready(&mut self, host: &HostInfo, stored: Option<&NodeCondition>, now: Timestamp) {
        let was_ready = stored.is_some_and(|ready| ready.status() == "True");
        let errors = self.readiness_errors(host, was_ready, now);

        let is_ready = errors.is_empty();
        let reason = if is_ready { "KubeletReady" } else { "KubeletNotReady" };
        let message = match errors.as_slice() {
            [] => "kubelet is posting ready status".to_owned(),
            [error] => error.clone(),
            errors => format!("[{}]", errors.join(", ")),
        };

        self.conditions.push(condition(stored, "Ready", is_ready, Cause { reason, message: &message }, now));
    }

    /// Returns the reasons why the node is not Ready.
    fn readiness_errors(&mut self, host: &HostInfo, was_ready: bool, now: Timestamp) -> Vec<String> {
        let mut is_tolerated = |since, grace_period| was_ready && self.waits_out(since, grace_period, now);
        let mut errors = Vec::new();

        // Containers keep running while the runtime is unresponsive.
        if let Some(outage) = &host.runtime_outage
            && !is_tolerated(outage.since, RUNTIME_GRACE_PERIOD)
        {
            errors.push(format!("container runtime is down: {}", outage.why));
        }
        if let Some(error) = &host.network_error {
            errors.push(format!(
                "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady message:{error}"
            ));
        }
        if host.shutting_down {
            errors.push("node is shutting down".to_owned());
        }

        match &host.health {
            HostHealth::Working => {}
            // A restart of the kubelet must not make the node NotReady.
            HostHealth::Unknown if was_ready || !errors.is_empty() => {}
            HostHealth::Unknown => errors.push("the host checks have not completed; run `mesh check`".to_owned()),
            HostHealth::Broken { since, .. } if is_tolerated(*since, HOST_GRACE_PERIOD) => {}
            HostHealth::Broken { problems, .. } => errors.extend_from_slice(problems),
        }

        errors
    }
}

/// The explanation of a condition's status.
#[derive(Clone, Copy)]
struct Cause<'a> {
    reason: &'a str,
    message: &'a str,
}

fn condition(stored: Option<&NodeCondition>, kind: &str, holds: bool, cause: Cause<'_>, now: Timestamp) -> Value {
    let status = if holds { "True" } else { "False" };
    let transition_time = condition::transition_time(stored.map(NodeCondition::as_value), status, now);

    json!({
        "type": kind, "status": status, "reason": cause.reason, "message": cause.message,
        "lastHeartbeatTime": meta::time(now), "lastTransitionTime": transition_time,
    })
}

/// A pressure condition, with the reason and message for each state.
struct Pressure {
    kind: &'static str,
    holds: bool,
    good: Cause<'static>,
    bad: Cause<'static>,
}

/// Returns the state of the node's three pressure conditions.
fn pressures(host: &HostInfo, had_disk_pressure: bool) -> [Pressure; 3] {
    // A full disk keeps pods away only after the eviction manager has found that a clean-up does not free enough.
    let current = host.eviction_thresholds.shortages(host).into_iter().map(|shortage| shortage.signal);
    let mut signals = host.recent_pressure.clone();
    signals.extend(current.filter(|signal| had_disk_pressure || !signal.is_disk()));

    let is_short = |signal: Signal| signals.contains(&signal);

    [
        Pressure {
            kind: "MemoryPressure",
            holds: is_short(Signal::Memory),
            good: Cause { reason: "KubeletHasSufficientMemory", message: "kubelet has sufficient memory available" },
            bad: Cause { reason: "KubeletHasInsufficientMemory", message: "kubelet has insufficient memory available" },
        },
        Pressure {
            kind: "DiskPressure",
            holds: signals.iter().any(|signal| signal.is_disk()),
            good: Cause { reason: "KubeletHasNoDiskPressure", message: "kubelet has no disk pressure" },
            bad: Cause { reason: "KubeletHasDiskPressure", message: "kubelet has disk pressure" },
        },
        Pressure {
            kind: "PIDPressure",
            holds: is_short(Signal::Pids),
            good: Cause { reason: "KubeletHasSufficientPID", message: "kubelet has sufficient PID available" },
            bad: Cause { reason: "KubeletHasInsufficientPID", message: "kubelet has insufficient PID available" },
        },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_follows_the_host_checks_without_flapping() {
        let since = Timestamp::UNIX_EPOCH;
        let broken = HostHealth::Broken { problems: vec!["install runc".to_owned()], since };

        for (health, stored, seconds, expected, message) in [
            (HostHealth::Unknown, "Unknown", 0, "False", "have not completed"),
            (HostHealth::Unknown, "True", 60, "True", "ready status"),
            (broken.clone(), "False", 0, "False", "install runc"),
            (broken.clone(), "True", 9, "True", "ready status"),
            (broken, "True", 10, "False", "install runc"),
            (HostHealth::Working, "False", 0, "True", "ready status"),
        ] {
            let host = HostInfo { health, ..HostInfo::default() };
            let status = json!({ "conditions": [{ "type": "Ready", "status": stored }] });
            let plan = plan(&host, NodeStatus::of(&status), later(since, Duration::from_secs(seconds)));

            let ready = condition::find(&plan.conditions, "Ready").unwrap();
            assert_eq!(ready["status"], expected, "{:?} after {seconds} s", host.health);
            assert!(ready["message"].as_str().unwrap().contains(message), "{ready}");
        }
    }
}
