//! Translates Gateways and their routes into routing sources and status. One evaluation produces both, so a condition
//! never describes something that is not served. See <https://gateway-api.sigs.k8s.io/reference/spec/>.
//!
//! Gateways share the nodes' addresses and ports unless their class gives each its own ([`service`]). The
//! `ExternalAuth` and `ExtensionRef` filters are not supported.

mod attach;
mod backend_tls;
mod class;
mod evaluator;
mod features;
mod grpc;
mod http;
mod listener;
mod merged;
mod reference;
pub mod service;
mod status;
mod tls;

use std::sync::Arc;

use api::{condition, meta};
use api_json::{Value, json};
pub use class::shares_node_addresses;
pub use evaluator::{GatewayEvaluator, Key};
pub use features::retain_expressible;
use jiff::Timestamp;
pub(crate) use listener::own_certificates;
pub use tls::CA_KEY;

use crate::source::Name;
use crate::views::gateway_api;

/// The Gateway API group.
pub const GROUP: &str = "gateway.networking.k8s.io";

/// The controller name of mesh's GatewayClasses.
pub const CONTROLLER: &str = "mesh.dev/gateway";

/// The resources that are read.
pub const PLURALS: [&str; 10] = [
    "gatewayclasses",
    "gateways",
    "listenersets",
    "httproutes",
    "grpcroutes",
    "tlsroutes",
    "tcproutes",
    "udproutes",
    "backendtlspolicies",
    "referencegrants",
];

/// The type of a Gateway's condition that exists only while it is true.
const INSECURE_FALLBACK: &str = "InsecureFrontendValidationMode";

/// Read access to the cluster's objects.
pub trait GatewayObjects {
    /// Returns an object of one of [`PLURALS`], or of `configmaps`, `namespaces`, `secrets` or `services`.
    fn get(&self, plural: &str, name: &Name) -> Option<Arc<Value>>;
    /// Returns the ReferenceGrants of a namespace.
    fn grants(&self, namespace: &str) -> Vec<Arc<Value>>;
}

/// The status that an object should have.
#[derive(Clone, Debug)]
pub struct DesiredStatus {
    /// The current object.
    pub object: Arc<Value>,
    /// The desired status. Its conditions have no timestamps.
    pub status: Value,
}

/// Returns the name of a Gateway's class.
#[must_use]
pub fn class_of(gateway: &Value) -> Name {
    Name::new("", gateway_api::Gateway(gateway).class_name())
}

/// Returns the name of the Gateway that a ListenerSet names.
#[must_use]
pub fn parent_of(set: &Value) -> Option<Name> {
    let parent = gateway_api::Gateway(set).parent();
    let is_gateway = ["", GROUP].contains(&parent.group()) && ["", "Gateway"].contains(&parent.kind());

    is_gateway.then(|| reference::name(parent, meta::namespace(set)))
}

/// The reason and message of a condition that is false.
#[derive(Clone, Debug, PartialEq)]
struct Fault {
    reason: &'static str,
    message: String,
}

impl Fault {
    fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

/// Builds a condition that is true unless there is a fault.
fn condition_unless(kind: &str, fault: Option<&Fault>, object: &Value) -> Value {
    match fault {
        None => condition(kind, true, kind, "", object),
        Some(fault) => condition(kind, false, fault.reason, &fault.message, object),
    }
}

/// Builds a condition for the object's current generation.
fn condition(kind: &str, is_true: bool, reason: &str, message: &str, object: &Value) -> Value {
    json!({
        "type": kind,
        "status": if is_true { "True" } else { "False" },
        "reason": reason,
        "message": message,
        "observedGeneration": meta::generation(object),
    })
}

impl DesiredStatus {
    /// Merges the desired status into the object's status. Returns `None` if nothing changes. Unchanged conditions keep
    /// their transition times, and other controllers' entries are preserved.
    #[must_use]
    pub fn applied(&self, now: Timestamp) -> Option<Value> {
        let before = self.object.get("status").cloned().unwrap_or_else(|| json!({}));
        let mut status = self.status.clone();
        merge_conditions(&mut status, &before, now);
        merge_entries(&mut status, &before, "listeners", "name", now);

        for (list, key) in [("parents", "parentRef"), ("ancestors", "ancestorRef")] {
            merge_entries(&mut status, &before, list, key, now);

            if let Some(entries) = status.get_mut(list).and_then(Value::as_array_mut) {
                let existing = before[list].as_array().into_iter().flatten();
                entries.extend(existing.filter(|entry| entry["controllerName"] != CONTROLLER).cloned());
            }
        }

        let mut after = before.clone();
        for (field, value) in status.as_object().into_iter().flatten() {
            after[field.as_str()] = value.clone();
        }
        (after != before).then_some(after)
    }
}

/// Merges the conditions of each entry of `list` into those of the previous entry with the same `key` and controller.
fn merge_entries(status: &mut Value, before: &Value, list: &str, key: &str, now: Timestamp) {
    let Some(entries) = status.get_mut(list).and_then(Value::as_array_mut) else { return };

    for entry in entries {
        let is_same = |other: &&Value| other[key] == entry[key] && other["controllerName"] == entry["controllerName"];
        let previous = before[list].as_array().into_iter().flatten().find(is_same);
        merge_conditions(entry, previous.unwrap_or(&Value::Null), now);
    }
}

/// Merges the conditions of `status` into those of `before`.
fn merge_conditions(status: &mut Value, before: &Value, now: Timestamp) {
    let Some(new) = status.get_mut("conditions").map(Value::take) else { return };

    let is_desired = |kind: &Value| new.as_array().into_iter().flatten().any(|desired| desired["type"] == *kind);
    let old = before["conditions"].as_array().into_iter().flatten();
    let kept: Vec<Value> =
        old.filter(|old| old["type"] != INSECURE_FALLBACK || is_desired(&old["type"])).cloned().collect();

    let mut list = json!({ "conditions": kept });
    for desired in new.as_array().into_iter().flatten() {
        condition::set(&mut list, desired.clone(), now);
    }
    status["conditions"] = list["conditions"].take();
}

#[cfg(test)]
mod tests;
