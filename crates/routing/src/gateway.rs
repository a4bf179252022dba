//! What Gateways and their routes say, and what is said of them: one judgement for both, so that a condition never tells of what is not
//! served. Main type: [`Judge`]. Spec: <https://gateway-api.sigs.k8s.io/reference/spec/>.
//!
//! Gateways share the nodes' addresses and ports, unless their class gives each its own ([`service`]). Left out: the filters `ExternalAuth`
//! and `ExtensionRef`, TLS that ends here for TLSRoutes, ListenerSets, BackendTLSPolicies.

mod attach;
mod class;
mod grpc;
mod http;
mod judge;
mod listener;
mod reference;
pub mod service;

use std::sync::Arc;

use api::kinds::read::text;
use api::{condition, meta};
use jiff::Timestamp;
use serde_json::{Value, json};

pub use judge::{Judge, Key};
pub(crate) use listener::own_certificates;

use crate::source::Name;

/// The API group of all these kinds.
pub const GROUP: &str = "gateway.networking.k8s.io";

/// Who acts on Gateways of our classes.
pub const CONTROLLER: &str = "mesh.dev/gateway";

/// Kinds that are read, by their plurals.
pub const PLURALS: [&str; 6] =
    ["gatewayclasses", "gateways", "httproutes", "grpcroutes", "tlsroutes", "referencegrants"];

/// What is there.
pub trait World {
    /// An object of one of [`PLURALS`], or of `namespaces`, `secrets` and `services`.
    fn get(&self, plural: &str, name: &Name) -> Option<Arc<Value>>;
    /// The ReferenceGrants of a namespace.
    fn grants(&self, namespace: &str) -> Vec<Arc<Value>>;
}

/// A status that an object should have.
#[derive(Clone, Debug)]
pub struct Said {
    /// It, as it is.
    pub object: Arc<Value>,
    /// Its status; conditions without times.
    pub status: Value,
}

/// The class that a Gateway names.
#[must_use]
pub fn class_of(gateway: &Value) -> Name {
    Name::new("", text(gateway, "/spec/gatewayClassName"))
}

/// A condition of an object, as of now.
fn condition(kind: &str, holds: bool, reason: &str, message: &str, object: &Value) -> Value {
    json!({
        "type": kind, "status": if holds { "True" } else { "False" }, "reason": reason, "message": message,
        "observedGeneration": meta::generation(object),
    })
}

impl Said {
    /// The object's status with this in it, where that differs from what it has. Conditions keep the time since when they hold, and
    /// what other controllers say stays.
    #[must_use]
    pub fn applied(&self, now: Timestamp) -> Option<Value> {
        let before = self.object.get("status").cloned().unwrap_or_else(|| json!({}));
        let mut status = self.status.clone();
        settle(&mut status, &before, now);
        for (field, key) in [("listeners", "name"), ("parents", "parentRef")] {
            let known = before.get(field).and_then(Value::as_array).cloned().unwrap_or_default();
            for one in status.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten() {
                let own = |other: &&Value| {
                    other.get(key) == one.get(key) && other.get("controllerName") == one.get("controllerName")
                };
                let own = known.iter().find(own).cloned().unwrap_or_default();
                settle(one, &own, now);
            }
            if field == "parents"
                && let Some(parents) = status.get_mut(field).and_then(Value::as_array_mut)
            {
                parents.extend(known.into_iter().filter(|one| text(one, "/controllerName") != CONTROLLER));
            }
        }
        let mut after = before.clone();
        for (field, value) in status.as_object().into_iter().flatten() {
            after[field.as_str()] = value.clone();
        }
        (after != before).then_some(after)
    }
}

/// Puts conditions into the list that was there before.
fn settle(status: &mut Value, before: &Value, now: Timestamp) {
    let Some(new) = status.get_mut("conditions").map(Value::take) else { return };
    let mut list = json!({ "conditions": before.get("conditions").cloned().unwrap_or_else(|| json!([])) });
    for one in new.as_array().into_iter().flatten() {
        condition::set(&mut list, one.clone(), now);
    }
    status["conditions"] = list["conditions"].take();
}

#[cfg(test)]
mod tests;
