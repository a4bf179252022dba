//! Computes how many disruptions each PodDisruptionBudget allows, and tracks the evicted pods.
//! Spec: <https://kubernetes.io/docs/tasks/run-application/configure-pdb/>.
//!
//! The API server's `pods/eviction` handler spends this budget. If an evicted pod is not deleted in time, it counts as
//! healthy again and its DisruptionTarget condition is cleared.

use api::kinds::pod::{self, Condition, POD};
use api::kinds::pod_disruption_budget::{POD_DISRUPTION_BUDGET, selects, set_allowed, set_failed};
use api::kinds::workload::selector;
use api::meta;
use api_json::{Map, Value, json};
use api_views::{OwnerReference, Pod, PodDisruptionBudget};
use jiff::{SignedDuration, Timestamp};

use crate::lister::controller_of;
use crate::resource_ext::ResourceExt;
use crate::view::Object;
use crate::workload::{ready_since, sooner, to_count, write_status};
use crate::{Action, Change, Controller, Event, Key, Kinds, Patch, Plan, Preconditions, Target, View, Watch, change};

mod expected;
#[cfg(test)]
mod tests;

use expected::{ExpectedPods, desired_replicas};

/// The disruption controller.
pub const CONTROLLER: Controller = Controller {
    name: "disruption",
    account: "disruption-controller",
    watches: &[
        Watch { kinds: Kinds::One(&POD_DISRUPTION_BUDGET), keys: change::itself },
        Watch { kinds: Kinds::One(&POD), keys: of_pods },
        Watch { kinds: Kinds::Scalable, keys: of_owners },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// How long to wait for an evicted pod's deletion. A DisruptionTarget condition is stale after the same time.
const DELETION_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);

/// How soon a budget that could not be computed is tried again. No watch reports that a CRD gained the `scale`
/// subresource.
const RETRY_DELAY: SignedDuration = SignedDuration::from_secs(30);

/// The key prefix for a pod. No object name can start with it.
const TARGET: &str = "pod/";

/// Enqueues the budgets that select the old or new pod, and the pod itself if it is a disruption target.
fn of_pods(change: &dyn Change, keys: &mut Vec<Key>) {
    let old = change.before_as::<Pod>();
    let new = change.after_as::<Pod>();
    if let Some(pod) = &new
        && target_since(pod).is_some()
    {
        keys.push(Key::new(change.namespace(), format!("{TARGET}{}", change.name())));
    }

    if old.as_ref().map(relevant_state) == new.as_ref().map(relevant_state) {
        return;
    }
    for budget in change.selected_by::<PodDisruptionBudget>() {
        if [&old, &new].into_iter().flatten().any(|pod| selects(budget.as_value(), pod.as_value())) {
            keys.push(Key::new(change.namespace(), budget.name()));
        }
    }
}

/// Returns the pod fields that affect a budget.
fn relevant_state(pod: &Pod) -> (bool, bool, &api_json::Map, Option<&OwnerReference>) {
    let labels = pod.metadata().labels();
    (pod.is_being_deleted(), ready_since(pod).is_some(), labels, pod.controller_ref())
}

/// Enqueues the namespace's budgets when a workload is scaled, adopted or released, because that changes the number of
/// expected pods.
fn of_owners(change: &dyn Change, keys: &mut Vec<Key>) {
    let relevant_state = |owner: Object| (desired_replicas(change.kind(), &owner), controller_of(&owner).cloned());
    if change.before().map(relevant_state) != change.after().map(relevant_state) {
        let budgets = change.list::<PodDisruptionBudget>();
        keys.extend(budgets.iter().map(|budget| Key::new(change.namespace(), budget.name())));
    }
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    if let Some(name) = key.name.strip_prefix(TARGET) {
        let Some(pod) = view.pods().get(&key.namespace, name) else { return Plan::default() };
        return clear_stale_target(view, &pod, now);
    }

    let Some(budget) = view.pod_disruption_budgets().get(&key.namespace, &key.name) else { return Plan::default() };
    let pods = view.pods().matching(&key.namespace, &selector(budget.as_value()));

    let mut plan = Plan::default();
    let mut events = Vec::new();
    let status = match ExpectedPods::of(view, &budget, &pods) {
        Ok(expected) => {
            let (disrupted, wake_at) = disrupted(view, &budget, &pods, now, &mut events);
            plan.wake_at = wake_at;
            events.extend(selection_event(&budget, &pods, &expected));
            compute_status(&budget, &pods, &expected, disrupted, now)
        }
        Err(error) => {
            plan.wake_at = now.checked_add(RETRY_DELAY).ok();
            let message = format!("Failed to calculate the number of expected pods: {error}");
            events.push(event(&budget, "Warning", "CalculateExpectedPodCountFailed", message));
            let mut changed = budget.to_value();
            set_failed(&mut changed, &error.to_string(), now);
            changed["status"].take()
        }
    };

    // Events go only with a change of the status, so that each run does not repeat them.
    if let Some(write) = write_status(&POD_DISRUPTION_BUDGET, &budget, status) {
        plan.actions.push(write);
        plan.actions.extend(events);
    }
    plan
}

/// Computes the budget's status from its pods.
fn compute_status(
    budget: &PodDisruptionBudget,
    pods: &[Pod],
    expected: &ExpectedPods,
    disrupted: Map,
    now: Timestamp,
) -> Value {
    let is_healthy =
        |pod: &&Pod| !pod.is_being_deleted() && !disrupted.contains_key(pod.name()) && ready_since(pod).is_some();
    let healthy = to_count(pods.iter().filter(is_healthy).count());
    // Allow nothing if no pods are expected, because the first pods may appear before they are counted.
    let allowed = if expected.pods <= 0 { 0 } else { (healthy - expected.healthy).max(0) };

    let mut changed = budget.to_value();
    let conditions = budget.status().conditions();
    changed["status"] = json!({
        "currentHealthy": healthy, "desiredHealthy": expected.healthy, "expectedPods": expected.pods,
        "disruptionsAllowed": allowed, "observedGeneration": budget.metadata().generation(), "conditions": conditions,
    });
    if !disrupted.is_empty() {
        changed["status"]["disruptedPods"] = disrupted.into();
    }

    set_allowed(&mut changed, now);
    changed["status"].take()
}

/// Returns the evicted pods whose deletion has not been observed, and when the first of them times out.
fn disrupted(
    view: &dyn View,
    budget: &PodDisruptionBudget,
    pods: &[Pod],
    now: Timestamp,
    events: &mut Vec<Action>,
) -> (Map, Option<Timestamp>) {
    let mut pending = Map::new();
    let mut wake_at = None;
    for (name, since) in budget.status().disrupted_pods() {
        let Some(pod) = pods.iter().find(|pod| pod.name() == name && !pod.is_being_deleted()) else { continue };

        let evicted_at = since.as_str().and_then(meta::parse_time).map_or(Timestamp::MIN, |at| view.rebase(at));
        let until = deletion_deadline(evicted_at);
        if until > now {
            pending.insert(name, since.clone());
            wake_at = sooner(wake_at, Some(until));
        } else {
            let budget_key = format!("{}/{}", budget.namespace(), budget.name());
            let message = format!("Pod was expected by PDB {budget_key} to be deleted but it wasn't");
            events.push(event(pod, "Warning", "NotDeleted", message));
        }
    }
    (pending, wake_at)
}

/// Returns an Event if the budget selects no pods or unmanaged pods.
fn selection_event(budget: &PodDisruptionBudget, pods: &[Pod], expected: &ExpectedPods) -> Option<Action> {
    if pods.is_empty() {
        return Some(event(budget, "Normal", "NoPods", "No matching pods found".into()));
    }
    if !expected.unmanaged {
        return None;
    }

    let selector = selector(budget.as_value());
    let message = format!(
        "Pods selected by this PodDisruptionBudget (selector: {selector}) were found to be unmanaged. As a result, the \
         status of the PDB cannot be calculated correctly, which may result in undefined behavior. To account for these \
         pods please set \".spec.minAvailable\" field of the PDB to an integer value."
    );
    Some(event(budget, "Warning", "UnmanagedPods", message))
}

fn event(about: &impl AsRef<Value>, severity: &'static str, reason: &'static str, message: String) -> Action {
    Action::Event(Event { about: about.as_ref().clone(), component: "controllermanager", severity, reason, message })
}

/// Returns since when a running pod has been a disruption target. Ignores the condition if the kubelet set it.
fn target_since(pod: &Pod) -> Option<Timestamp> {
    let target = pod.condition("DisruptionTarget").filter(|target| target.status() == "True")?;
    if pod.is_being_deleted() || pod::is_terminal(pod.as_value()) || target.reason() == "TerminationByKubelet" {
        return None;
    }

    Some(meta::parse_time(target.last_transition_time()).unwrap_or(Timestamp::MIN))
}

/// Clears the DisruptionTarget condition of a pod that was not deleted in time.
fn clear_stale_target(view: &dyn View, pod: &Pod, now: Timestamp) -> Plan {
    let Some(at) = target_since(pod).map(|since| deletion_deadline(view.rebase(since))) else { return Plan::default() };
    if at > now {
        return Plan { actions: Vec::new(), wake_at: Some(at) };
    }

    let mut changed = pod.clone();
    let observed_generation = pod.metadata().generation();
    let cleared =
        Condition { r#type: "DisruptionTarget", status: "False", reason: "", message: "", observed_generation };
    pod::set_condition(changed.as_value_mut(), cleared, now);

    let patch = Patch::Merge(json!({ "status": { "conditions": changed.status().conditions() } }));
    let target = Target::of(&POD, pod.as_value());
    Plan {
        actions: vec![Action::Patch { target, part: "status", patch, only: Preconditions::unchanged(pod.as_value()) }],
        wake_at: None,
    }
}

fn deletion_deadline(since: Timestamp) -> Timestamp {
    since.saturating_add(DELETION_TIMEOUT).unwrap_or(Timestamp::MAX)
}
