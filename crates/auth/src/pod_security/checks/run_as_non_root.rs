//! Requires `runAsNonRoot: true`.

use api_json::Value;

use super::helpers::{has_user_namespace, listed, names, setters};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check {
    id: "runAsNonRoot",
    since: &[(0, test), (35, |pod| if has_user_namespace(pod) { None } else { test(pod) })],
    overrides: "",
};

fn test(pod: &Value) -> Option<Violation> {
    let bool_at = |object: &Value, pointer: &str| object.pointer(pointer).and_then(Value::as_bool);
    let own = |container: &Value| bool_at(container, "/securityContext/runAsNonRoot");
    let by_pod = bool_at(pod, "/spec/securityContext/runAsNonRoot");
    let violation = |detail| Some(Violation { reason: "runAsNonRoot != true", detail });
    let bad = names(pod, |container| own(container) == Some(false));
    if let Some(setters) = setters(by_pod == Some(false), &bad) {
        return violation(format!("{setters} must not set securityContext.runAsNonRoot=false"));
    }
    let unset = names(pod, |container| own(container).is_none() && by_pod != Some(true));
    match unset.is_empty() {
        true => None,
        false => violation(format!("pod or {} must set securityContext.runAsNonRoot=true", listed(&unset))),
    }
}
