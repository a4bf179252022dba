//! ComponentStatus: the health of control plane components. It is not stored; responses come from the node's own health
//! checks.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/cluster-resources/component-status-v1/>.

use api_json::{Value, json};

use super::columns::NAME;
use super::read::items;
use super::{BuiltIn, Column, Kind};

/// Core v1 ComponentStatus.
pub static COMPONENT_STATUS: Kind = Kind::built_in(&BuiltIn {
    kind: "ComponentStatus",
    list_kind: "ComponentStatusList",
    plural: "componentstatuses",
    singular: "componentstatus",
    short_names: &["cs"],
    verbs: &["get", "list"],
    type_name: "io.k8s.api.core.v1.ComponentStatus",
    indexes: &[],
    columns: &[
        NAME,
        Column::text("Status", "Whether the component is healthy.", 0, |one, _| match healthy(one, "status") {
            "True" => "Healthy".into(),
            "False" => "Unhealthy".into(),
            _ => "Unknown".into(),
        }),
        Column::text("Message", "The health check's message.", 0, |one, _| healthy(one, "message").into()),
        Column::text("Error", "The health check's error.", 0, |one, _| healthy(one, "error").into()),
    ],
    ..BuiltIn::STORED
});

/// Upstream's component names. In Mesh, every voter plays all of these roles.
pub const COMPONENTS: &[&str] = &["controller-manager", "etcd-0", "scheduler"];

fn healthy<'a>(one: &'a Value, field: &str) -> &'a str {
    let found = items(one, "/conditions").iter().find(|condition| condition["type"] == "Healthy");
    found.and_then(|condition| condition.get(field)).and_then(Value::as_str).unwrap_or_default()
}

/// Builds a ComponentStatus, which is healthy if `error` is `None`.
#[must_use]
pub fn of(name: &str, error: Option<&str>) -> Value {
    let condition = match error {
        None => json!({ "type": "Healthy", "status": "True", "message": "ok" }),
        Some(why) => json!({ "type": "Healthy", "status": "False", "message": why }),
    };
    json!({
        "apiVersion": "v1", "kind": "ComponentStatus", "metadata": { "name": name }, "conditions": [condition],
    })
}
