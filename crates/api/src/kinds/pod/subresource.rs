//! Pod subresources. The API server implements the streaming ones: `log`, `exec`, `attach`, `portforward` and `proxy`.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#Operations>.

use api_json::Value;

use super::super::read::{carry_over, child, items, text};
use super::super::{CREATE, PROXY_VERBS, STATUS_VERBS, Subresource};
use super::TYPE;

/// All pod subresources, sorted by name.
pub(super) const ALL: &[Subresource] = &[
    Subresource { name: "attach", kind: "PodAttachOptions", type_name: "", verbs: CONNECT, ..BASE },
    Subresource {
        name: "binding",
        kind: "Binding",
        type_name: super::binding::TYPE,
        verbs: CREATE,
        prepare_update: |_, _| {},
        ..BASE
    },
    Subresource { name: "ephemeralcontainers", prepare_update: keep_ephemeral, ..BASE },
    Subresource {
        name: "eviction",
        group: "policy",
        version: "v1",
        kind: "Eviction",
        type_name: "io.k8s.api.policy.v1.Eviction",
        verbs: CREATE,
        prepare_update: |_, _| {},
    },
    Subresource { name: "exec", kind: "PodExecOptions", type_name: "", verbs: CONNECT, ..BASE },
    Subresource { name: "log", verbs: &["get"], ..BASE },
    Subresource { name: "portforward", kind: "PodPortForwardOptions", type_name: "", verbs: CONNECT, ..BASE },
    Subresource { name: "proxy", kind: "PodProxyOptions", type_name: "", verbs: PROXY_VERBS, ..BASE },
    Subresource { name: "resize", prepare_update: keep_resources, ..BASE },
    Subresource { name: "status", prepare_update: keep_status, ..BASE },
];

/// Verbs of a streaming subresource.
const CONNECT: &[&str] = &["create", "get"];

const BASE: Subresource = Subresource {
    name: "",
    group: "",
    version: "",
    kind: "Pod",
    type_name: TYPE,
    verbs: STATUS_VERBS,
    prepare_update: |_, _| {},
};

/// Resets the status and all of the spec except `ephemeralContainers`.
fn keep_ephemeral(new: &mut Value, old: &Value) {
    let requested = new.pointer("/spec/ephemeralContainers").cloned();
    carry_over(new, old, "spec");
    carry_over(new, old, "status");
    set(new, "ephemeralContainers", requested);
    super::count_generation(new, old);
}

/// Resets everything except resources and resize policies. A container list whose names have changed is kept, so that
/// validation rejects it.
fn keep_resources(new: &mut Value, old: &Value) {
    let requested = new.get("spec").cloned().unwrap_or_default();
    carry_over(new, old, "metadata");
    carry_over(new, old, "spec");
    carry_over(new, old, "status");

    if let Some(spec) = new.get_mut("spec") {
        carry_over(spec, &requested, "resources");
    }

    for list in ["containers", "initContainers"] {
        let pointer = format!("/spec/{list}");
        let desired = items(&requested, &format!("/{list}"));
        let stored = items(old, &pointer);
        if !desired
            .iter()
            .map(|container| text(container, "/name"))
            .eq(stored.iter().map(|container| text(container, "/name")))
        {
            set(new, list, requested.get(list).cloned());
            continue;
        }

        let containers = new.pointer_mut(&pointer).and_then(Value::as_array_mut);
        for (container, desired) in containers.into_iter().flatten().zip(desired) {
            carry_over(container, desired, "resources");
            carry_over(container, desired, "resizePolicy");
        }
    }

    super::count_generation(new, old);
}

/// Resets the spec, the deletion timestamp and the owner references.
fn keep_status(new: &mut Value, old: &Value) {
    carry_over(new, old, "spec");
    for field in ["deletionTimestamp", "ownerReferences"] {
        let stored = old["metadata"].get(field).cloned();
        crate::meta::set(new, field, stored);
    }

    if let (Some(status), Some(class)) = (child(new, "status"), old.pointer("/status/qosClass")) {
        status.entry("qosClass").or_insert_with(|| class.clone());
    }
}

fn set(pod: &mut Value, field: &str, value: Option<Value>) {
    let Some(spec) = child(pod, "spec") else { return };
    match value {
        Some(value) => _ = spec.insert(field, value),
        None => _ = spec.remove(field),
    }
}
