//! Forbids `runAsUser: 0`.

use api_json::Value;

use super::helpers::{has_user_namespace, names, setters};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check {
    id: "runAsUser",
    since: &[(23, test), (35, |pod| if has_user_namespace(pod) { None } else { test(pod) })],
    overrides: "",
};

fn test(pod: &Value) -> Option<Violation> {
    let root = |object: &Value, pointer: &str| object.pointer(pointer).and_then(Value::as_i64) == Some(0);
    let bad = names(pod, |container| root(container, "/securityContext/runAsUser"));
    let setters = setters(root(pod, "/spec/securityContext/runAsUser"), &bad)?;
    Some(Violation { reason: "runAsUser=0", detail: format!("{setters} must not set runAsUser=0") })
}
