//! Admission of in-place pod resizes.
//!
//! The resources allocated to a pod are checkpointed. A resize is accepted as a whole once the node has capacity for
//! it. Until then, the planner sees the allocated resources and the reason why the resize is pending.
//!
//! See <https://kubernetes.io/docs/tasks/configure-pod-container/resize-container-resources/>.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use api::kinds::read::plain;
use api_json::{Map, Value, json};
use api_views::{Container, Node, Pod, PodCondition};
use jiff::Timestamp;

use crate::node::admission::{InsufficientResource, insufficient_resource};
use crate::pod_history::PodHistory;
use crate::pod_spec::PodContainers;
use crate::resources::{Qos, qos, total};
use crate::status::reported;

pub(crate) mod applied;
mod stored;

pub use stored::Resources;

/// A pod's resources by container name. The pod-level resources have the empty name.
pub type Allocation = BTreeMap<String, Resources>;

/// The key of the pod-level resources in an [`Allocation`].
const POD_LEVEL: &str = "";

/// The resources that can be resized.
pub(crate) const RESIZABLE: [&str; 2] = ["cpu", "memory"];

/// The reason of a resize that waits for capacity.
const DEFERRED: &str = "Deferred";

/// The reason why a resize has not been accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingResize {
    /// `Deferred` until there is capacity, or `Infeasible`.
    pub reason: &'static str,
    /// The human-readable message.
    pub message: String,
    /// The desired resources in the form used in Events.
    pub summary: Value,
}

impl PendingResize {
    /// Returns whether the resize may fit later.
    #[must_use]
    pub fn is_deferred(&self) -> bool {
        self.reason == DEFERRED
    }
}

/// A pod as its spec describes it and as the node has admitted it.
#[derive(Clone, Debug)]
pub struct AdmittedPod {
    /// The pod with its desired resources.
    pub desired: Pod,
    /// The pod with its allocated resources.
    pub allocated: Pod,
    /// Whether the desired resources differ from the allocated ones.
    is_resize_requested: bool,
}

/// The order in which pending resizes are admitted, as upstream. The fields are compared in order, lowest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank<'a> {
    increases_requests: bool,
    priority: Reverse<i64>,
    is_guaranteed: Reverse<bool>,
    /// Whether the status does not show the resize as pending yet.
    is_new: bool,
    pending_since: Option<&'a str>,
    created_at: Option<Timestamp>,
    name: &'a str,
    uid: &'a str,
}

impl AdmittedPod {
    /// Pairs a pod with its allocation.
    #[must_use]
    pub fn new(desired: Pod, allocation: &Allocation) -> Self {
        let is_resize_requested = is_requested(&desired, allocation);
        let allocated = if is_resize_requested { with_allocation(&desired, allocation) } else { desired.clone() };

        Self { desired, allocated, is_resize_requested }
    }

    fn has_pending_resize(&self) -> bool {
        self.is_resize_requested && self.desired.metadata().deletion_timestamp_opt().is_none()
    }

    fn increases_requests(&self) -> bool {
        let desired = total::requests(&self.desired);
        let allocated = total::requests(&self.allocated);

        let nanos = |amounts: &total::Amounts, name: &str| amounts.get(name).map_or(0, |amount| amount.nanos());
        RESIZABLE.iter().any(|name| nanos(&desired, name) > nanos(&allocated, name))
    }

    /// Returns the sort key that orders pending resizes.
    fn rank(&self) -> Rank<'_> {
        let pod = &self.desired;
        let pending = reported::condition(pod.status(), "PodResizePending");

        Rank {
            increases_requests: self.increases_requests(),
            priority: Reverse(pod.spec().priority()),
            is_guaranteed: Reverse(qos(pod) == Qos::Guaranteed),
            is_new: pending.is_none(),
            pending_since: pending.map(PodCondition::last_transition_time),
            created_at: api::meta::parse_time(pod.metadata().creation_timestamp()),
            name: pod.metadata().name(),
            uid: pod.metadata().uid(),
        }
    }
}

