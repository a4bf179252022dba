//! Reports in a DeviceTaintRule's condition `EvictionInProgress` how far the eviction has come, or for the effect None
//! what it would evict.
//!
//! Upstream counts the evicted pods in memory. Reconcilers have none, so the count is carried in the condition's
//! message. It misses a pod that is removed without a grace period.

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::device_taint_rule::{CONDITIONS_MAX, DEVICE_TAINT_RULE, DeviceId, EFFECT_INDEX, selects};
use api::kinds::pod::POD;
use api::kinds::resource_claim::RESOURCE_CLAIM;
use api::{condition, meta};
use api_json::json;
use api_views::{Condition, DeviceRequestAllocationResult, DeviceTaint, DeviceTaintRule, Pod, ResourceClaim};
use jiff::Timestamp;

use super::{MANAGER, NO_EXECUTE, allocated_devices, pod_of, selects_any, tolerated_until};
use crate::resource_ext::ResourceExt;
use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change};

/// The controller that writes the status of DeviceTaintRules.
pub const RULE_STATUS: Controller = Controller {
    name: "device-taint-rule-controller",
    account: "device-taint-rule-controller",
    watches: &[
        Watch { kinds: Kinds::One(&DEVICE_TAINT_RULE), keys: change::itself },
        Watch { kinds: Kinds::One(&RESOURCE_CLAIM), keys: of_claims },
        Watch { kinds: Kinds::One(&POD), keys: of_pods },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

const CONDITION: &str = "EvictionInProgress";

/// The reason while pods remain to be evicted. It is the only one with the status `True`.
const PENDING: &str = "PodsPendingEviction";

const EVICTED_SUFFIX: &str = " evicted since starting the controller.";

/// The pods that do not permanently tolerate a rule's taint.
struct AffectedPods {
    /// The number of pods that are not terminating yet.
    pending: usize,
    /// The number of namespaces that the pending pods are in.
    namespaces: usize,
    /// The number of pods that were evicted and are still terminating.
    terminating: usize,
}

/// Enqueues the NoExecute rules that select a device of the claim, before or after the change.
fn of_claims(change: &dyn Change, keys: &mut Vec<Key>) {
    let claims = [change.before_as::<ResourceClaim>(), change.after_as::<ResourceClaim>()];
    let rules = change.indexed::<DeviceTaintRule>(EFFECT_INDEX, NO_EXECUTE);

    let affected = rules.iter().filter(|rule| claims.iter().flatten().any(|claim| selects_any(rule, claim)));
    keys.extend(affected.map(|rule| Key::new("", rule.name())));
}

/// Enqueues the NoExecute rules when a pod with claims begins to terminate. Its claims change only after it has ended.
fn of_pods(change: &dyn Change, keys: &mut Vec<Key>) {
    let Some(pod) = change.after_as::<Pod>().filter(ResourceExt::is_being_deleted) else { return };
    let has_claims =
        !pod.spec().resource_claims().is_empty() || pod.status().extended_resource_claim_status_opt().is_some();
    if !has_claims || change.before_as::<Pod>().is_some_and(|pod| pod.is_being_deleted()) {
        return;
    }

    let rules = change.indexed::<DeviceTaintRule>(EFFECT_INDEX, NO_EXECUTE);
    keys.extend(rules.iter().map(|rule| Key::new("", rule.name())));
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let Some(rule) = view.device_taint_rules().get("", &key.name) else { return Plan::default() };
    let effect = rule.spec().taint().effect();
    let generation = rule.metadata().generation();
    let previous = rule.condition(CONDITION);
    let current = previous.filter(|condition| condition.observed_generation() == generation);

    if previous.is_none() && rule.status().conditions().len() >= CONDITIONS_MAX {
        return Plan::default();
    }
    // Only an eviction makes progress. The other effects are reported once for each generation.
    if effect != NO_EXECUTE && current.is_some() {
        return Plan::default();
    }

    let mut evicted = previous.map_or(0, reported_evicted);
    let (reason, mut message) = match effect {
        NO_EXECUTE => {
            let pods = affected_pods(view, &rule, now);
            // A pod can also stop being pending because it has finished, or because a user has deleted it.
            let no_longer_pending = current.map_or(0, reported_pending).saturating_sub(pods.pending);
            evicted = evicted.saturating_add(no_longer_pending.min(pods.terminating)).max(pods.terminating);
            progress(&pods, evicted)
        }
        "None" => ("NoEffect", preview(view, &rule, now)),
        _ => ("OtherEffect", "Eviction only happens for the NoExecute effect.".to_owned()),
    };
    if evicted > 0 {
        let separator = if message.is_empty() { "" } else { " " };
        message = format!("{message}{separator}{}{EVICTED_SUFFIX}", counted(evicted, "pod", "pods"));
    }

    if current.is_some_and(|condition| condition.reason() == reason && condition.message() == message) {
        return Plan::default();
    }

    // As upstream, the time is that of the last change, even if only the message changed.
    let condition = json!({
        "type": CONDITION, "status": if reason == PENDING { "True" } else { "False" }, "reason": reason,
        "message": message, "observedGeneration": generation, "lastTransitionTime": meta::time(now),
    });
    let mut object = rule.to_value();
    condition::set_in(&mut object, condition, now);
    Plan { actions: vec![Action::Update { kind: DEVICE_TAINT_RULE.clone(), part: "status", object }], wake_at: None }
}

/// Returns the reason and message for the effect NoExecute.
fn progress(pods: &AffectedPods, evicted: usize) -> (&'static str, String) {
    if pods.pending > 0 {
        let pending = counted(pods.pending, "pod needs", "pods need");
        return (PENDING, format!("{pending} to be evicted in {}.", namespaces(pods)));
    }

    (if evicted > 0 { "Completed" } else { "NotStarted" }, String::new())
}

/// Describes what the rule would do with the effect NoExecute.
fn preview(view: &dyn View, rule: &DeviceTaintRule, now: Timestamp) -> String {
    let selected = |claim: ResourceClaim| {
        allocated_devices(&claim).iter().filter(|device| selects(rule, DeviceId::from(*device))).count()
    };
    let allocated = view.resource_claims().list("").map(selected).sum();
    let pods = affected_pods(view, rule, now);

    format!(
        "{} selected. {} selected. {} would be evicted in {} if the effect was NoExecute. This information will not \
         be updated again. Recreate the DeviceTaintRule to trigger an update.",
        counted(published_devices(view, rule), "published device", "published devices"),
        counted(allocated, "allocated device", "allocated devices"),
        counted(pods.pending, "pod", "pods"),
        namespaces(&pods),
    )
}

/// Counts the devices that the rule selects in the newest generation of each pool.
fn published_devices(view: &dyn View, rule: &DeviceTaintRule) -> usize {
    let mut pools: BTreeMap<(String, String), BTreeMap<i64, usize>> = BTreeMap::new();
    for slice in view.resource_slices().list("") {
        let driver = slice.spec().driver();
        let pool = slice.spec().pool();
        let devices = slice.spec().devices().iter();
        let selected =
            devices.filter(|device| selects(rule, DeviceId { driver, pool: pool.name(), device: device.name() }));

        let by_generation = pools.entry((driver.to_owned(), pool.name().to_owned())).or_default();
        *by_generation.entry(pool.generation()).or_default() += selected.count();
    }

    pools.values().filter_map(|by_generation| by_generation.values().next_back()).sum()
}

/// Counts the pods that the rule evicts, now or when a toleration expires, if its effect is NoExecute.
fn affected_pods(view: &dyn View, rule: &DeviceTaintRule, now: Timestamp) -> AffectedPods {
    let taint = rule.spec().taint();
    let taint = DeviceTaint::from(json!({ "key": taint.key(), "value": taint.value(), "effect": NO_EXECUTE }));
    let is_affected = |device: &DeviceRequestAllocationResult| {
        selects(rule, device.into()) && tolerated_until(view, device, &taint, now).is_some()
    };

    // A pod can have several claims.
    let mut pods = BTreeMap::new();
    for claim in view.resource_claims().list("").filter(|claim| allocated_devices(claim).iter().any(is_affected)) {
        let consumers = claim.status().reserved_for().iter();
        let consumers = consumers.filter_map(|consumer| pod_of(view, claim.namespace(), consumer));
        pods.extend(consumers.map(|pod| (pod.uid().to_owned(), pod)));
    }

    let (deleted, pending): (Vec<&Pod>, Vec<&Pod>) = pods.values().partition(|pod| pod.is_being_deleted());
    let was_evicted = |pod: &&Pod| pod.condition("DisruptionTarget").is_some_and(|why| why.reason() == MANAGER.reason);
    AffectedPods {
        pending: pending.len(),
        namespaces: pending.iter().map(|pod| pod.namespace()).collect::<BTreeSet<_>>().len(),
        terminating: deleted.into_iter().filter(was_evicted).count(),
    }
}

fn counted(count: usize, singular: &str, plural: &str) -> String {
    format!("{count} {}", if count == 1 { singular } else { plural })
}

fn namespaces(pods: &AffectedPods) -> String {
    counted(pods.namespaces, "namespace", "different namespaces")
}

/// Returns the number of pending pods in a condition's message, or zero.
fn reported_pending(condition: &Condition) -> usize {
    let count = condition.message().split(' ').next().filter(|_| condition.reason() == PENDING);
    count.and_then(|count| count.parse().ok()).unwrap_or_default()
}

/// Returns the number of evicted pods in a condition's message, or zero.
fn reported_evicted(condition: &Condition) -> usize {
    let count = condition.message().strip_suffix(EVICTED_SUFFIX).and_then(|start| start.rsplit(' ').nth(1));
    count.and_then(|count| count.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests;
