//! Binding: assigns a pod to a node. It is posted to `pods/<name>/binding` or to the legacy `bindings` resource.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/binding-v1/>.

use crate::kinds::BuiltIn;
use api_json::Value;
use jiff::Timestamp;

use super::super::read::text;
use super::super::{CREATE, Hooks, Kind, NameRule, columns};
use super::{Condition, set_condition};
use crate::field::{Errors, Path};
use crate::meta;

/// Core v1 Binding. It is not stored.
pub static BINDING: Kind = Kind::built_in(&BuiltIn {
    group: "",
    version: "v1",
    kind: "Binding",
    list_kind: "",
    plural: "bindings",
    singular: "binding",
    short_names: &[],
    categories: &[],
    namespaced: true,
    verbs: CREATE,
    subresources: &[],
    type_name: TYPE,
    storage: None,
    name_rule: NameRule::Any,
    fields: &[],
    indexes: &[],
    columns: columns::DEFAULT,
    hooks: Hooks::NONE,
});

/// The OpenAPI type name.
pub(super) const TYPE: &str = "io.k8s.api.core.v1.Binding";

/// Validates a Binding.
pub fn validate(binding: &Value, errors: &mut Errors) {
    let target = Path::new("target");
    let kind = text(binding, "/target/kind");
    if !matches!(kind, "" | "Node") {
        errors.not_supported(&target.child("kind"), kind, &["Node", "<empty>"]);
    }
    if text(binding, "/target/name").is_empty() {
        // As upstream, only an empty name is rejected.
        errors.required(&target.child("name"), "");
    }
}

/// Why a pod cannot be bound. The message follows `Operation cannot be fulfilled on pods/binding "x": `.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BindError {
    /// The pod is being deleted.
    #[error("pod {0} is being deleted, cannot be assigned to a host")]
    Deleting(String),
    /// The pod already has a node.
    #[error("pod {0} is already assigned to node {1:?}")]
    Assigned(String, String),
    /// The pod has scheduling gates.
    #[error("pod {0} has non-empty .spec.schedulingGates")]
    Gated(String),
}

/// Binds a pod in place to the node that the Binding names.
///
/// # Errors
/// Returns a [`BindError`] if the pod cannot be bound.
pub fn bind(pod: &mut Value, binding: &Value, now: Timestamp) -> Result<(), BindError> {
    let name = || meta::name(pod).to_owned();
    if meta::is_being_deleted(pod) {
        return Err(BindError::Deleting(name()));
    }
    let node = text(pod, "/spec/nodeName");
    if !node.is_empty() {
        return Err(BindError::Assigned(name(), node.to_owned()));
    }
    if pod.pointer("/spec/schedulingGates").and_then(Value::as_array).is_some_and(|gates| !gates.is_empty()) {
        return Err(BindError::Gated(name()));
    }

    pod["spec"]["nodeName"] = text(binding, "/target/name").into();
    for field in ["annotations", "labels"] {
        merge(pod, binding, field);
    }

    if let Some(status) = pod.get_mut("status").and_then(Value::as_object_mut) {
        // Release the capacity reserved on the nominated node.
        status.remove("nominatedNodeName");
    }

    // The kubelet adds the generation.
    let scheduled =
        Condition { r#type: "PodScheduled", status: "True", reason: "", message: "", observed_generation: 0 };
    set_condition(pod, scheduled, now);
    Ok(())
}

/// Adds the Binding's labels or annotations, as `field` says, to the pod's. The Binding's values win.
fn merge(pod: &mut Value, binding: &Value, field: &str) {
    let Some(added) = meta::get(binding).and_then(|metadata| metadata.get(field)).and_then(Value::as_object) else {
        return;
    };

    let mut all = meta::get(pod)
        .and_then(|metadata| metadata.get(field))
        .cloned()
        .unwrap_or_else(|| Value::Object(Default::default()));
    if let Some(all) = all.as_object_mut() {
        all.extend(added.clone());
    }

    meta::set(pod, field, Some(all));
}
