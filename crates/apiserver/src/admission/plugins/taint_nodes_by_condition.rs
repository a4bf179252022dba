//! A new node takes no pods before it has said that it is ready. Main function: [`complete`]. The controller of nodes takes the
//! taint away then. Spec: <https://kubernetes.io/docs/reference/access-authn-authz/admission-controllers/#taintnodesbycondition>.

use api::kinds::read::{child, items, text};
use serde_json::{Value, json};
use store::{Guard, View};

use crate::status::ApiError;

const NOT_READY: &str = "node.kubernetes.io/not-ready";

/// Taints it, unless it is.
///
/// # Errors
/// None.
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
