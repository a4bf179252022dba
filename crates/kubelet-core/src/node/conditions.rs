//! Computes the Node's status from host information. Capacity and allocatable come from [`super::resources`].
//!
//! See <https://kubernetes.io/docs/reference/node/node-status/>.

use std::time::Duration;

use api::kinds::read::items;
use api::{condition, meta};
use api_json::{Value, json};
use jiff::Timestamp;

use super::host_info::{HostHealth, HostInfo};
use super::{ResourceList, resources};
use crate::eviction_thresholds::{Shortage, Signal};
use crate::text::later;

/// Minimum duration of a pressure condition, to prevent flapping. Same as upstream.
const PRESSURE_MIN: Duration = Duration::from_secs(300);

/// How long a runtime may be unresponsive, for example during an upgrade, before the node is NotReady. Same as
/// upstream.
const RUNTIME_GRACE_PERIOD: Duration = Duration::from_secs(30);

/// How long the host checks must fail before a Ready node is NotReady. They are repeated three times meanwhile.
const HOST_GRACE_PERIOD: Duration = Duration::from_secs(10);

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
pub fn plan(host: &HostInfo, status: &Value, now: Timestamp) -> NodePlan {
    let old = items(status, "/conditions");
    let (capacity, allocatable) = resources::lists(host, status);
    let mut found = NodePlan { capacity, allocatable, ..NodePlan::default() };
    for pressure in pressures(host) {
        let stored = condition::find(old, pressure.kind);
        let since = stored
            .filter(|one| one["status"] == "True")
            .and_then(|one| meta::parse_time(one["lastTransitionTime"].as_str()?));
        // A transition in the future was dated by a wrong clock.
        let since = since.filter(|since| *since <= now);
        let held_until = since.map(|since| later(since, PRESSURE_MIN)).filter(|until| !pressure.holds && *until > now);
        found.wake_at = [found.wake_at, held_until].into_iter().flatten().min();
        let holds = pressure.holds || held_until.is_some();
        let (reason, message) = if holds { pressure.bad } else { pressure.good };
        found.conditions.push(condition(stored, pressure.kind, holds, (reason, message), now));
    }

    let stored = condition::find(old, "Ready");
    let was_ready = stored.is_some_and(|ready| ready["status"] == "True");
    let grace_deadline = grace_deadline(host, was_ready, now);
    let mut errors = errors(host, grace_deadline.is_some());
    found.wake_at = [found.wake_at, grace_deadline].into_iter().flatten().min();

    match &host.health {
        HostHealth::Working => {}
        // A restart of the kubelet must not make the node NotReady.
        HostHealth::Unknown if was_ready || !errors.is_empty() => {}
        HostHealth::Unknown => errors.push("the host checks have not completed; run `mesh check`".to_owned()),
        HostHealth::Broken { problems, since } => {
            let deadline = later(*since, HOST_GRACE_PERIOD);
            if was_ready && (*since..deadline).contains(&now) {
                found.wake_at = found.wake_at.into_iter().chain([deadline]).min();
            } else {
                errors.extend_from_slice(problems);
            }
        }
    }

    let reason_and_message = match errors.as_slice() {
        [] => ("KubeletReady", "kubelet is posting ready status".to_owned()),
        [one] => ("KubeletNotReady", one.clone()),
        many => ("KubeletNotReady", format!("[{}]", many.join(", "))),
    };
    found.conditions.push(condition(
        stored,
        "Ready",
        errors.is_empty(),
        (reason_and_message.0, &reason_and_message.1),
        now,
    ));
    let own = ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"];
    found.conditions.extend(old.iter().filter(|one| !own.iter().any(|kind| one["type"] == *kind)).cloned());
    found
}

fn condition(
    stored: Option<&Value>,
    kind: &str,
    holds: bool,
    reason_and_message: (&str, &str),
    now: Timestamp,
) -> Value {
    let status = if holds { "True" } else { "False" };
    json!({
        "type": kind, "status": status, "reason": reason_and_message.0, "message": reason_and_message.1,
        "lastHeartbeatTime": meta::time(now), "lastTransitionTime": condition::transition_time(stored, status, now),
    })
}

/// Returns until when a Ready node stays Ready while its runtime is unresponsive. Containers keep running meanwhile.
fn grace_deadline(host: &HostInfo, was_ready: bool, now: Timestamp) -> Option<Timestamp> {
    let since = host.runtime_outage.as_ref()?.since;
    let until = later(since, RUNTIME_GRACE_PERIOD);
    (was_ready && (since..until).contains(&now)).then_some(until)
}

fn errors(host: &HostInfo, in_grace_period: bool) -> Vec<String> {
    let outage = host.runtime_outage.as_ref().filter(|_| !in_grace_period);
    let runtime = outage.map(|outage| format!("container runtime is down: {}", outage.why));
    let network = host.network_error.as_ref().map(|why| {
        format!("container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady message:{why}")
    });
    let shutdown = host.shutting_down.then(|| "node is shutting down".to_owned());
    runtime.into_iter().chain(network).chain(shutdown).collect()
}

/// A pressure condition, with the reason and message for each state.
struct Pressure {
    kind: &'static str,
    holds: bool,
    good: (&'static str, &'static str),
    bad: (&'static str, &'static str),
}

fn pressures(host: &HostInfo) -> [Pressure; 3] {
    let shortages = host.eviction_thresholds.shortages(host);
    let is_short = |of: Signal| shortages.iter().any(|one| one.signal == of);
    [
        Pressure {
            kind: "MemoryPressure",
            holds: is_short(Signal::Memory),
            good: ("KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
            bad: ("KubeletHasInsufficientMemory", "kubelet has insufficient memory available"),
        },
        Pressure {
            kind: "DiskPressure",
            holds: shortages.iter().any(Shortage::is_disk),
            good: ("KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
            bad: ("KubeletHasDiskPressure", "kubelet has disk pressure"),
        },
        Pressure {
            kind: "PIDPressure",
            holds: is_short(Signal::Pids),
            good: ("KubeletHasSufficientPID", "kubelet has sufficient PID available"),
            bad: ("KubeletHasInsufficientPID", "kubelet has insufficient PID available"),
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
            let plan = plan(&host, &status, later(since, Duration::from_secs(seconds)));

            let ready = condition::find(&plan.conditions, "Ready").unwrap();
            assert_eq!(ready["status"], expected, "{:?} after {seconds} s", host.health);
            assert!(ready["message"].as_str().unwrap().contains(message), "{ready}");
        }
    }
}
