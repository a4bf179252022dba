//! What containers that run have of the node, where the spec wants something else by now. Main function: [`consider`].
//! Spec: <https://kubernetes.io/docs/tasks/configure-pod-container/resize-container-resources/>.
//!
//! What a pod has is remembered. A resize is taken over as a whole once the node has room for it; until then plans see the pod as it
//! is, and why.

use std::{collections::BTreeMap, sync::Arc};

use api::kinds::read::items;
use serde_json::{Map, Value};

use crate::{
    history::History,
    model::{Container, Pod, Resources},
    node::admit::{Shortage, shortage},
    observed,
    pod::launch::RESOURCES_LABEL,
    resources::quantity,
};

/// Why a pod does not get what its spec wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    /// `Deferred` until there is room, or `Infeasible`.
    pub reason: &'static str,
    /// For people.
    pub message: String,
}

/// Under this name the history has what the pod has as a whole.
const WHOLE: &str = "";

/// Whether the spec wants something else than the pod has.
#[must_use]
pub fn is_wanted(pod: &Pod, history: &History) -> bool {
    let differs = |name: &str, wanted: &Resources| history.allocated.get(name).is_some_and(|has| !same(has, wanted));
    containers(pod).any(|one| differs(&one.name, &one.resources))
        || pod.spec.resources.as_ref().is_some_and(|whole| differs(WHOLE, whole))
}

/// Leaves in the spec what the pod gets: what it wants if the node has room beside the others, else what it has.
pub fn consider(pod: &mut Pod, history: &History, others: &[Arc<Pod>], node: &Value) -> Option<Pending> {
    let pending = pending(pod, others, node)?;
    let mains = pod.spec.init_containers.iter_mut().chain(&mut pod.spec.containers);
    for container in mains {
        if let Some(has) = history.allocated.get(&container.name) {
            container.resources = has.clone();
        }
    }
    if let (Some(whole), Some(has)) = (&mut pod.spec.resources, history.allocated.get(WHOLE)) {
        *whole = has.clone();
    }
    Some(pending)
}

fn pending(pod: &Pod, others: &[Arc<Pod>], node: &Value) -> Option<Pending> {
    if let Some(Shortage { name, requested, capacity, .. }) = shortage(pod, &[], node) {
        let message = format!("Node didn't have enough capacity: {name}, requested: {requested}, capacity: {capacity}");
        return Some(Pending { reason: "Infeasible", message });
    }
    shortage(pod, others, node).map(|lack| Pending { reason: "Deferred", message: lack.to_string() })
}

/// Another pod as it takes room: what it was given, not what it may only want.
#[must_use]
pub fn as_given(mut pod: Arc<Pod>) -> Arc<Pod> {
    let given = |container: &Container| given(&pod.status, &container.name);
    // Nearly all have what they want, and are not copied.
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

/// What a pod's status says that a container has.
fn given<'a>(status: &'a Value, name: &str) -> Option<&'a Map<String, Value>> {
    let mut all = ["/containerStatuses", "/initContainerStatuses"].into_iter().flat_map(|list| items(status, list));
    all.find(|one| one["name"] == name)?.get("allocatedResources")?.as_object()
}

/// Notes what a pod gets.
pub(crate) fn note(pod: &Pod, history: &mut History) {
    let whole = pod.spec.resources.iter().map(|whole| (WHOLE, whole));
    for (name, has) in containers(pod).map(|one| (one.name.as_str(), &one.resources)).chain(whole) {
        if history.allocated.get(name) != Some(has) {
            history.allocated.insert(name.to_owned(), has.clone());
        }
    }
}

fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.init_containers.iter().chain(&pod.spec.containers)
}

/// Whether both are the same amounts, however they are written.
pub(crate) fn same(one: &Resources, other: &Resources) -> bool {
    ["cpu", "memory"].iter().all(|name| !differs(one, other, name))
}

fn differs(one: &Resources, other: &Resources, name: &str) -> bool {
    let amount = |list: &BTreeMap<String, Value>| quantity(list, name).map(|amount| amount.nanos());
    amount(&one.requests) != amount(&other.requests) || amount(&one.limits) != amount(&other.limits)
}

/// What a container was made with, or resized to.
pub(crate) fn of(one: &observed::Container) -> Option<Resources> {
    one.labels.get(RESOURCES_LABEL).and_then(|text| serde_json::from_str(text).ok())
}

/// Whether a container has to start anew to get what it is to have.
pub(crate) fn restarts(one: &observed::Container, spec: &Container) -> bool {
    let restarting = spec.resize_policy.iter().filter(|policy| policy.restart_policy == "RestartContainer");
    let mut names = restarting.map(|policy| policy.resource_name.as_str()).peekable();
    names.peek().is_some() && of(one).is_some_and(|has| names.any(|name| differs(&has, &spec.resources, name)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(cpu: &str) -> Pod {
        let resources = json!({ "requests": { "cpu": cpu } });
        Pod::read(&json!({ "spec": { "containers": [{ "name": "c", "resources": resources }] } })).unwrap()
    }

    /// What becomes of a pod that has 1 CPU of a node with 4, beside another pod.
    fn check(wanted: &str, other: &str, expect: Option<(&str, &str)>, gets: &str) {
        let node = json!({ "status": { "allocatable": { "cpu": "4", "pods": "10" } } });
        let mut history = History::default();
        note(&pod("1"), &mut history);
        let mut resized = pod(wanted);
        assert!(is_wanted(&resized, &history) && !is_wanted(&pod("1000m"), &history));
        let found = consider(&mut resized, &history, &[pod(other).into()], &node);
        assert_eq!(found.as_ref().map(|one| (one.reason, one.message.as_str())), expect);
        assert_eq!(resized.spec.containers[0].resources.requests["cpu"], gets);
    }

    #[test]
    fn a_pod_gets_what_there_is_room_for() {
        check("2", "1", None, "2");
        let later = "Node didn't have enough resource: cpu, requested: 3000, used: 2000, capacity: 4000";
        check("3", "2", Some(("Deferred", later)), "1");
        let never = "Node didn't have enough capacity: cpu, requested: 5000, capacity: 4000";
        check("5", "0", Some(("Infeasible", never)), "1");
    }

    #[test]
    fn others_count_as_they_were_given() {
        let status = json!({ "containerStatuses": [{ "name": "c", "allocatedResources": { "cpu": "1" } }] });
        let mut other = pod("3");
        other.status = status;
        let other = as_given(other.into());
        assert_eq!(other.spec.containers[0].resources.requests["cpu"], "1");
    }
}
