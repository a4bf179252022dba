//! Taints new nodes so that no pods are scheduled before the node is Ready. The node controller then removes the taint.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/admission-controllers/#taintnodesbycondition>.

use api::kinds::read::child;
use api_json::json;
use api_views::Node;

const NOT_READY: &str = "node.kubernetes.io/not-ready";

/// Adds the not-ready taint if it is missing.
pub(super) fn add_not_ready_taint(node: &mut Node) {
    if node.spec().taints().iter().any(|taint| taint.key() == NOT_READY && taint.effect() == "NoSchedule") {
        return;
    }

    if let Some(spec) = child(node.as_value_mut(), "spec")
        && let Some(taints) = spec.entry("taints").or_insert_with(|| json!([])).as_array_mut()
    {
        taints.push(json!({ "key": NOT_READY, "effect": "NoSchedule" }));
    }
}
