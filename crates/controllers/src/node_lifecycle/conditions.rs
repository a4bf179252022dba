//! The conditions that are written on behalf of an unresponsive kubelet.

use api::kinds::read::{items, text};
use api::meta;
use api_json::{Value, json};
use jiff::Timestamp;

/// The node conditions that the kubelet maintains.
const KUBELET_CONDITIONS: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// Returns the node's conditions with the kubelet's set to Unknown, or `None` if they already are.
pub(super) fn unknown(node: &Value, now: Timestamp) -> Option<Vec<Value>> {
    let mut conditions = items(node, "/status/conditions").to_vec();
    let mut changed = false;
    for name in KUBELET_CONDITIONS {
        let at = meta::time(now);
        match conditions.iter_mut().find(|condition| text(condition, "/type") == name) {
            Some(existing) if text(existing, "/status") == "Unknown" => continue,
            Some(existing) => {
                existing["status"] = "Unknown".into();
                existing["reason"] = "NodeStatusUnknown".into();
                existing["message"] = "Kubelet stopped posting node status.".into();
                existing["lastTransitionTime"] = at.into();
            }
            None => conditions.push(json!({
                "type": name, "status": "Unknown", "reason": "NodeStatusNeverUpdated",
                "message": "Kubelet never posted node status.", "lastTransitionTime": at,
            })),
        }
        changed = true;
    }
    changed.then_some(conditions)
}

/// Returns the pod's conditions with Ready set to False, or `None` if it is not ready.
pub(super) fn not_ready(pod: &Value, now: Timestamp) -> Option<Vec<Value>> {
    let mut conditions = items(pod, "/status/conditions").to_vec();
    let ready = |condition: &&mut Value| text(condition, "/type") == "Ready" && text(condition, "/status") == "True";
    let ready = conditions.iter_mut().find(ready)?;
    ready["status"] = "False".into();
    ready["lastTransitionTime"] = meta::time(now).into();
    Some(conditions)
}
