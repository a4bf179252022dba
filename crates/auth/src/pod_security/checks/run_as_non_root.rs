//! Requires `runAsNonRoot: true`.

use serde_json::Value;

use super::{
    Check, Violation,
    words::{has_own_users, listed, names, setters},
};

pub(super) const CHECK: Check = Check {
    id: "runAsNonRoot",
    since: &[(0, test), (35, |pod| if has_own_users(pod) { None } else { test(pod) })],
    instead_of: "",
};

fn test(pod: &Value) -> Option<Violation> {
    let said = |object: &Value, pointer: &str| object.pointer(pointer).and_then(Value::as_bool);
    let own = |container: &Value| said(container, "/securityContext/runAsNonRoot");
    let by_pod = said(pod, "/spec/securityContext/runAsNonRoot");
    let violation = |detail| Some(Violation { reason: "runAsNonRoot != true", detail });
    let bad = names(pod, |container| own(container) == Some(false));
    if let Some(setters) = setters(by_pod == Some(false), &bad) {
        return violation(format!("{setters} must not set securityContext.runAsNonRoot=false"));
    }
    let silent = names(pod, |container| own(container).is_none() && by_pod != Some(true));
    match silent.is_empty() {
        true => None,
        false => violation(format!("pod or {} must set securityContext.runAsNonRoot=true", listed(&silent))),
    }
}
