//! Finds the pods that would not stop.

use api::{condition, meta};
use api_json::Value;
use api_views::{Pod, StatefulSet};

use super::{Handover, sharing};
use crate::nodes::is_down;
use crate::object::{ObjectId, built_in_id, built_in_kind, is_custom};
use crate::risk::{Assessment, Risk};
use crate::workloads::is_storage_driver;

/// Reports the workloads that cannot be stopped, and the pods that would keep running although their objects or data
/// move.
pub(super) fn check(handover: &Handover<'_>, assessment: &mut Assessment) {
    for (id, pods) in handover.stopping_pods() {
        let Some(workload) = handover.from.objects.get(&id) else { continue };
        check_nodes(handover, workload, &pods, assessment);

        if is_scale_down_stuck(handover, workload, &pods) {
            let message = format!(
                "cannot scale down in {}, because it stops its pods in order and waits for those that are not ready; \
                 fix the pods, or scale it down and delete them",
                handover.from.name
            );
            assessment.risks.insert(Risk { name: None, message, object: id });
        }
    }

    for pod in handover.other_pods(handover.from) {
        if let Some(message) = duplicate(handover, pod).or_else(|| sharing::lost_access(handover, pod)) {
            assessment.add(ObjectId::of(pod), pod, message);
            assessment.unstoppable_pods.insert(meta::uid(pod).to_owned());
        }
    }
}

/// A node that is cut off from its cluster keeps running its pods.
fn check_nodes(handover: &Handover<'_>, workload: &Value, pods: &[&Value], assessment: &mut Assessment) {
    for pod in pods {
        let node = Pod::of(pod).spec().node_name();
        if is_down(handover.from.objects, node) {
            let message = format!(
                "the node {node} in {} is not Ready, so nothing confirms that the pods there stop; bring it back, or \
                 power it off and delete its Node",
                handover.from.name
            );
            assessment.add(built_in_id("Node", "", node), workload, message);
            assessment.unstoppable_pods.insert(meta::uid(pod).to_owned());
        }
    }
}

/// An ordered StatefulSet deletes its last pod only if that is ready or the first unready one, and then waits until
/// the pod is gone.
fn is_scale_down_stuck(handover: &Handover<'_>, workload: &Value, pods: &[&Value]) -> bool {
    let is_parallel = StatefulSet::of(workload).spec().pod_management_policy() == "Parallel";
    if built_in_kind(workload) != "StatefulSet" || is_parallel {
        return false;
    }

    // The pods are sorted by name, so the first is the last to stop.
    let is_on_dead_node = |pod: &&Value| is_down(handover.from.objects, Pod::of(pod).spec().node_name());
    let unready = pods.iter().filter(|pod| !condition::holds(pod, "Ready"));
    pods.iter().skip(1).any(is_on_dead_node) || unready.count() > 1
}

/// Explains why a pod that keeps running would also run in the other cluster, or would be missing there.
fn duplicate(handover: &Handover<'_>, pod: &Value) -> Option<String> {
    // The plan announces that these run in both clusters.
    if !handover.includes(meta::namespace(pod)) || is_storage_driver(pod) {
        return None;
    }

    let from = handover.from.name;
    if let Some(owner) = handover.from.objects.controllers(pod).filter(|owner| handover.is_moving(owner)).last() {
        return Some(format!(
            "would run in both clusters, because this command cannot stop the pods of {}; stop them in {from} first \
             (see docs/install/from-k3s.md#pods-of-an-operator)",
            ObjectId::of(owner)
        ));
    }

    if handover.is_moving(pod) {
        return Some(format!(
            "would run in both clusters, because only deletion stops a pod without a controller; save its manifest \
             and delete it in {from}"
        ));
    }

    // The objects of an aggregated API are not read.
    let controller = meta::controller_of(pod)?;
    let is_unknown = is_custom(controller) && handover.from.objects.owner(controller).is_none();
    is_unknown.then(|| format!("neither stops nor moves, because its {} was not found", meta::kind(controller)))
}