/// Returns whether the spec's resources differ from the allocated ones. A new pod has no allocation yet.
#[must_use]
pub fn is_requested(pod: &Pod, allocation: &Allocation) -> bool {
    if allocation.is_empty() {
        return false;
    }

    let none = Resources::default();
    let differs = |name: &str, desired| !applied::same(allocation.get(name).unwrap_or(&none), &Resources::of(desired));
    pod.regular_containers().any(|container| differs(container.name(), container.resources()))
        || differs(POD_LEVEL, pod.spec().resources())
}

/// Admits a resize if it fits alongside `others` and their pending resizes that take precedence.
///
/// # Errors
/// Returns why the resize is pending.
pub fn admit_resize(pod: &AdmittedPod, others: &[AdmittedPod], node: Option<&Node>) -> Result<(), PendingResize> {
    let pending = |reason, message| Err(PendingResize { reason, message, summary: summary(&pod.desired) });
    let Some(node) = node else { return pending(DEFERRED, "The node's capacity is not known yet".to_owned()) };

    if let Some(InsufficientResource { name, requested, capacity, .. }) = insufficient_resource(&pod.desired, &[], node)
    {
        let message = format!("Node didn't have enough capacity: {name}, requested: {requested}, capacity: {capacity}");
        return pending("Infeasible", message);
    }

    let running = after_earlier_resizes(pod, others, node);
    match insufficient_resource(&pod.desired, &running, node) {
        Some(shortage) => pending(DEFERRED, shortage.to_string()),
        None => Ok(()),
    }
}

/// Returns the other pods as they will be once the resizes that take precedence over `pod`'s have been admitted.
fn after_earlier_resizes(pod: &AdmittedPod, others: &[AdmittedPod], node: &Node) -> Vec<Pod> {
    let is_ahead = |index: &usize| others[*index].has_pending_resize() && others[*index].rank() < pod.rank();
    let mut ahead: Vec<usize> = (0..others.len()).filter(is_ahead).collect();
    ahead.sort_by_cached_key(|index| others[*index].rank());

    let mut running: Vec<Pod> = others.iter().map(|other| other.allocated.clone()).collect();
    for index in ahead {
        // The other pod must fit alongside the rest, which includes this one.
        running[index] = pod.allocated.clone();
        let other = &others[index];
        let fits = insufficient_resource(&other.desired, &running, node).is_none();
        running[index] = if fits { other.desired.clone() } else { other.allocated.clone() };
    }

    running
}

/// Returns the resources in a pod's spec.
#[must_use]
pub fn allocation_of(pod: &Pod) -> Allocation {
    let pod_level = pod.spec().resources_opt().map(|resources| (POD_LEVEL.to_owned(), Resources::of(resources)));
    let containers =
        pod.regular_containers().map(|container| (container.name().to_owned(), Resources::of(container.resources())));
    containers.chain(pod_level).collect()
}

/// Returns a copy of the pod with the resources of `allocation`.
pub(crate) fn with_allocation(pod: &Pod, allocation: &Allocation) -> Pod {
    let mut pod = pod.clone();
    let spec = pod.spec_mut();
    allocate_containers(spec.init_containers_mut(), allocation);
    allocate_containers(spec.containers_mut(), allocation);

    match allocation.get(POD_LEVEL) {
        Some(allocated) => allocated.write_to(spec.resources_mut()),
        None => spec.set_resources(Value::Null),
    }

    pod
}

fn allocate_containers(containers: &mut [Container], allocation: &Allocation) {
    for container in containers {
        if let Some(allocated) = allocation.get(container.name()) {
            allocated.write_to(container.resources_mut());
        }
    }
}

/// Records the pod's resources as allocated. If they have changed, a resize starts.
pub(crate) fn record_allocation(pod: &Pod, history: &mut PodHistory) {
    if history.allocated.is_empty() {
        history.allocated = allocation_of(pod);
    } else if is_requested(pod, &history.allocated) {
        let previous = std::mem::replace(&mut history.allocated, allocation_of(pod));
        history.actuated.get_or_insert(previous);
    }
}

