//! Computes the Node's status from host information. Capacity and allocatable come from [`super::resources`].
//!
//! See <https://kubernetes.io/docs/reference/node/node-status/>.

use std::time::Duration;

use api::{condition, kinds::read::items, meta};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{ResourceList, facts::Facts, resources};
use crate::{
    marks::{Shortage, Signal},
    text::later,
};

/// Minimum duration of a pressure condition, to prevent flapping. Same as upstream.
const PRESSURE_MIN: Duration = Duration::from_secs(300);

/// How long a runtime may be unresponsive, for example during an upgrade, before the node is NotReady. Same as
/// upstream.
const SILENCE_MAX: Duration = Duration::from_secs(30);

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
pub fn plan(facts: &Facts, status: &Value, now: Timestamp) -> NodePlan {
    let old = items(status, "/conditions");
    let (capacity, allocatable) = resources::lists(facts, status);
    let mut found = NodePlan { capacity, allocatable, ..NodePlan::default() };
    for pressure in pressures(facts) {
        let stored = condition::find(old, pressure.kind);
        let since = stored
            .filter(|one| one["status"] == "True")
            .and_then(|one| meta::parse_time(one["lastTransitionTime"].as_str()?));
        let kept = since.map(|since| later(since, PRESSURE_MIN)).filter(|until| !pressure.holds && *until > now);
        found.wake_at = [found.wake_at, kept].into_iter().flatten().min();
        let holds = pressure.holds || kept.is_some();
        let (reason, message) = if holds { pressure.bad } else { pressure.good };
        found.conditions.push(condition(stored, pressure.kind, holds, (reason, message), now));
    }
    let stored = condition::find(old, "Ready");
    let patience = patience(facts, stored, now);
    found.wake_at = [found.wake_at, patience].into_iter().flatten().min();
    let errors = errors(facts, patience.is_some());
    let told = match errors.as_slice() {
        [] => ("KubeletReady", "kubelet is posting ready status".to_owned()),
        [one] => ("KubeletNotReady", one.clone()),
        many => ("KubeletNotReady", format!("[{}]", many.join(", "))),
    };
    found.conditions.push(condition(stored, "Ready", errors.is_empty(), (told.0, &told.1), now));
    let own = ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"];
    found.conditions.extend(old.iter().filter(|one| !own.iter().any(|kind| one["type"] == *kind)).cloned());
    found
}

fn condition(stored: Option<&Value>, kind: &str, holds: bool, told: (&str, &str), now: Timestamp) -> Value {
    let status = if holds { "True" } else { "False" };
    json!({
        "type": kind, "status": status, "reason": told.0, "message": told.1,
        "lastHeartbeatTime": meta::time(now), "lastTransitionTime": condition::since(stored, status, now),
    })
}

/// Returns until when a Ready node stays Ready while its runtime is unresponsive. Containers keep running meanwhile.
fn patience(facts: &Facts, ready: Option<&Value>, now: Timestamp) -> Option<Timestamp> {
    let was_ready = ready.is_some_and(|one| one["status"] == "True");
    let until = facts.runtime_silence.as_ref().map(|silence| later(silence.since, SILENCE_MAX))?;
    (was_ready && until > now).then_some(until)
}

fn errors(facts: &Facts, patient: bool) -> Vec<String> {
    let silence = facts.runtime_silence.as_ref().filter(|_| !patient);
    let runtime = silence.map(|silence| format!("container runtime is down: {}", silence.why));
    let network = facts.network_error.as_ref().map(|why| {
        format!("container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady message:{why}")
    });
    let shutdown = facts.shutting_down.then(|| "node is shutting down".to_owned());
    runtime.into_iter().chain(network).chain(shutdown).collect()
}

/// A pressure condition, with the reason and message for each state.
struct Pressure {
    kind: &'static str,
    holds: bool,
    good: (&'static str, &'static str),
    bad: (&'static str, &'static str),
}

fn pressures(facts: &Facts) -> [Pressure; 3] {
    let short = facts.marks.shortages(facts);
    let is_short = |of: Signal| short.iter().any(|one| one.signal == of);
    [
        Pressure {
            kind: "MemoryPressure",
            holds: is_short(Signal::Memory),
            good: ("KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
            bad: ("KubeletHasInsufficientMemory", "kubelet has insufficient memory available"),
        },
        Pressure {
            kind: "DiskPressure",
            holds: short.iter().any(Shortage::is_of_disk),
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
