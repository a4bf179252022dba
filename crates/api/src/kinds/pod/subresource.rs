//! Pod subresources. The API server implements the streaming ones: `log`, `exec`, `attach`, `portforward` and `proxy`.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#Operations>.

use std::collections::{BTreeMap, VecDeque};

use api_json::Value;

use super::super::read::{child, items, text};
use super::super::{CREATE, Subresource, writable};
use super::{TYPE, complete_resize, count_generation};

/// All pod subresources, sorted by name.
pub(super) const ALL: &[Subresource] = &[
    Subresource { name: "attach", kind: "PodAttachOptions", type_name: "", verbs: CONNECT, ..BASE },
    Subresource {
        name: "binding",
        kind: "Binding",
        type_name: super::binding::TYPE,
        verbs: CREATE,
        writable: writable::POD_BINDING,
        ..BASE
    },
    Subresource {
        name: "ephemeralcontainers",
        writable: writable::POD_EPHEMERAL_CONTAINERS,
        complete: count_generation,
        ..BASE
    },
    Subresource {
        name: "eviction",
        group: "policy",
        version: "v1",
        kind: "Eviction",
        type_name: "io.k8s.api.policy.v1.Eviction",
        verbs: CREATE,
        ..BASE
    },
    Subresource { name: "exec", kind: "PodExecOptions", type_name: "", verbs: CONNECT, ..BASE },
    Subresource { name: "log", verbs: &["get"], ..BASE },
    Subresource { name: "portforward", kind: "PodPortForwardOptions", type_name: "", verbs: CONNECT, ..BASE },
    Subresource::proxy("PodProxyOptions"),
    Subresource { name: "resize", writable: writable::POD_RESIZE, complete: complete_resize, ..BASE },
    Subresource { writable: writable::POD_STATUS, complete: restore_omitted_status, ..BASE },
];

/// Verbs of a streaming subresource.
const CONNECT: &[&str] = &["create", "get"];

const BASE: Subresource = Subresource::status("Pod", TYPE, writable::NOTHING);

const OBSERVED_GENERATION: &str = "observedGeneration";

const CLAIM_STATUSES: &str = "resourceClaimStatuses";

/// Restores the QoS class, the claim statuses and the observed generations if they are missing, because older clients
/// drop them.
fn restore_omitted_status(new: &mut Value, old: &Value) {
    let Some(status) = child(new, "status") else { return };
    for field in ["qosClass", CLAIM_STATUSES, "extendedResourceClaimStatus", OBSERVED_GENERATION] {
        if let Some(stored) = old["status"].get(field) {
            status.entry(field).or_insert_with(|| stored.clone());
        }
    }

    // An empty list is how a client clears the field.
    if status.get(CLAIM_STATUSES).and_then(Value::as_array).is_some_and(|list| list.is_empty()) {
        status.remove(CLAIM_STATUSES);
    }

    // A type may occur more than once. Such conditions are paired in order.
    let mut stored: BTreeMap<&str, VecDeque<&Value>> = BTreeMap::new();
    for condition in items(old, "/status/conditions") {
        stored.entry(text(condition, "/type")).or_default().push_back(condition);
    }

    for condition in status.get_mut("conditions").and_then(Value::as_array_mut).into_iter().flatten() {
        let before = stored.get_mut(text(condition, "/type")).and_then(VecDeque::pop_front);
        if let Some(generation) = before.and_then(|before| before.get(OBSERVED_GENERATION))
            && let Some(fields) = condition.as_object_mut()
        {
            fields.entry(OBSERVED_GENERATION).or_insert_with(|| generation.clone());
        }
    }
}
