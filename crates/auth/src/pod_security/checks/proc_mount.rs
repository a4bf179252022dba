//! Requires the default `/proc` masks. `baseline` exempts pods that use a user namespace.

use std::collections::BTreeSet;

use api_json::Value;

use super::helpers::{each, given, has_user_namespace, listed, names};
use super::{Check, Violation};

pub(super) const BASELINE: Check = Check {
    id: "procMount",
    since: &[(0, test), (35, |pod| if has_user_namespace(pod) { None } else { test(pod) })],
    overrides: "",
};

pub(super) const RESTRICTED: Check = Check { id: "procMount_restricted", since: &[(35, test)], overrides: BASELINE.id };

fn test(pod: &Value) -> Option<Violation> {
    let mut types = BTreeSet::new();
    let bad = names(pod, |container| {
        let other = given(container, "/securityContext/procMount")
            .and_then(Value::as_str)
            .filter(|mount_type| *mount_type != "Default");
        types.extend(other);
        other.is_some()
    });
    let detail = format!("{} must not set securityContext.procMount to {}", listed(&bad), each(&types));
    (!bad.is_empty()).then_some(Violation { reason: "procMount", detail })
}
