//! Taints new nodes so that no pods are scheduled before the node is Ready. The node controller then removes the taint.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/admission-controllers/#taintnodesbycondition>.

use api::kinds::read::{child, items, text};
use api_json::{Value, json};
use store::{Guard, View};

use crate::status::ApiError;

const NOT_READY: &str = "node.kubernetes.io/not-ready";

/// Adds the not-ready taint if it is missing.
///
/// # Errors
/// Never fails.
pub(super) fn complete(_: &View, node: &mut Value) -> Result<Vec<Guard>, ApiError> {
    let same = |taint: &Value| text(taint, "/key") == NOT_READY && text(taint, "/effect") == "NoSchedule";
    if !items(node, "/spec/taints").iter().any(same)
        && let Some(spec) = child(node, "spec")
        && let Some(taints) = spec.entry("taints").or_insert_with(|| json!([])).as_array_mut()
    {
        taints.push(json!({ "key": NOT_READY, "effect": "NoSchedule" }));
    }
    Ok(Vec::new())
}
