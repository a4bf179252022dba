//! Requires `allowPrivilegeEscalation: false`.

use api_json::Value;

use super::helpers::{is_windows, listed, names};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check {
    id: "allowPrivilegeEscalation",
    since: &[(8, test), (25, |pod| if is_windows(pod) { None } else { test(pod) })],
    overrides: "",
};

fn test(pod: &Value) -> Option<Violation> {
    let field = "/securityContext/allowPrivilegeEscalation";
    let bad = names(pod, |container| container.pointer(field) != Some(&Value::Bool(false)));
    let detail = format!("{} must set securityContext.allowPrivilegeEscalation=false", listed(&bad));
    (!bad.is_empty()).then_some(Violation { reason: "allowPrivilegeEscalation != false", detail })
}
