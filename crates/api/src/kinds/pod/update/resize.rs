//! Validation of in-place pod resizes.
//!
//! See <https://kubernetes.io/docs/tasks/configure-pod-container/resize-container-resources/>.

use serde_json::{Value, json};

use super::super::super::read::{items, text};
use super::super::{qos, validate};
use super::{CONTAINERS, SPEC};
use crate::field::{Errors, Path};
use crate::meta;

/// Validates a resize. Only CPU and memory may change, and the QoS class must stay the same.
pub(super) fn check(new: &Value, old: &Value, errors: &mut Errors) {
    let unsupported = match old {
        _ if meta::annotation(old, validate::MIRROR).is_some() => Some("static pods cannot be resized"),
        _ if text(old, "/spec/os/name") == "windows" => Some("windows pods cannot be resized"),
        _ => None,
    };
    if let Some(why) = unsupported {
        errors.0.clear();
        return errors.forbidden(&Path::new(""), why);
    }
    if qos::class(new) != text(old, "/status/qosClass") {
        let class = text(new, "/status/qosClass");
        errors.invalid(&SPEC, class, "Pod QOS Class may not change as a result of resizing");
    }
    let whole = |pod: &Value| json!({ "resources": pod.pointer("/spec/resources").cloned().unwrap_or_default() });
    resized(&whole(new), &whole(old), true, &SPEC.child("resources"), errors);
    for list in CONTAINERS {
        let pointer = format!("/spec/{list}");
        let path = SPEC.child(list);
        for (index, (now, before)) in items(new, &pointer).iter().zip(items(old, &pointer)).enumerate() {
            let running = list == "containers" || text(before, "/restartPolicy") == "Always";
            if running {
                resized(now, before, list == "containers", &path.index(index).child("resources"), errors);
            } else if now.get("resources") != before.get("resources") {
                errors.forbidden(&SPEC, "resources for non-sidecar init containers are immutable");
            }
        }
    }
}

fn resized(new: &Value, old: &Value, regular: bool, path: &Path<'_>, errors: &mut Errors) {
    for part in ["requests", "limits"] {
        let amounts = |container: &Value| container.pointer(&format!("/resources/{part}")).cloned().unwrap_or_default();
        let (now, before) = (amounts(new), amounts(old));
        let removed = before.as_object().into_iter().flatten().any(|(name, _)| now.get(name).is_none());
        if removed {
            errors.forbidden(&path.child(part), format!("resource {part} cannot be removed"));
        }
        let other = |name: &&String| !matches!(name.as_str(), "cpu" | "memory") && now.get(*name) != before.get(*name);
        if now.as_object().into_iter().flatten().any(|(name, _)| other(&name)) {
            let of = if regular { "" } else { " for sidecar containers" };
            errors.forbidden(&SPEC, format!("only cpu and memory resources{of} are mutable"));
        }
    }
}
