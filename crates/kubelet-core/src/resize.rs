//! Admission of in-place pod resizes.
//!
//! The resources allocated to a pod are checkpointed. A resize is accepted as a whole once the node has capacity for
//! it. Until then, the planner sees the allocated resources and the reason why the resize is pending.
//!
//! See <https://kubernetes.io/docs/tasks/configure-pod-container/resize-container-resources/>.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::kinds::read::items;
use serde_json::{Map, Value};

use crate::model::{Container, Pod, Resources};
use crate::node::admission::{InsufficientResource, insufficient_resource};
use crate::observed;
use crate::pod::launch::RESOURCES_LABEL;
use crate::pod_history::PodHistory;
use crate::resources::quantity;

/// The reason why a resize has not been accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingResize {
    /// `Deferred` until there is capacity, or `Infeasible`.
    pub reason: &'static str,
    /// The human-readable message.
    pub message: String,
}

/// The key of the pod-level resources in the history.
const POD_LEVEL: &str = "";

/// Returns whether the spec's resources differ from the allocated ones.
#[must_use]
pub fn is_requested(pod: &Pod, history: &PodHistory) -> bool {
    let differs = |name: &str, desired: &Resources| history.allocated.get(name).is_some_and(|has| !same(has, desired));
    containers(pod).any(|one| differs(&one.name, &one.resources))
        || pod.spec.resources.as_ref().is_some_and(|whole| differs(POD_LEVEL, whole))
}

/// Admits a resize if it fits alongside `others`. Otherwise resets `pod` to its allocated resources and returns the
/// reason.
pub fn admit_resize(pod: &mut Pod, history: &PodHistory, others: &[Arc<Pod>], node: &Value) -> Option<PendingResize> {
    let pending = pending(pod, others, node)?;
    let mains = pod.spec.init_containers.iter_mut().chain(&mut pod.spec.containers);
    for container in mains {
        if let Some(has) = history.allocated.get(&container.name) {
            container.resources = has.clone();
        }
    }
    if let (Some(whole), Some(has)) = (&mut pod.spec.resources, history.allocated.get(POD_LEVEL)) {
        *whole = has.clone();
    }
    Some(pending)
}

fn pending(pod: &Pod, others: &[Arc<Pod>], node: &Value) -> Option<PendingResize> {
    if let Some(InsufficientResource { name, requested, capacity, .. }) = insufficient_resource(pod, &[], node) {
        let message = format!("Node didn't have enough capacity: {name}, requested: {requested}, capacity: {capacity}");
        return Some(PendingResize { reason: "Infeasible", message });
    }
    insufficient_resource(pod, others, node).map(|lack| PendingResize { reason: "Deferred", message: lack.to_string() })
}

/// Returns the pod with its requests replaced by its allocated resources.
#[must_use]
pub fn with_allocated(mut pod: Arc<Pod>) -> Arc<Pod> {
    let given = |container: &Container| given(&pod.status, &container.name);
    // Most pods have no pending resize, so avoid the copy.
    if containers(&pod).all(|one| given(one).is_none_or(|given| given.iter().eq(&one.resources.requests))) {
        return pod;
    }
    let Pod { spec, status, .. } = Arc::make_mut(&mut pod);
    for container in spec.containers.iter_mut().chain(&mut spec.init_containers) {
        if let Some(given) = self::given(status, &container.name) {
            container.resources.requests = given.clone().into_iter().collect();
        }
    }
    pod
}

/// Returns a container's `allocatedResources` from the pod status.
fn given<'a>(status: &'a Value, name: &str) -> Option<&'a Map<String, Value>> {
    let mut all = ["/containerStatuses", "/initContainerStatuses"].into_iter().flat_map(|list| items(status, list));
    all.find(|one| one["name"] == name)?.get("allocatedResources")?.as_object()
}

/// Records the pod's resources as allocated.
pub(crate) fn record_allocation(pod: &Pod, history: &mut PodHistory) {
    let whole = pod.spec.resources.iter().map(|whole| (POD_LEVEL, whole));
    for (name, has) in containers(pod).map(|one| (one.name.as_str(), &one.resources)).chain(whole) {
        if history.allocated.get(name) != Some(has) {
            history.allocated.insert(name.to_owned(), has.clone());
        }
    }
}

fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.init_containers.iter().chain(&pod.spec.containers)
}

/// Returns whether the CPU and memory amounts are equal, regardless of notation.
pub(crate) fn same(one: &Resources, other: &Resources) -> bool {
    ["cpu", "memory"].iter().all(|name| !differs(one, other, name))
}

fn differs(one: &Resources, other: &Resources, name: &str) -> bool {
    let amount = |list: &BTreeMap<String, Value>| quantity(list, name).map(|amount| amount.nanos());
    amount(&one.requests) != amount(&other.requests) || amount(&one.limits) != amount(&other.limits)
}

/// Returns the resources that a container was created with or last resized to.
pub(crate) fn applied(one: &observed::Container) -> Option<Resources> {
    one.labels.get(RESOURCES_LABEL).and_then(|text| serde_json::from_str(text).ok())
}

/// Returns whether the resize requires a container restart.
pub(crate) fn restarts(one: &observed::Container, spec: &Container) -> bool {
    let restarting = spec.resize_policy.iter().filter(|policy| policy.restart_policy == "RestartContainer");
    let mut names = restarting.map(|policy| policy.resource_name.as_str()).peekable();
    names.peek().is_some() && applied(one).is_some_and(|has| names.any(|name| differs(&has, &spec.resources, name)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(cpu: &str) -> Pod {
        let resources = json!({ "requests": { "cpu": cpu } });
        Pod::read(&json!({ "spec": { "containers": [{ "name": "c", "resources": resources }] } })).unwrap()
    }

    /// Resizes a pod from 1 CPU to `desired` on a node with 4 CPUs and one other pod.
    fn check(desired: &str, other: &str, expect: Option<(&str, &str)>, gets: &str) {
        let node = json!({ "status": { "allocatable": { "cpu": "4", "pods": "10" } } });
        let mut history = PodHistory::default();
        record_allocation(&pod("1"), &mut history);
        let mut resized = pod(desired);
        assert!(is_requested(&resized, &history) && !is_requested(&pod("1000m"), &history));
        let found = admit_resize(&mut resized, &history, &[pod(other).into()], &node);
        assert_eq!(found.as_ref().map(|one| (one.reason, one.message.as_str())), expect);
        assert_eq!(resized.spec.containers[0].resources.requests["cpu"], gets);
    }

    #[test]
    fn admits_resize_only_if_it_fits() {
        check("2", "1", None, "2");
        let later = "Node didn't have enough resource: cpu, requested: 3000, used: 2000, capacity: 4000";
        check("3", "2", Some(("Deferred", later)), "1");
        let never = "Node didn't have enough capacity: cpu, requested: 5000, capacity: 4000";
        check("5", "0", Some(("Infeasible", never)), "1");
    }

    #[test]
    fn other_pods_count_with_allocated_resources() {
        let status = json!({ "containerStatuses": [{ "name": "c", "allocatedResources": { "cpu": "1" } }] });
        let mut other = pod("3");
        other.status = status;
        let other = with_allocated(other.into());
        assert_eq!(other.spec.containers[0].resources.requests["cpu"], "1");
    }
}