/// Returns a pod's resources in the form used in Events.
pub(crate) fn summary(pod: &Pod) -> Value {
    let mut summary =
        json!({ "containers": pod.spec().containers().iter().map(container_summary).collect::<Vec<_>>() });
    if !pod.spec().init_containers().is_empty() {
        summary["initContainers"] = pod.spec().init_containers().iter().map(container_summary).collect();
    }
    if pod.metadata().generation() > 0 {
        summary["generation"] = pod.metadata().generation().into();
    }

    summary
}

fn container_summary(container: &Container) -> Value {
    let mut resources = Map::new();
    for (field, list) in [("limits", container.resources().limits()), ("requests", container.resources().requests())] {
        if !list.is_empty() {
            let amounts: Map = list.iter().map(|(name, amount)| (name.clone(), plain(amount).into())).collect();
            resources.insert(field, amounts.into());
        }
    }

    json!({ "name": container.name(), "resources": resources })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(cpu: &str) -> Value {
        json!({ "spec": { "containers": [{ "name": "c", "resources": { "requests": { "cpu": cpu } } }] } })
    }

    /// Returns a pod that has been allocated 1 CPU.
    fn admitted(desired: &Value) -> AdmittedPod {
        AdmittedPod::new(desired.clone().into(), &allocation_of(&object("1").into()))
    }

    /// Admits a resize on a node with 4 CPUs and one other pod.
    fn admit(pod: &Value, other: &Value) -> Result<(), String> {
        let node = json!({ "status": { "allocatable": { "cpu": "4", "pods": "10" } } });
        let result = admit_resize(&admitted(pod), &[admitted(other)], Some(Node::of(&node)));
        result.map_err(|pending| format!("{}: {}", pending.reason, pending.message))
    }

    #[test]
    fn admits_resize_only_if_it_fits() {
        assert!(!admitted(&object("1000m")).has_pending_resize());
        assert_eq!(admit(&object("3"), &object("1")), Ok(()));
        let later = "Deferred: Node didn't have enough resource: cpu, requested: 4000, used: 1000, capacity: 4000";
        assert_eq!(admit(&object("4"), &object("1")).unwrap_err(), later);
        let never = "Infeasible: Node didn't have enough capacity: cpu, requested: 5000, capacity: 4000";
        assert_eq!(admit(&object("5"), &object("1")).unwrap_err(), never);
        assert!(admit_resize(&admitted(&object("2")), &[], None).unwrap_err().is_deferred());
    }

    #[test]
    fn added_pod_level_resources_need_admission() {
        let mut pod = object("1");
        pod["spec"]["resources"] = json!({ "requests": { "cpu": "4" } });
        assert!(admitted(&pod).has_pending_resize() && admitted(&pod).allocated.spec().resources_opt().is_none());
        assert!(admit(&pod, &object("1")).is_err());
    }

    #[test]
    fn pending_resizes_are_admitted_in_order() {
        let pod = |cpu: &str, priority: i64, since: &str| {
            let mut pod = object(cpu);
            pod["spec"]["priority"] = priority.into();
            pod["status"] = json!({ "conditions": [{ "type": "PodResizePending", "lastTransitionTime": since }] });
            pod
        };
        let check = |one: Value, other: Value, expect: (bool, bool)| {
            assert_eq!((admit(&one, &other).is_ok(), admit(&other, &one).is_ok()), expect, "{one} {other}");
        };
        let early = "2026-01-01T00:00:00Z";
        let late = "2026-01-01T00:00:01Z";
        check(pod("3", 0, early), pod("3", 0, late), (true, false));
        check(pod("3", 0, early), pod("3", 1, late), (false, true));
        // A resize that does not fit blocks no other.
        check(pod("4", 1, early), pod("3", 0, late), (false, true));
        // A decrease frees capacity first.
        check(pod("3500m", 1, early), pod("500m", 0, late), (true, true));
    }
}
