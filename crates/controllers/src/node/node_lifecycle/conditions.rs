//! The conditions that are written on behalf of an unresponsive kubelet.

use api::meta;
use api_json::json;
use api_views::{Node, NodeCondition, Pod, PodCondition};
use jiff::Timestamp;

/// The node conditions that the kubelet maintains.
const KUBELET_CONDITIONS: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// Returns the node's conditions with the kubelet's set to Unknown, or `None` if they already are.
pub(super) fn unknown(node: &Node, now: Timestamp) -> Option<Vec<NodeCondition>> {
    let mut conditions = node.status().conditions().to_vec();
    let mut changed = false;

    for name in KUBELET_CONDITIONS {
        let at = meta::time(now);
        match conditions.iter_mut().find(|condition| condition.type_() == name) {
            Some(existing) if existing.status() == "Unknown" => continue,
            Some(existing) => {
                existing.set_status("Unknown");
                existing.set_reason("NodeStatusUnknown");
                existing.set_message("Kubelet stopped posting node status.");
                existing.set_last_transition_time(at);
            }
            None => conditions.push(
                json!({
                    "type": name, "status": "Unknown", "reason": "NodeStatusNeverUpdated",
                    "message": "Kubelet never posted node status.", "lastTransitionTime": at,
                })
                .into(),
            ),
        }
        changed = true;
    }
    changed.then_some(conditions)
}

/// Returns the pod's conditions with Ready set to False, or `None` if it is not ready.
pub(super) fn not_ready(pod: &Pod, now: Timestamp) -> Option<Vec<PodCondition>> {
    let mut conditions = pod.status().conditions().to_vec();
    let ready = |condition: &&mut PodCondition| condition.type_() == "Ready" && condition.status() == "True";
    let ready = conditions.iter_mut().find(ready)?;

    ready.set_status("False");
    ready.set_last_transition_time(meta::time(now));
    Some(conditions)
}
